apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: rivven
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: rivven
