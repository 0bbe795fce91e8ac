# For the Prometheus Operator, and for a Grafana that loads the ConfigMaps with the label grafana_dashboard.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
  - servicemonitor.yaml
  - alerts.yaml
  - networkpolicy.yaml
patches:
  - path: statefulset.yaml
configMapGenerator:
  - name: rivven-dashboard
    files:
      - rivven.json=dashboard.json
    options:
      disableNameSuffixHash: true
      labels:
        grafana_dashboard: "1"
