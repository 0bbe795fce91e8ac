{{- include "rivven.release" . }}
{{- if .r.makesAccount }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ quote .r.account }}
  labels: {{ toJson .r.labels }}
  {{- with .Values.serviceAccount.annotations }}
  annotations: {{ toJson . }}
  {{- end }}
automountServiceAccountToken: false
{{- end }}
