{{/* What the pods of the brokers and of the jobs have in common. */}}
{{- define "rivven.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false
{{- $security := dict "runAsNonRoot" true "fsGroupChangePolicy" "OnRootMismatch" "seccompProfile" (dict "type" "RuntimeDefault") }}
{{- if .r.namesUser }}{{ $security = merge $security (dict "runAsUser" 1000 "runAsGroup" 1000 "fsGroup" 1000) }}{{ end }}
securityContext: {{ mergeOverwrite $security (.Values.podSecurityContext | default dict) | toJson }}
{{- $logins := .Values.imagePullSecrets | default list }}
{{- range .r.global.imagePullSecrets }}{{ $logins = append $logins (ternary . (dict "name" (toString .)) (kindIs "map" .)) }}{{ end }}
{{- with $logins }}
imagePullSecrets: {{ uniq . | toJson }}
{{- end }}
{{- range $key := list "nodeSelector" "tolerations" "priorityClassName" }}
{{- with get $.Values $key }}
{{ $key }}: {{ toJson . }}
{{- end }}
{{- end }}
{{- end }}

{{- define "rivven.container" -}}
{{- $image := .Values.image }}
{{- $repository := $image.repository }}
{{- with .r.global.imageRegistry }}
  {{- $registry := print (trimSuffix "/" .) "/" }}
  {{- $repository = print $registry (regexReplaceAll `^([^/]*[.:][^/]*|localhost)/` (trimPrefix $registry $repository) "") }}
{{- end }}
{{- $version := print ":" (include "rivven.text" $image.tag | default .Chart.AppVersion) }}
{{- with $image.digest }}{{ $version = print "@" . }}{{ end -}}
image: {{ print $repository $version | quote }}
{{- with .Values.image.pullPolicy }}
imagePullPolicy: {{ . }}
{{- end }}
{{ include "rivven.confined" . }}
{{- end }}

{{- define "rivven.confined" -}}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
{{- end }}

{{/* A list of the user's containers. */}}
{{- define "rivven.further" }}
{{- range . }}
- {{ ternary . (merge (include "rivven.confined" . | fromYaml) .) (hasKey . "securityContext") | toJson }}
{{- end }}
{{- end }}

{{/* The variables by which the chart configures a broker. */}}
{{- define "rivven.variables" }}
{{- $r := .r }}
{{- $v := .Values }}
{{- if $r.cluster }}
- name: POD_NAME
  valueFrom:
    fieldRef: {fieldPath: metadata.name}
{{- end }}
{{- if and $r.cluster (ne (toString $v.rack.enabled) "false") (not ($v.config.node).rack) }}
- name: RIVVEN_NODE__RACK
  valueFrom:
    fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}
{{- end }}
{{- if or $r.cluster $r.secrets.admin $v.serviceMonitor.enabled $v.tls.extraNames ($v.tls.certManager).enabled ($v.listeners.internal).namespaces }}
# The Admin API answers only to names that it knows, and Prometheus asks by the pod's address.
- name: POD_IP
  valueFrom:
    fieldRef: {fieldPath: status.podIP}
- name: RIVVEN_ADMIN__NAMES
  value: {{ concat $r.adminNames (($v.config.admin).names | default list) (list "$(POD_IP)") | join "," | toJson }}
{{- end }}
{{- end }}

{{/* Where the brokers may run. A cluster of one has these rules already, so that growing restarts no pod. */}}
{{- define "rivven.placement" }}
{{- $v := .Values }}
{{- $brokers := dict "labelSelector" (dict "matchLabels" .r.own) }}
{{- $affinity := deepCopy ($v.affinity | default dict) }}
{{- if and (or .r.cluster $v.podAntiAffinity) (not (hasKey $affinity "podAntiAffinity")) }}
  {{- $term := merge (dict "topologyKey" "kubernetes.io/hostname") $brokers }}
  {{- $apart := dict "requiredDuringSchedulingIgnoredDuringExecution" (list $term) }}
  {{- if eq (toString $v.podAntiAffinity) "soft" }}
    {{- $apart = dict "preferredDuringSchedulingIgnoredDuringExecution" (list (dict "weight" 100 "podAffinityTerm" $term)) }}
  {{- end }}
  {{- $_ := set $affinity "podAntiAffinity" $apart }}
{{- end }}
{{- with $affinity }}
affinity: {{ toJson . }}
{{- end }}
{{- $zones := dict "topologyKey" "topology.kubernetes.io/zone" "maxSkew" 1 "whenUnsatisfiable" (ternary "ScheduleAnyway" "DoNotSchedule" (not $v.rack.enabled)) }}
{{- with $v.topologySpreadConstraints | default (ternary (list $zones) list .r.cluster) }}
topologySpreadConstraints:
  {{- range . }}
  - {{ ternary . (merge (deepCopy .) $brokers) (hasKey . "labelSelector") | toJson }}
  {{- end }}
{{- end }}
{{- end }}

{{/* How the pod of every job begins. It has no access to Kubernetes, and its labels keep it out of the services. */}}
{{- define "rivven.jobHead" -}}
metadata:
  labels: {{ merge (dict "rivven.io/job-of" .r.name) (.Values.podLabels | default dict) (.Values.commonLabels | default dict) | toJson }}
  {{- with .Values.podAnnotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  restartPolicy: Never
  {{- include "rivven.pod" . | nindent 2 }}
{{- end }}

{{/* The pod of a job that has the profile of admin. */}}
{{- define "rivven.jobPod" }}
{{- $r := .root.r }}
{{ include "rivven.jobHead" .root }}
  {{- range $field, $args := .steps }}
  {{ $field }}:
    - name: {{ ternary "rivven" "wait" (eq $field "containers") }}
      {{- include "rivven.container" $.root | nindent 6 }}
      {{- with $.command }}
      command: {{ toJson . }}
      {{- end }}
      args: {{ toJson $args }}
      env:
        - {name: XDG_CONFIG_HOME, value: /etc/rivven-profile}
        {{- if eq $field "initContainers" }}
        # It waits for nodes, and restarts none.
        - {name: RIVVEN_NO_RESTART_CHECK, value: "1"}
        {{- end }}
      resources: {requests: {cpu: 100m, memory: 128Mi}, limits: {memory: 512Mi}}
      volumeMounts:
        - {name: profile, mountPath: /etc/rivven-profile/rivven, readOnly: true}
        - {name: tls, mountPath: /etc/rivven-tls, readOnly: true}
        - {name: admin, mountPath: /etc/rivven-admin, readOnly: true}
        {{- range $.mounts }}
        - {name: {{ .volume.name }}, mountPath: {{ quote .path }}, readOnly: true}
        {{- end }}
  {{- end }}
  # They are optional, because Argo CD runs the hooks of an upgrade before its first sync too.
  volumes:
    - name: profile
      configMap: {name: {{ $r.name }}-profile, optional: true}
    - name: tls
      {{- /* A certificate that was deleted for renewal returns only after the guard, which would pass if it could trust nobody. */}}
      {{- if and $r.generated.tls $r.running (not (lookup "v1" "Secret" .root.Release.Namespace $r.secrets.tls)) }}
      secret: {secretName: {{ $r.name }}-authority, items: [{key: tls.crt, path: ca.crt}], optional: true}
      {{- else }}
      secret: {secretName: {{ quote $r.secrets.tls }}, items: [{key: ca.crt, path: ca.crt}], optional: true}
      {{- end }}
    - name: admin
      secret: {secretName: {{ quote $r.secrets.admin }}, defaultMode: 0440, optional: true}
    {{- range .mounts }}
    - {{ toJson .volume }}
    {{- end }}
{{- end }}
