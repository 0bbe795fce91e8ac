{{- include "rivven.release" . }}
{{- if .Values.prometheusRule.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ quote .r.name }}
  labels: {{ merge (dict) .r.nameLabel (.Values.prometheusRule.labels | default dict) .r.labels | toJson }}
spec:
  {{- (.Files.Get "alerts.yaml" | fromYaml).spec | toYaml | nindent 2 }}
{{- end }}
