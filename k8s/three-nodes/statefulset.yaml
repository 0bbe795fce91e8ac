apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: rivven
spec:
  replicas: 3
  # The number of a pod is the id of its node.
  ordinals:
    start: 1
  # No node becomes ready without a majority, so none may wait for its predecessor.
  podManagementPolicy: Parallel
  template:
    spec:
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: rivven
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: rivven
      containers:
        - name: rivven
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: RIVVEN_NODE__ID
              valueFrom:
                fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}
            - name: RIVVEN_LISTENERS__0__ADVERTISED
              value: $(POD_NAME):9092
            - name: RIVVEN_ADMIN__NAMES
              value: rivven,localhost
            - name: RIVVEN_CLUSTER__LISTENER__BIND
              value: ":9393"
            - name: RIVVEN_CLUSTER__LISTENER__ADVERTISED
              value: $(POD_NAME).rivven-nodes:9393
            - name: RIVVEN_CLUSTER__JOIN
              value: rivven-1.rivven-nodes:9393,rivven-2.rivven-nodes:9393,rivven-3.rivven-nodes:9393
            # The first of these founds a cluster, but only once the others have answered that they are empty too.
            - name: RIVVEN_CLUSTER__FOUND
              value: "true"
            - name: RIVVEN_CLUSTER__SECRET
              value: file:/etc/rivven-cluster/secret
          ports:
            - name: peers
              containerPort: 9393
          # A rollout or a drain must not stop the next pod before this one has caught up.
          readinessProbe:
            httpGet:
              path: /syncedz
          volumeMounts:
            - name: cluster
              mountPath: /etc/rivven-cluster
              readOnly: true
      volumes:
        - name: cluster
          secret:
            secretName: rivven-cluster
            defaultMode: 0440
