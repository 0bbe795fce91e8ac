# A cluster of three nodes. docs/operate/kustomize.md has the steps of its first start.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - ../base
  - services.yaml
  - networkpolicy.yaml
  - disruptionbudget.yaml
labels:
  - pairs:
      app.kubernetes.io/name: rivven
patches:
  - path: statefulset.yaml
  # Only the node that has made a console's session knows it.
  - target: {kind: Service, name: rivven}
    patch: |
      - {op: add, path: /spec/sessionAffinity, value: ClientIP}
  - target: {kind: Service, name: rivven-nodes}
    patch: |
      - {op: add, path: /spec/ports/-, value: {name: peers, port: 9393, targetPort: peers}}
