{{- include "rivven.release" . }}
{{- $r := .r }}
{{- $brokers := dict "podSelector" $r.brokers }}
{{- if $r.policy }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ quote $r.name }}
  labels: {{ toJson $r.labels }}
spec:
  podSelector: {{ toJson $brokers.podSelector }}
  policyTypes: [Ingress, Egress]
  ingress:
    - from:
        - podSelector: {}
        {{- range (.Values.listeners.internal).namespaces }}
        - namespaceSelector: {{ ternary dict (dict "matchLabels" (dict "kubernetes.io/metadata.name" .)) (eq . "*") | toJson }}
        {{- end }}
      ports: [{port: kafka}, {port: admin}]
    {{- if $r.cluster }}
    - from: [{{ toJson $brokers }}]
      ports: [{port: peers}]
    {{- end }}
    {{- if $r.external.type }}
    - ports: [{port: external}]
      {{- with $r.external.sourceRanges }}
      from:
        {{- range . }}
        - ipBlock: {cidr: {{ quote . }}}
        {{- end }}
      {{- end }}
    {{- end }}
    {{- if $r.rest.type }}
    - ports: [{port: rest}]
      {{- if or (eq $r.rest.type "ClusterIP") $r.rest.sourceRanges }}
      from:
        - podSelector: {}
        {{- range concat ((.Values.listeners.internal).namespaces | default list) ($r.rest.namespaces | default list) | uniq }}
        - namespaceSelector: {{ ternary dict (dict "matchLabels" (dict "kubernetes.io/metadata.name" .)) (eq . "*") | toJson }}
        {{- end }}
        {{- range $r.rest.sourceRanges }}
        - ipBlock: {cidr: {{ quote . }}}
        {{- end }}
      {{- end }}
    {{- end }}
    {{- if .Values.serviceMonitor.enabled }}
    - from:
        - namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: {{ .Values.serviceMonitor.prometheusNamespace | default "monitoring" | quote }}
      ports: [{port: admin}]
    {{- end }}
    {{- range .Values.networkPolicy.extraIngress }}
    - {{ toJson . }}
    {{- end }}
  egress:
    {{- /* No selector matches a DNS cache on the node, or the name server of a cloud. */}}
    - ports: [{port: 53, protocol: UDP}, {port: 53, protocol: TCP}]
      {{- with .Values.networkPolicy.dnsServers }}
      to: {{ toJson . }}
      {{- end }}
    {{- if $r.openshift }}
    - to:
        - namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: openshift-dns
          podSelector:
            matchLabels:
              dns.operator.openshift.io/daemonset-dns: default
      ports: [{port: 5353, protocol: UDP}, {port: 5353, protocol: TCP}]
    {{- end }}
    - to: [{{ toJson $brokers }}]
      ports: [{port: kafka}, {port: admin}{{ if $r.cluster }}, {port: peers}{{ end }}]
    {{- if $r.audience }}
    {{- /* No selector matches the API server, and a policy sees the port behind its service. */}}
    {{- $usual := dict "ports" (list (dict "port" 443) (dict "port" 6443) (dict "port" 8443)) }}
    {{- range .Values.serviceAccountLogins.apiServerEgress | default (list $usual) }}
    - {{ toJson . }}
    {{- end }}
    {{- end }}
    {{- range .Values.networkPolicy.extraEgress }}
    - {{ toJson . }}
    {{- end }}
{{- end }}
