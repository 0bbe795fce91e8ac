# Clients of the same namespace may connect, nobody else; the broker itself asks for names only. Overlays open more: an
# identity provider, a key service, a syslog server, clients of other namespaces.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: rivven
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: rivven
  policyTypes: [Ingress, Egress]
  ingress:
    - from:
        - podSelector: {}
      ports:
        - port: kafka
        - port: admin
  egress:
    # To any host: no selector matches a DNS cache on the node, or the name server of a cloud.
    - ports:
        - port: 53
          protocol: UDP
        - port: 53
          protocol: TCP
    # For commands that an operator runs inside the pod.
    - to:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: rivven
      ports:
        - port: kafka
        - port: admin
