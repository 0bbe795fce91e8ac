# What clients and operators connect to. The certificate in rivven-tls has to name it.
apiVersion: v1
kind: Service
metadata:
  name: rivven
  labels:
    app.kubernetes.io/component: bootstrap
spec:
  selector:
    app.kubernetes.io/name: rivven
  ports:
    - name: kafka
      port: 9092
      targetPort: kafka
    - name: admin
      port: 9094
      targetPort: admin
---
# Gives the pod a name of its own; a StatefulSet asks for one.
apiVersion: v1
kind: Service
metadata:
  name: rivven-nodes
spec:
  selector:
    app.kubernetes.io/name: rivven
  clusterIP: None
  publishNotReadyAddresses: true
  ports:
    - name: kafka
      port: 9092
      targetPort: kafka
