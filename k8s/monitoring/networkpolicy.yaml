apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: rivven-metrics
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: rivven
  policyTypes: [Ingress]
  ingress:
    - from:
        - namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: monitoring
      ports:
        - port: admin
