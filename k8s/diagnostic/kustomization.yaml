# Pods with their volumes and no broker, for a restore or a repair: see docs/operate/kubernetes-recovery.md. List it last.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - path: statefulset.yaml
