apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: rivven-self-signed
spec:
  selfSigned: {}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: rivven-ca
spec:
  secretName: rivven-ca
  issuerRef: {name: rivven-self-signed}
  isCA: true
  commonName: Rivven CA
  duration: 87600h
  usages: [cert sign, crl sign]
  # A new key would lock out every client that still trusts the old one.
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Never}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: rivven-ca
spec:
  ca: {secretName: rivven-ca}
