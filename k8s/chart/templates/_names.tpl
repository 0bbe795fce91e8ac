{{/* The name of the objects. A subchart leaves the release's name to its parent, unless its data has that name, or may have it. */}}
{{- define "rivven.name" }}
{{- $name := .Release.Name }}
{{- if .Values.fullnameOverride }}
  {{- $name = .Values.fullnameOverride }}
{{- else if .Values.nameOverride }}
  {{- if not (contains .Values.nameOverride $name) }}{{ $name = printf "%s-%s" $name .Values.nameOverride }}{{ end }}
{{- else if and (include "rivven.isSubchart" .) (lookup "apps/v1" "StatefulSet" .Release.Namespace "") }}
  {{- $own := printf "%s-%s" $name (lower .Chart.Name | replace "_" "-") }}
  {{- if or (include "rivven.hasData" (dict "root" . "name" $own)) (not (include "rivven.hasData" (dict "root" . "name" $name))) }}
    {{- $name = $own }}
  {{- end }}
{{- end }}
{{- include "rivven.shortened" $name }}
{{- end }}

{{/* Kubernetes makes no pods for a StatefulSet with a longer name. */}}
{{- define "rivven.shortened" }}
{{- if gt (len .) 52 }}{{ printf "%s-%s" (trunc 43 . | trimSuffix "-") (sha256sum . | trunc 8) }}{{ else }}{{ . }}{{ end }}
{{- end }}

{{- define "rivven.isSubchart" }}{{ if contains "/charts/" .Template.BasePath }}yes{{ end }}{{ end }}

{{/* Whether the StatefulSet or first claim of `name` is a broker's. A claim counts unless its label names something else. */}}
{{- define "rivven.hasData" }}
{{- $name := include "rivven.shortened" .name }}
{{- $set := lookup "apps/v1" "StatefulSet" .root.Release.Namespace $name }}
{{- $claim := lookup "v1" "PersistentVolumeClaim" .root.Release.Namespace (printf "data-%s-0" $name) }}
{{- if $set }}
  {{- range $set.spec.template.spec.containers }}{{ if eq .name "rivven" }}yes{{ end }}{{ end }}
{{- else if and $claim (eq (dig "metadata" "labels" "app.kubernetes.io/name" $name $claim) $name) }}yes
{{- end }}
{{- end }}

{{/*
Sets `own` (the labels of the brokers' pods), `strict`, and the selectors `brokers` and `serviceSelector`. Other products may
have the same name label, but a running pod may have no other. Such pods are selected by their names, of which a service can
take only one. The selector of the StatefulSet is immutable, and harmless: it adopts only pods that are named after it.
*/}}
{{- define "rivven.selectors" }}
{{- $r := .r }}
{{- $label := "rivven.io/broker-of" }}
{{- $podName := "statefulset.kubernetes.io/pod-name" }}
{{- $_ := set $r "own" (merge (dict $label $r.name) $r.nameLabel) }}
{{- $service := lookup "v1" "Service" .Release.Namespace (print $r.name "-nodes") }}
{{- $strict := or (hasKey (dig "spec" "selector" dict $service) $label) (and $r.live (not $service) (not $r.running)) }}
{{- $names := list }}
{{- range until (max $r.replicas $r.before | int) }}{{ $names = append $names (printf "%s-%d" $r.name .) }}{{ end }}
{{- if and .Values.strictSelectors (not $strict) }}
  {{- range $name := $names }}
    {{- $pod := lookup "v1" "Pod" $.Release.Namespace $name | default (dig "spec" "template" dict $r.running) }}
    {{- if and $pod (not (dig "metadata" "labels" $label "" $pod)) }}
      {{- fail (printf "strictSelectors would cut off the pod %s, which lacks the label %s. Upgrade without it first, and wait for the rollout." $name $label) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- $_ := set $r "strict" (ternary .Values.strictSelectors $strict (kindIs "bool" .Values.strictSelectors)) }}
{{- if $r.strict }}
  {{- $_ := set $r "brokers" (dict "matchLabels" $r.own) }}
  {{- $_ := set $r "serviceSelector" $r.own }}
{{- else }}
  {{- $_ := set $r "brokers" (dict "matchLabels" $r.nameLabel "matchExpressions" (list (dict "key" $podName "operator" "In" "values" $names))) }}
  {{- $_ := set $r "serviceSelector" (merge (ternary (dict $podName (first $names)) dict (eq $r.replicas 1)) $r.nameLabel) }}
{{- end }}
{{- end }}
