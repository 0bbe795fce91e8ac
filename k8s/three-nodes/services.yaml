# The address of each broker. A node may lead some partitions while it catches up on others, so readiness does not count.
apiVersion: v1
kind: Service
metadata:
  name: rivven-1
spec:
  selector:
    statefulset.kubernetes.io/pod-name: rivven-1
  publishNotReadyAddresses: true
  ports:
    - {name: kafka, port: 9092, targetPort: kafka}
    - {name: admin, port: 9094, targetPort: admin}
---
apiVersion: v1
kind: Service
metadata:
  name: rivven-2
spec:
  selector:
    statefulset.kubernetes.io/pod-name: rivven-2
  publishNotReadyAddresses: true
  ports:
    - {name: kafka, port: 9092, targetPort: kafka}
    - {name: admin, port: 9094, targetPort: admin}
---
apiVersion: v1
kind: Service
metadata:
  name: rivven-3
spec:
  selector:
    statefulset.kubernetes.io/pod-name: rivven-3
  publishNotReadyAddresses: true
  ports:
    - {name: kafka, port: 9092, targetPort: kafka}
    - {name: admin, port: 9094, targetPort: admin}
