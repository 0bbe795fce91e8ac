# Has cert-manager write and renew the secret rivven-tls, under an authority of its own.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
  - authority.yaml
  - certificate.yaml
