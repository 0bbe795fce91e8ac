{{/* A value as text. Helm reads a whole number of a file as a float, and would print 20261226 as 2.0261226e+07. */}}
{{- define "rivven.text" -}}
{{- if kindIs "float64" . }}{{ ternary (int64 .) . (eq (floor .) .) }}{{ else if not (kindIs "invalid" .) }}{{ . }}{{ end -}}
{{- end -}}

{{/* A quantity of Kubernetes, such as 1.5Gi, as a whole number of bytes. It is 0 for any other text. */}}
{{- define "rivven.bytes" -}}
{{- $text := include "rivven.text" . }}
{{- $unit := regexFind "[a-zA-Z]*$" $text }}
{{- $units := dict "" 1 "m" 1e-3 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "P" 1e15 "E" 1e18 "Ki" 0x1p10 "Mi" 0x1p20 "Gi" 0x1p30 "Ti" 0x1p40 "Pi" 0x1p50 "Ei" 0x1p60 }}
{{- mulf (trimSuffix $unit $text) (get $units $unit) | minf 9e18 | int64 }}
{{- end -}}
