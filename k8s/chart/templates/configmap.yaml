apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}-config
  labels:
    app.kubernetes.io/name: {{ .Release.Name }}
data:
  rivven.yaml: |
    {{- mergeOverwrite (tpl (.Files.Get "rivven.yaml") . | fromYaml) .Values.config | toYaml | nindent 4 }}
