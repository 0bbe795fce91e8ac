# The job gets the name of the service, rivven, by which the alerts and the dashboard select.
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: rivven
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: rivven
      app.kubernetes.io/component: bootstrap
  endpoints:
    - port: admin
      scheme: https
      interval: 15s
      basicAuth:
        username: {name: rivven-metrics, key: username}
        password: {name: rivven-metrics, key: password}
      tlsConfig:
        serverName: rivven
        ca:
          secret: {name: rivven-tls, key: ca.crt}
      # A pod keeps its name over a restart, but not its address.
      relabelings:
        - {sourceLabels: [__meta_kubernetes_pod_name], targetLabel: instance}
