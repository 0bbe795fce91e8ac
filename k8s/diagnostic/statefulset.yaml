apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: rivven
spec:
  template:
    metadata:
      labels:
        rivven.io/diagnostic: "true"
    spec:
      # Commands reach a broker that is started by hand in this pod, and no other.
      hostAliases:
        - ip: 127.0.0.1
          hostnames: [rivven, rivven-1, rivven-2, rivven-3]
      containers:
        - name: rivven
          # Process 1 ignores a signal for which it has no handler.
          command: [sh, -c]
          args: ["trap exit TERM; sleep infinity & wait"]
          # Such a broker refuses every client outside its pod, whatever routes to it.
          env:
            - name: DIAGNOSTIC_POD_IP
              valueFrom:
                fieldRef: {fieldPath: status.podIP}
            - name: RIVVEN_SECURITY__IP_ALLOWLIST__ENABLED
              value: "true"
            - name: RIVVEN_SECURITY__IP_ALLOWLIST__CIDRS
              value: 127.0.0.1,::1,$(DIAGNOSTIC_POD_IP)
          # Without probes the pod is ready, so a rollout goes on. No service leads here, because each names its port.
          ports:
            - {containerPort: 9092, $patch: delete}
            - {containerPort: 9094, $patch: delete}
          startupProbe: null
          livenessProbe: null
          readinessProbe: null
