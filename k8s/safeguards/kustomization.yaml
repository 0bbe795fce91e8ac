# The safeguards of `rivven setup`, and a volume for the encryption keys. docs/operate/kustomize.md says what they change.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - path: statefulset.yaml
  # A merging patch would replace the whole list, with the claim for the data.
  - target: {kind: StatefulSet, name: rivven}
    patch: |
      - op: add
        path: /spec/volumeClaimTemplates/-
        value:
          metadata:
            name: keys
            labels: {app.kubernetes.io/name: rivven}
          spec:
            accessModes: [ReadWriteOnce]
            resources:
              requests: {storage: 1Gi}
