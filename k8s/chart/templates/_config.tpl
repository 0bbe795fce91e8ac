{{/* The configuration of one pod, without whom it joins. It takes `root` and `pod`. */}}
{{- define "rivven.config" }}
{{- $r := .root.r }}
{{- $config := mergeOverwrite (tpl (.root.Files.Get "rivven.yaml") .root | fromYaml) (deepCopy .root.Values.config) }}
{{- if $r.secrets.remote }}
  {{- range list "access_key_id" "secret_access_key" }}{{ $_ := set $config.storage.remote . (print "file:/etc/rivven-remote/" .) }}{{ end }}
{{- end }}
{{- with $r.audience }}
  {{- $own := dict "audiences" (list .) "token_path" "/etc/rivven-kubernetes/token" "ca_path" "/etc/rivven-kubernetes/ca.crt" }}
  {{- $_ := merge $config (dict "auth" (dict "oidc" (dict "kubernetes" $own))) }}
  {{- /* The listener for clients outside, which comes next, takes no tokens of pods. */}}
  {{- $usual := $config.auth.mechanism | default (list "SCRAM-SHA-256" "SCRAM-SHA-512") }}
  {{- range $config.listeners }}
    {{- if and (has (toString .protocol | lower) (list "sasl_ssl" "tls")) (not .sasl) }}
      {{- $_ := set . "sasl" (append (ternary (list $usual) $usual (kindIs "string" $usual)) "OAUTHBEARER" | uniq) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- if .pod.host }}
  {{- $outside := dict "name" "external" "bind" (print $r.bindHost ":9095") "advertised" (printf "%s:%d" .pod.host .pod.port) "protocol" "sasl_ssl" }}
  {{- $_ := set $config "listeners" (append $config.listeners $outside) }}
{{- end }}
{{- if $r.rest.type }}
  {{- $rest := $config.rest | default dict }}
  {{- $names := concat $r.restNames ($rest.names | default list) | uniq }}
  {{- $_ := set $config "rest" (merge (dict "enabled" true "bind" (print $r.bindHost ":8082") "names" $names) $rest) }}
{{- end }}
{{- if $r.cluster }}
  {{- $_ := set $config "node" (merge (dict "id" .pod.id) ($config.node | default dict)) }}
{{- end }}
{{- toYaml $config | replace "$(POD_NAME)" .pod.name }}
{{- end }}

{{/* The whole configuration of one pod. */}}
{{- define "rivven.configFile" }}
{{- $r := .root.r }}
{{- $config := include "rivven.config" . | fromYaml }}
{{- if $r.cluster }}
  {{- $peers := list }}
  {{- range $r.pods }}{{ $peers = append $peers (printf "%s.%s:9393" .name $r.nodes) }}{{ end }}
  {{- /* The first pod founds a cluster only once all the others have answered that they are empty too. */}}
  {{- $_ := set $config.cluster "join" $peers }}
  {{- if eq .pod.id 1 }}{{ $_ := set $config.cluster "found" true }}{{ end }}
{{- end }}
{{- toYaml $config }}
{{- end }}
