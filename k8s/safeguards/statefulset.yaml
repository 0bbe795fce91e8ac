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
            - name: RIVVEN_STORAGE__ENCRYPTION__ENABLED
              value: "true"
            - name: RIVVEN_STORAGE__ENCRYPTION__KEY_DIRECTORY
              value: /var/lib/rivven-keys/keys
            - name: RIVVEN_SERVER__TLS__MIN_VERSION
              value: "1.3"
            - name: RIVVEN_DATA_GOVERNANCE__PROTECT_MASKS
              value: "true"
            - name: RIVVEN_BROKER__AUTO_CREATE_TOPICS_ENABLE
              value: "false"
            - name: RIVVEN_BROKER__DELETE_TOPIC_GRACE_MS
              value: "86400000"
          volumeMounts:
            - name: keys
              mountPath: /var/lib/rivven-keys
