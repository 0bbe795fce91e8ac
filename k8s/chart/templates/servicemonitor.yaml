{{- include "rivven.release" . }}
{{- $r := .r }}
{{- $monitor := .Values.serviceMonitor }}
{{- if $monitor.enabled }}
{{- $login := $r.secrets.metrics | default (print $r.name "-metrics") }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ quote $r.name }}
  labels: {{ merge (dict) $r.nameLabel ($monitor.labels | default dict) $r.labels | toJson }}
spec:
  selector:
    matchLabels: {{ merge (dict "app.kubernetes.io/component" "bootstrap") $r.own | toJson }}
  endpoints:
    - port: admin
      scheme: https
      interval: {{ $monitor.interval | default "15s" }}
      basicAuth:
        username: {name: {{ quote $login }}, key: username}
        password: {name: {{ quote $login }}, key: password}
      tlsConfig:
        serverName: {{ quote $r.name }}
        ca:
          secret: {name: {{ quote $r.secrets.tls }}, key: ca.crt}
      relabelings:
        # A pod keeps its name over a restart, but not its address.
        - {sourceLabels: [__meta_kubernetes_pod_name], targetLabel: instance}
        # The alerts and the dashboard select by this job.
        - {targetLabel: job, replacement: rivven}
{{- end }}
