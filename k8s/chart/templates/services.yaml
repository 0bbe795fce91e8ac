{{- include "rivven.release" . }}
{{- $r := .r }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ quote $r.name }}
  labels: {{ merge (dict "app.kubernetes.io/component" "bootstrap") $r.own $r.labels | toJson }}
  {{- with .Values.service.annotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  {{- with .Values.service.type }}
  type: {{ . }}
  {{- end }}
  {{- /* Only the node that has made a console's session knows it. But some clouds refuse a load balancer with affinity. */}}
  {{- $sticky := and $r.cluster (ne (toString .Values.service.type) "LoadBalancer") }}
  {{- with .Values.service.sessionAffinity | default (ternary "ClientIP" "" $sticky) }}
  sessionAffinity: {{ . }}
  {{- end }}
  selector: {{ toJson $r.serviceSelector }}
  ports:
    - {name: kafka, port: 9092, targetPort: kafka}
    - {name: admin, port: 9094, targetPort: admin}
---
# The name of each pod. A node may lead some partitions while it catches up on others, so readiness does not count.
apiVersion: v1
kind: Service
metadata:
  name: {{ $r.name }}-nodes
  labels: {{ toJson $r.labels }}
spec:
  selector: {{ toJson $r.serviceSelector }}
  clusterIP: None
  publishNotReadyAddresses: true
  ports:
    - {name: kafka, port: 9092, targetPort: kafka}
    {{- if $r.cluster }}
    - {name: admin, port: 9094, targetPort: admin}
    - {name: peers, port: 9393, targetPort: peers}
    {{- end }}
{{- with $r.rest.type }}
---
# Any node answers every request, so one service is enough.
apiVersion: v1
kind: Service
metadata:
  name: {{ $r.name }}-rest
  labels: {{ merge (dict "app.kubernetes.io/component" "rest") $r.labels | toJson }}
  {{- with $r.rest.annotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  type: {{ . }}
  selector: {{ toJson $r.serviceSelector }}
  {{- if eq . "LoadBalancer" }}
  # The broker sees the client's address, for its limits, its audit trail and the network policy.
  externalTrafficPolicy: Local
  {{- with $r.rest.sourceRanges }}
  loadBalancerSourceRanges: {{ toJson . }}
  {{- end }}
  {{- end }}
  ports:
    - name: rest
      targetPort: rest
      {{- if eq . "NodePort" }}
      port: 8082
      {{- with $r.rest.port }}
      nodePort: {{ int . }}
      {{- end }}
      {{- else }}
      port: {{ $r.rest.port | default 8082 | int }}
      {{- end }}
{{- end }}
{{- range $pod := $r.pods }}
{{- if $pod.host }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $pod.name }}
  labels: {{ merge (dict "app.kubernetes.io/component" "external") $r.labels | toJson }}
  {{- with $r.external.annotations }}
  annotations: {{ toJson . | replace "$(POD_NAME)" $pod.name }}
  {{- end }}
spec:
  type: {{ $r.external.type }}
  selector:
    statefulset.kubernetes.io/pod-name: {{ $pod.name }}
  publishNotReadyAddresses: true
  {{- if eq $r.external.type "LoadBalancer" }}
  # The broker sees the client's address, for its limits, its audit trail and the network policy.
  externalTrafficPolicy: Local
  {{- with $r.external.sourceRanges }}
  loadBalancerSourceRanges: {{ toJson . }}
  {{- end }}
  {{- end }}
  ports:
    - name: external
      port: {{ $pod.port }}
      targetPort: external
      {{- if eq $r.external.type "NodePort" }}
      nodePort: {{ $pod.port }}
      {{- end }}
{{- end }}
{{- end }}
