{{- include "rivven.release" . }}
{{- $r := .r }}
{{- $apply := .Values.apply }}
{{- $asked := (.Values.restartCheck).enabled }}
{{- $serves := dig "status" "readyReplicas" 0 $r.running | int }}
{{- if and (not $r.diagnostic) (not $r.wasDiagnostic) $r.secrets.admin (ternary $asked $serves (kindIs "bool" $asked)) }}
---
# A running broker may hold the last copy of a key, so no pod is replaced while a restart may lose something. Only that answer,
# exit code 17, stops the upgrade: it must still be able to repair brokers that are down.
# The option --losses-only is given as a variable.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $r.name }}-guard
  labels: {{ toJson $r.labels }}
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-weight: "-1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 0
  activeDeadlineSeconds: 1200
  ttlSecondsAfterFinished: 3600
  template:
    {{- $script := "RIVVEN_LOSSES_ONLY=1 rivven \"$@\"; [ $? -ne 17 ] || { echo 'to upgrade regardless, set restartCheck.enabled=false'; exit 17; }" }}
    {{- $steps := dict "containers" (list "cluster" "check-restart") }}
    {{- include "rivven.jobPod" (dict "root" . "command" (list "sh" "-c" $script "sh") "steps" $steps) | trim | nindent 4 }}
{{- end }}
{{- if and (not $r.diagnostic) $r.drains }}
{{- $seconds := .Values.drain.timeoutSeconds | default 3600 | int }}
---
# A rollback runs this job as it was rendered, so the job finds out for itself whether a node goes: the ConfigMap that is about to
# be replaced then has a file for one more pod. Otherwise the job does not ask the cluster, which may be down.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $r.name }}-drain
  labels: {{ toJson $r.labels }}
  annotations:
    helm.sh/hook: {{ if or (not $r.live) (gt $r.before $r.replicas) }}pre-upgrade,{{ end }}pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 0
  template:
    {{- $args := list "--admin-url" (printf "https://%s:9094" $r.service) "cluster" "shrink" "--to" (toString $r.replicas) "--yes" "--within" (toString $seconds) }}
    {{- /* Only a tool that renders runs this before the first install. Elsewhere a name that is gone must not skip the drain. */}}
    {{- if not $r.live }}{{ $args = append $args "--if-installed" }}{{ end }}
    {{- $next := printf "%s-%d.yaml" $r.name $r.replicas }}
    {{- $file := print "/etc/rivven-nodes/" $next }}
    {{- $volume := dict "name" "nodes" "configMap" (dict "name" $r.config "optional" true "items" (list (dict "key" $next "path" $next))) }}
    {{- $steps := dict "containers" (concat $args (list "--if-exists" $file)) }}
    {{- $mounts := list (dict "path" (dir $file) "volume" $volume) }}
    {{- include "rivven.jobPod" (dict "root" . "steps" $steps "mounts" $mounts) | trim | nindent 4 }}
{{- end }}
{{- /* After diagnosticMode, no broker runs until the pods are deleted, and Helm would wait for this job before that. */}}
{{- if and (not $r.diagnostic) (not $r.wasDiagnostic) (include "rivven.isSet" $apply.resources) }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $r.name }}-apply
  labels: {{ toJson $r.labels }}
data:
  resources.yaml: {{ toYaml $apply.resources | toJson }}
{{- $args := list "apply" "-f" "/etc/rivven-apply/resources.yaml" "--name" $r.name }}
{{- if $apply.prune }}{{ $args = append $args "--prune" }}{{ end }}
{{- range $apply.allowDelete }}{{ $args = concat $args (list "--allow-delete" .) }}{{ end }}
{{- $steps := dict "containers" $args }}
{{- /* A topic that is made before all nodes have joined gets too few replicas. */}}
{{- if $r.cluster }}{{ $_ := set $steps "initContainers" (list "cluster" "status" "--wait" "--nodes" (toString $r.replicas)) }}{{ end }}
{{- $mounts := list (dict "path" "/etc/rivven-apply" "volume" (dict "name" "apply" "configMap" (dict "name" (print $r.name "-apply")))) }}
{{- range $index, $secret := $apply.secrets }}
  {{- $volume := dict "name" (printf "secret-%d" $index) "secret" (dict "secretName" $secret "defaultMode" 0440) }}
  {{- $mounts = append $mounts (dict "path" (print "/etc/rivven-secrets/" $secret) "volume" $volume) }}
{{- end }}
{{- $pod := include "rivven.jobPod" (dict "root" . "steps" $steps "mounts" $mounts) | trim }}
---
apiVersion: batch/v1
kind: Job
metadata:
  labels: {{ toJson $r.labels }}
  {{- if eq (toString $apply.wait) "false" }}
  # A job runs once and is immutable, so each revision has its own.
  name: {{ trunc 48 $r.name }}-apply-{{ print $pod (toJson $apply.resources) .Release.Revision | sha256sum | trunc 8 }}
  {{- else }}
  name: {{ $r.name }}-apply
  annotations:
    helm.sh/hook: post-install,post-upgrade,post-rollback
    # The job stays until the next one, because its log has the diff.
    helm.sh/hook-delete-policy: before-hook-creation
  {{- end }}
spec:
  backoffLimit: 6
  template:
    {{- $pod | nindent 4 }}
{{- end }}
