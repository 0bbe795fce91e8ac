# Only nodes reach the port for peers.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: rivven-peers
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: rivven
  policyTypes: [Ingress, Egress]
  ingress:
    - from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: rivven
      ports:
        - port: peers
  egress:
    - to:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: rivven
      ports:
        - port: peers
