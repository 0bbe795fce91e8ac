{{- include "rivven.release" . }}
{{- $r := .r }}
{{- $v := .Values }}
{{- /* The job also proves that the registry of a parent chart has the image. */}}
{{- $needed := or $v.config $v.extraEnvFrom (contains "RIVVEN_" (toJson $v.extraEnv)) $r.global.imageRegistry }}
{{- if and (not $r.diagnostic) (ternary $v.configCheck.enabled $needed (kindIs "bool" $v.configCheck.enabled)) }}
{{- /* A parent chart may bring the Secrets that the job needs, and before the install they do not exist. */}}
{{- $borrows := or $v.imagePullSecrets $r.global.imagePullSecrets $v.extraEnvFrom (contains "KeyRef" (toJson $v.extraEnv)) }}
{{- $events := ternary "pre-install,pre-upgrade" "pre-upgrade" (not (and $borrows (include "rivven.isSubchart" .))) }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $r.name }}-check
  labels: {{ toJson $r.labels }}
  annotations:
    helm.sh/hook: {{ $events }}
    helm.sh/hook-weight: "-2"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
data:
  rivven.yaml: |
    {{- include "rivven.configFile" (dict "root" . "pod" (first $r.pods)) | nindent 4 }}
---
# The new image judges the new configuration, before any node is drained or restarted. It does not ask the cluster.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $r.name }}-check
  labels: {{ toJson $r.labels }}
  annotations:
    helm.sh/hook: {{ $events }}
    helm.sh/hook-weight: "-1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 0
  activeDeadlineSeconds: 900
  ttlSecondsAfterFinished: 3600
  template:
    {{- include "rivven.jobHead" . | nindent 4 }}
      containers:
        - name: rivven
          {{- include "rivven.container" . | nindent 10 }}
          args: [config, check, --keys-only, /etc/rivven/rivven.yaml]
          {{- $env := concat (include "rivven.variables" . | fromYamlArray) (deepCopy ($v.extraEnv | default list)) }}
          {{- $sources := deepCopy ($v.extraEnvFrom | default list) }}
          {{- /* A source that comes with this upgrade does not exist yet. */}}
          {{- range concat $env $sources }}
            {{- range pick (.valueFrom | default .) "secretKeyRef" "configMapKeyRef" "secretRef" "configMapRef" }}{{ $_ := set . "optional" true }}{{ end }}
          {{- end }}
          env: {{ $env | default list | toJson }}
          envFrom: {{ toJson $sources }}
          resources: {requests: {cpu: 100m, memory: 128Mi}, limits: {memory: 512Mi}}
          volumeMounts:
            - {name: config, mountPath: /etc/rivven, readOnly: true}
      volumes:
        - name: config
          configMap: {name: {{ $r.name }}-check}
{{- end }}
