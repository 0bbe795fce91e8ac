# One broker. Build on it with an overlay of your own: k8s/README.md says which secrets it needs and what to change.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - serviceaccount.yaml
  - statefulset.yaml
  - services.yaml
  - networkpolicy.yaml
# Selectors stand in the files: kustomize would add these labels to selectors of other pods in a network policy, too.
labels:
  - pairs:
      app.kubernetes.io/name: rivven
    includeTemplates: true
configMapGenerator:
  - name: rivven-config
    files:
      - rivven.yaml
images:
  - name: rivven
    newTag: 0.11.0
