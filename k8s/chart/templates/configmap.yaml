{{- include "rivven.release" . }}
{{- $r := .r }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $r.config }}
  labels: {{ toJson $r.labels }}
data:
  {{- range $r.pods }}
  {{ ternary .name "rivven" $r.cluster }}.yaml: |
    {{- include "rivven.configFile" (dict "root" $ "pod" .) | nindent 4 }}
  {{- end }}
{{- if not $r.secrets.users }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $r.name }}-users
  labels: {{ toJson $r.labels }}
data:
  users.yaml: |
    users:
      admin: {password_file: /etc/rivven-admin/password}
      {{- if .Values.serviceMonitor.enabled }}
      prometheus: {password_file: /etc/rivven-metrics/password, roles: [readonly]}
      {{- end }}
{{- end }}
{{- if $r.secrets.admin }}
---
# For the jobs, and for commands that an operator runs inside a pod.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $r.name }}-profile
  labels: {{ toJson $r.labels }}
data:
  profiles.yaml: |
    default: admin
    profiles:
      admin:
        bootstrap.servers: {{ $r.service }}:9092
        admin.url: https://{{ $r.service }}:9094
        security.protocol: SASL_SSL
        sasl.mechanism: SCRAM-SHA-512
        sasl.username: admin
        sasl.password: file:/etc/rivven-admin/password
        ssl.ca.location: /etc/rivven-tls/ca.crt
{{- end }}
