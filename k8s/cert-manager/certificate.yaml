apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: rivven
spec:
  secretName: rivven-tls
  issuerRef: {name: rivven-ca}
  commonName: rivven
  # localhost is for `kubectl port-forward`.
  dnsNames: [rivven, rivven-1, rivven-2, rivven-3, localhost]
  duration: 2160h
  renewBefore: 840h
  usages: [digital signature, server auth]
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Always}
