# Prometheus asks by the pod's address, and the Admin API answers only to names that it knows.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: rivven
spec:
  template:
    spec:
      containers:
        - name: rivven
          env:
            - name: POD_IP
              valueFrom:
                fieldRef: {fieldPath: status.podIP}
            - name: RIVVEN_ADMIN__NAMES
              value: rivven,localhost,$(POD_IP)
