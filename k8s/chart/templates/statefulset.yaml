{{- include "rivven.release" . }}
{{- $r := .r }}
{{- $v := .Values }}
{{- /* The Secrets that are mounted, each at /etc/rivven-KIND. */}}
{{- $secrets := list "tls" }}
{{- range list "users" "admin" "cluster" "remote" }}{{ if get $r.secrets . }}{{ $secrets = append $secrets . }}{{ end }}{{ end }}
{{- if and $v.serviceMonitor.enabled (not $r.secrets.users) }}{{ $secrets = append $secrets "metrics" }}{{ end }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ quote $r.name }}
  labels: {{ toJson $r.labels }}
  {{- if $r.cluster }}
  annotations:
    # The next upgrade compares replicaCount with this, because `kubectl scale` may have changed the replicas.
    rivven.io/nodes: {{ quote $r.replicas }}
  {{- end }}
spec:
  serviceName: {{ $r.name }}-nodes
  replicas: {{ $r.replicas }}
  {{- if $r.cluster }}
  # No node becomes ready without a majority, so none may wait for its predecessor.
  podManagementPolicy: Parallel
  {{- end }}
  selector:
    matchLabels: {{ toJson $r.nameLabel }}
  template:
    metadata:
      labels: {{ merge (ternary (dict "rivven.io/diagnostic" "true") dict $r.diagnostic) $r.own ($v.podLabels | default dict) $r.labels | toJson }}
      annotations:
        {{- range $key, $value := $v.podAnnotations }}
        {{ toJson $key }}: {{ toJson $value }}
        {{- end }}
        # A changed configuration restarts the pods. A changed number of them does not.
        checksum/config: {{ print (include "rivven.config" (dict "root" . "pod" (first $r.pods))) $r.external.addresses | sha256sum | quote }}
    spec:
      serviceAccountName: {{ quote $r.account }}
      terminationGracePeriodSeconds: 70
      {{- include "rivven.pod" . | nindent 6 }}
      {{- with include "rivven.placement" . }}{{ trim . | nindent 6 }}{{ end }}
      {{- if $r.diagnostic }}
      # The pod's profile reaches a broker that is started by hand in this pod, and no other.
      hostAliases:
        - {ip: 127.0.0.1, hostnames: {{ list $r.name $r.service | toJson }}}
      {{- end }}
      containers:
        - name: rivven
          {{- include "rivven.container" . | nindent 10 }}
          {{- if $r.diagnostic }}
          # Process 1 ignores a signal for which it has no handler.
          command: [sh, -c]
          args: ["trap exit TERM; sleep infinity & wait"]
          {{- else }}
          args: [server, --config, /etc/rivven/{{ ternary "$(POD_NAME)" "rivven" $r.cluster }}.yaml]
          {{- end }}
          env:
            - name: XDG_CONFIG_HOME
              value: {{ if $r.secrets.admin }}/etc/rivven-profile{{ else }}/tmp{{ end }}
            {{- with include "rivven.variables" . }}{{ trim . | nindent 12 }}{{ end }}
            {{- range $v.extraEnv }}
            {{- if not (and $r.diagnostic (hasPrefix "RIVVEN_SECURITY__IP_ALLOWLIST" .name)) }}
            - {{ toJson . }}
            {{- end }}
            {{- end }}
            {{- if $r.diagnostic }}
            # Such a broker refuses every client outside its pod, whatever routes to it.
            - name: DIAGNOSTIC_POD_IP
              valueFrom:
                fieldRef: {fieldPath: status.podIP}
            - {name: RIVVEN_SECURITY__IP_ALLOWLIST__ENABLED, value: "true"}
            - {name: RIVVEN_SECURITY__IP_ALLOWLIST__CIDRS, value: "127.0.0.1,::1,$(DIAGNOSTIC_POD_IP)"}
            {{- end }}
          {{- with $v.extraEnvFrom }}
          envFrom: {{ toJson . }}
          {{- end }}
          {{- if $r.diagnostic }}
          # Without probes the pod is ready, so a rollout goes on. No service leads here, because each names its port.
          {{- if $r.cluster }}
          ports:
            - {name: peers, containerPort: 9393}
          {{- end }}
          {{- else }}
          ports:
            - {name: kafka, containerPort: 9092}
            - {name: admin, containerPort: 9094}
            {{- if $r.cluster }}
            - {name: peers, containerPort: 9393}
            {{- end }}
            {{- if $r.external.type }}
            - {name: external, containerPort: 9095}
            {{- end }}
            {{- if $r.rest.type }}
            - {name: rest, containerPort: 8082}
            {{- end }}
          startupProbe:
            httpGet: {path: /readyz, port: admin, scheme: HTTPS}
            periodSeconds: {{ $v.startupProbe.periodSeconds | default 2 | int }}
            failureThreshold: {{ $v.startupProbe.failureThreshold | default 450 | int }}
          # In a cluster, a rollout or a drain must not stop the next pod before this one has caught up.
          readinessProbe:
            httpGet: {path: {{ ternary "/syncedz" "/readyz" $r.cluster }}, port: admin, scheme: HTTPS}
            periodSeconds: 10
            timeoutSeconds: 5
          livenessProbe:
            httpGet: {path: /livez, port: admin, scheme: HTTPS}
            periodSeconds: 20
            timeoutSeconds: 10
            failureThreshold: 6
          {{- end }}
          resources: {{ toJson $v.resources }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/rivven}
            {{- if $r.keys }}
            - {name: keys, mountPath: /var/lib/rivven-keys}
            {{- end }}
            - {name: config, mountPath: /etc/rivven, readOnly: true}
            {{- range $secrets }}
            - {name: {{ . }}, mountPath: /etc/rivven-{{ . }}, readOnly: true}
            {{- end }}
            {{- if not $r.secrets.users }}
            - {name: users, mountPath: /etc/rivven-users, readOnly: true}
            {{- end }}
            {{- if $r.secrets.admin }}
            - {name: profile, mountPath: /etc/rivven-profile/rivven, readOnly: true}
            {{- end }}
            {{- if $r.audience }}
            - {name: kubernetes, mountPath: /etc/rivven-kubernetes, readOnly: true}
            {{- end }}
            - {name: tmp, mountPath: /tmp}
            {{- range $v.extraVolumeMounts }}
            - {{ toJson . }}
            {{- end }}
        {{- with $v.sidecars }}{{ include "rivven.further" . | trim | nindent 8 }}{{ end }}
      {{- with $v.initContainers }}
      initContainers:
        {{- include "rivven.further" . | trim | nindent 8 }}
      {{- end }}
      volumes:
        - name: config
          configMap: {name: {{ $r.config }}}
        {{- range $secrets }}
        - name: {{ . }}
          secret: {secretName: {{ get $r.secrets . | quote }}, defaultMode: 0440}
        {{- end }}
        {{- if not $r.secrets.users }}
        - name: users
          configMap: {name: {{ $r.name }}-users, defaultMode: 0440}
        {{- end }}
        {{- if $r.secrets.admin }}
        - name: profile
          configMap: {name: {{ $r.name }}-profile}
        {{- end }}
        {{- if $r.audience }}
        # Every service account may read the API server's keys, so the brokers need no role.
        - name: kubernetes
          projected:
            sources:
              # The shortest lifetime that Kubernetes allows: the broker learns a changed issuer from its next token.
              - serviceAccountToken: {path: token, expirationSeconds: 600}
              - configMap: {name: kube-root-ca.crt, items: [{key: ca.crt, path: ca.crt}]}
        {{- end }}
        - name: tmp
          emptyDir: {medium: Memory, sizeLimit: 64Mi}
        {{- range $v.extraVolumes }}
        - {{ toJson . }}
        {{- end }}
  volumeClaimTemplates:
    {{- range $r.claims }}
    - metadata:
        name: {{ .name }}
        labels: {{ merge (ternary (dict "rivven.io/layout" "cluster") dict $r.cluster) $r.nameLabel | toJson }}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .class }}
        storageClassName: {{ ternary "" . (eq . "-") | quote }}
        {{- end }}
        resources:
          requests:
            storage: {{ include "rivven.text" .size | quote }}
    {{- end }}
