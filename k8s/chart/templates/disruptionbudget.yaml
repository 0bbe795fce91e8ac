{{- include "rivven.release" . }}
{{- $budget := .Values.podDisruptionBudget }}
{{- $least := include "rivven.text" $budget.minAvailable }}
{{- $most := include "rivven.text" $budget.maxUnavailable }}
{{- if ternary $budget.enabled (or (gt .r.replicas 1) $least $most) (kindIs "bool" $budget.enabled) }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ quote .r.name }}
  labels: {{ toJson .r.labels }}
spec:
  {{- if $least }}
  minAvailable: {{ $least }}
  {{- else }}
  maxUnavailable: {{ $most | default 1 }}
  {{- end }}
  selector: {{ toJson .r.brokers }}
{{- end }}
