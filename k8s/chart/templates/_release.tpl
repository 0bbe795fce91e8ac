{{/*
Decides what the values leave open, from what exists in Kubernetes, and puts the result into `.r`. Every template begins with it.
*/}}
{{- define "rivven.release" }}
{{- if not .r }}
  {{- $v := .Values }}
  {{- /* `helm upgrade --reuse-values` brings the defaults of the older chart, which lacks these sections. */}}
  {{- range splitList " " "persistence keys tls admin users cluster listeners service networkPolicy rack podDisruptionBudget drain serviceMonitor apply serviceAccount serviceAccountLogins prometheusRule startupProbe diagnosticMode configCheck config" }}
    {{- $_ := set $v . (get $v . | default dict) }}
  {{- end }}
  {{- $name := include "rivven.name" . }}
  {{- $suffix := printf "%s.svc.%s" .Release.Namespace ($v.clusterDomain | default "cluster.local") }}
  {{- $r := dict "name" $name "replicas" (int ($v.replicaCount | default 1)) "nameLabel" (dict "app.kubernetes.io/name" $name) }}
  {{- $_ := set $r "labels" (merge (dict) $r.nameLabel ($v.commonLabels | default dict)) }}
  {{- $_ := set $r "global" (deepCopy ($v.global | default dict)) }}
  {{- range $v.ignoreGlobal }}{{ $_ := unset $r.global . }}{{ end }}
  {{- $_ := set $r "makesAccount" (ne (toString $v.serviceAccount.create) "false") }}
  {{- $_ := set $r "account" ($v.serviceAccount.name | default (ternary $name "default" $r.makesAccount)) }}
  {{- $_ := set $r "service" (printf "%s.%s" $name $suffix) }}
  {{- $_ := set $r "nodes" (printf "%s-nodes.%s" $name $suffix) }}
  {{- $_ := set $r "external" ($v.listeners.external | default dict) }}
  {{- $_ := set $r "rest" ($v.listeners.rest | default dict) }}
  {{- $_ := set $r "policy" (ne (toString $v.networkPolicy.enabled) "false") }}
  {{- $_ := set $r "diagnostic" ($v.diagnosticMode.enabled | default false) }}
  {{- if $v.serviceAccountLogins.enabled }}
    {{- $_ := set $r "audience" ($v.serviceAccountLogins.audience | default (printf "%s.%s.svc" $name .Release.Namespace)) }}
  {{- end }}
  {{- $_ := set . "r" $r }}
  {{- include "rivven.existing" . }}
  {{- include "rivven.platform" . }}
  {{- include "rivven.layout" . }}
  {{- include "rivven.bindHost" . }}
  {{- include "rivven.secrets" . }}
  {{- include "rivven.addresses" . }}
  {{- include "rivven.selectors" . }}
  {{- include "rivven.claims" . }}
  {{- include "rivven.checks" . }}
{{- end }}
{{- end }}

{{/* Sets `live` (lookup works), `running` (the StatefulSet), and `had`: the layout and volumes of that, or of claims left behind. */}}
{{- define "rivven.existing" }}
{{- $r := .r }}
{{- $namespace := .Release.Namespace }}
{{- /* An API server answers with a list, even if that is empty. Without one, lookup returns nothing at all. */}}
{{- $list := lookup "apps/v1" "StatefulSet" $namespace "" }}
{{- $running := lookup "apps/v1" "StatefulSet" $namespace $r.name }}
{{- $claim := lookup "v1" "PersistentVolumeClaim" $namespace (printf "data-%s-0" $r.name) }}
{{- $had := dict }}
{{- if $running }}
  {{- $had = dict "cluster" (eq (dig "spec" "podManagementPolicy" "" $running) "Parallel") "keys" false }}
  {{- range $running.spec.volumeClaimTemplates }}{{ if eq .metadata.name "keys" }}{{ $_ := set $had "keys" true }}{{ end }}{{ end }}
{{- else if $claim }}
  {{- /* The claim of a standalone broker that has grown has no label, but its cluster has left a Secret or further claims. */}}
  {{- $grown := or (lookup "v1" "Secret" $namespace (print $r.name "-cluster")) (lookup "v1" "PersistentVolumeClaim" $namespace (printf "data-%s-1" $r.name)) }}
  {{- $_ := set $had "cluster" (or (dig "metadata" "labels" "rivven.io/layout" "" $claim) $grown | empty | not) }}
  {{- $_ := set $had "keys" (lookup "v1" "PersistentVolumeClaim" $namespace (printf "keys-%s-0" $r.name) | empty | not) }}
{{- else if eq .Chart.Name "rivven" }}
  {{- /* Under an alias, a release may hold this chart several times. */}}
  {{- $other := "" }}
  {{- if include "rivven.hasData" (dict "root" . "name" .Release.Name) }}{{ $other = .Release.Name }}{{ end }}
  {{- $own := include "rivven.shortened" (print .Release.Name "-rivven") }}
  {{- if and (include "rivven.isSubchart" .) (include "rivven.hasData" (dict "root" . "name" $own)) }}{{ $other = $own }}{{ end }}
  {{- range prepend ($list.items | default list) (lookup "apps/v1" "StatefulSet" $namespace .Release.Name) | compact }}
    {{- $ours := has $.Release.Name (list .metadata.name (dig "metadata" "annotations" "meta.helm.sh/release-name" "" .)) }}
    {{- if and $ours (eq (first .spec.template.spec.containers).name "rivven") }}{{ $other = .metadata.name }}{{ end }}
  {{- end }}
  {{- with $other }}
    {{- fail (printf "The data of this release is in the claims data-%s-N, and the name %s would start on empty ones. Take back nameOverride and fullnameOverride." . $r.name) }}
  {{- end }}
{{- end }}
{{- $_ := set $r "live" (or $list $running $claim | empty | not) }}
{{- $_ := set $r "running" $running }}
{{- $_ := set $r "had" $had }}
{{- $_ := set $r "wasDiagnostic" (hasKey (dig "spec" "template" "metadata" "labels" dict $running) "rivven.io/diagnostic") }}
{{- $_ := set $r "before" (dig "metadata" "annotations" "rivven.io/nodes" "0" $running | int) }}
{{- end }}

{{/* Sets `openshift` and `namesUser`. OpenShift chooses the user, but pods that it has admitted as 1000 stay the owners of their files. */}}
{{- define "rivven.platform" }}
{{- $r := .r }}
{{- $stated := kindIs "bool" .Values.openshift }}
{{- $openshift := ternary .Values.openshift (.Capabilities.APIVersions.Has "security.openshift.io/v1") $stated }}
{{- $user := dig "spec" "template" "spec" "securityContext" "runAsUser" 0 $r.running | int }}
{{- $admitted := and (eq $user 1000) (gt (dig "status" "replicas" 0 $r.running | int) 0) }}
{{- $_ := set $r "openshift" $openshift }}
{{- $_ := set $r "namesUser" (or (not $openshift) (and $admitted (not $stated))) }}
{{- end }}

{{/*
Sets `bindHost`. An empty host binds IPv4 and IPv6. A running release that has only IPv4 stays so, because an upgrade must not open
further addresses unasked.
*/}}
{{- define "rivven.bindHost" }}
{{- $ipv6 := true }}
{{- if .r.running }}
  {{- $files := (lookup "v1" "ConfigMap" .Release.Namespace .r.config).data }}
  {{- if not (contains "bind: :" (toJson $files)) }}{{ $ipv6 = false }}{{ end }}
{{- end }}
{{- if kindIs "bool" .Values.listeners.ipv6 }}{{ $ipv6 = .Values.listeners.ipv6 }}{{ end }}
{{- $_ := set .r "bindHost" (ternary "" "0.0.0.0" $ipv6) }}
{{- end }}

{{/* Sets `cluster` and `keys`. Without an API server, the defaults must fit a standalone broker that may be running. */}}
{{- define "rivven.layout" }}
{{- $r := .r }}
{{- $v := .Values }}
{{- $cluster := gt $r.replicas 1 }}
{{- if $v.layout }}
  {{- $cluster = eq $v.layout "cluster" }}
{{- else if $r.had }}
  {{- $cluster = $r.had.cluster }}
{{- else if and $r.live (not $cluster) }}
  {{- /* A certificate or an address that somebody has made for one broker does not fit the pods of a cluster. */}}
  {{- $certificate := or $v.tls.existingSecret (lookup "v1" "Secret" .Release.Namespace (print $r.name "-tls")) }}
  {{- $cluster = not (or $certificate $v.config.listeners $v.config.cluster $v.config.processes ($v.config.node).id (contains "RIVVEN_LISTENERS" (toJson $v.extraEnv))) }}
{{- end }}
{{- $keys := and (or $cluster $r.live) (not (dig "storage" "encryption" "key_directory" "" $v.config)) }}
{{- range $v.extraVolumes }}{{ if eq .name "keys" }}{{ $keys = false }}{{ end }}{{ end }}
{{- if $r.had }}{{ $keys = $r.had.keys }}{{ end }}
{{- if kindIs "bool" $v.keys.enabled }}{{ $keys = $v.keys.enabled }}{{ end }}
{{- $_ := set $r "cluster" $cluster }}
{{- $_ := set $r "keys" $keys }}
{{- /* Rendered as a cluster by mistake, a standalone broker keeps its configuration while Kubernetes refuses the StatefulSet. */}}
{{- $_ := set $r "config" (print $r.name (ternary "-nodes-config" "-config" $cluster)) }}
{{- end }}

{{/* Sets the names of the Secrets, and in `generated` those that the chart makes. It never writes to NAME-tls or NAME-users. */}}
{{- define "rivven.secrets" }}
{{- $r := .r }}
{{- $v := .Values }}
{{- $secrets := dict "tls" $v.tls.existingSecret "users" $v.users.existingSecret "admin" $v.admin.existingSecret }}
{{- $_ := set $secrets "cluster" $v.cluster.existingSecret }}
{{- $_ := set $secrets "remote" ($v.remote).existingSecret }}
{{- $_ := set $secrets "metrics" $v.serviceMonitor.existingSecret }}
{{- $mounted := list }}
{{- range dig "spec" "template" "spec" "volumes" list $r.running }}{{ $mounted = append $mounted (.secret).secretName }}{{ end }}
{{- $issued := ($v.tls.certManager).enabled }}
{{- range $kind := list "tls" "users" }}
  {{- $name := printf "%s-%s" $r.name $kind }}
  {{- $assumed := not (or $r.live $r.cluster (and (eq $kind "users") $secrets.admin)) }}
  {{- if or $assumed (and (eq $kind "tls") $issued) (has $name $mounted) (lookup "v1" "Secret" $.Release.Namespace $name) }}
    {{- $_ := set $secrets $kind (get $secrets $kind | default $name) }}
  {{- end }}
{{- end }}
{{- $generated := dict }}
{{- $wanted := dict "tls" true "cluster" $r.cluster "admin" (not $secrets.users) "metrics" (and $v.serviceMonitor.enabled (not $secrets.users)) }}
{{- range $kind, $needed := $wanted }}
  {{- if and $needed (not (get $secrets $kind)) }}
    {{- $_ := set $secrets $kind (printf "%s-%s" $r.name (ternary "certificate" $kind (eq $kind "tls"))) }}
    {{- $_ := set $generated $kind true }}
  {{- end }}
{{- end }}
{{- $_ := set $r "secrets" $secrets }}
{{- $_ := set $r "generated" $generated }}
{{- $_ := set $r "mounted" $mounted }}
{{- $_ := set $r "drains" (and $r.cluster $secrets.admin (ne (toString $v.drain.enabled) "false") | empty | not) }}
{{- end }}

{{/* Sets `pods`, `advertised`, `restNames`, and the `hosts` and `ips` of the certificate. Wildcards cover the pods that scaling adds. */}}
{{- define "rivven.addresses" }}
{{- $r := .r }}
{{- $external := $r.external }}
{{- $addresses := $external.addresses | default list }}
{{- $nodePort := eq (toString $external.type) "NodePort" }}
{{- $pods := list }}
{{- range $index := until $r.replicas }}
  {{- $pod := dict "name" (printf "%s-%d" $r.name $index) "id" (add1 $index) }}
  {{- if $external.type }}
    {{- $host := printf "%s.%s" $pod.name (toString $external.domain) }}
    {{- if lt $index (len $addresses) }}{{ $host = index $addresses $index }}
    {{- else if and $nodePort (eq (len $addresses) 1) }}{{ $host = first $addresses }}
    {{- else if not $external.domain }}{{ fail (printf "listeners.external needs a domain, or an address for the pod %s." $pod.name) }}
    {{- end }}
    {{- $_ := set $pod "host" (ternary (printf "[%s]" $host) $host (contains ":" $host)) }}
    {{- $_ := set $pod "port" (ternary (add ($external.port | default 31092) $index) (int ($external.port | default 9095)) $nodePort) }}
  {{- end }}
  {{- $pods = append $pods $pod }}
{{- end }}
{{- $_ := set $r "pods" $pods }}
{{- $_ := set $r "advertised" (ternary $r.name $r.service (empty (.Values.listeners.internal).namespaces)) }}
{{- if $r.cluster }}{{ $_ := set $r "advertised" (print "$(POD_NAME)." $r.nodes) }}{{ end }}
{{- $short := printf "%s.%s" $r.name .Release.Namespace }}
{{- /* localhost is for `kubectl port-forward`. */}}
{{- $_ := set $r "adminNames" (concat (list $r.name $short (print $short ".svc") $r.service "localhost") (.Values.tls.extraNames | default list)) }}
{{- $names := concat $r.adminNames (list (print "*." $r.nodes)) $addresses }}
{{- with $external.domain }}{{ $names = append $names (print "*." .) }}{{ end }}
{{- if $r.rest.type }}
  {{- $inside := printf "%s-rest.%s" $r.name .Release.Namespace }}
  {{- $full := printf "%s-rest%s" $r.name (trimPrefix $r.name $r.service) }}
  {{- $_ := set $r "restNames" (concat (list (print $r.name "-rest") $inside (print $inside ".svc") $full "localhost") ($r.rest.hosts | default list)) }}
  {{- $names = concat $names $r.restNames }}
{{- end }}
{{- $_ := set $r "hosts" list }}
{{- $_ := set $r "ips" list }}
{{- range uniq $names }}
  {{- $kind := ternary "ips" "hosts" (regexMatch `^\d+(\.\d+){3}$|:` .) }}
  {{- $_ := set $r $kind (append (get $r $kind) .) }}
{{- end }}
{{- end }}

{{/* Sets `claims`, each with what the running StatefulSet `has`. A class is immutable, so `global` gives it only to a new one. */}}
{{- define "rivven.claims" }}
{{- $r := .r }}
{{- $v := .Values }}
{{- $class := $v.persistence.storageClass | default $v.storage.className }}
{{- $claims := list (dict "name" "data" "value" "persistence" "size" ($v.persistence.size | default $v.storage.size) "class" $class) }}
{{- if $r.keys }}
  {{- $claims = append $claims (dict "name" "keys" "value" "keys" "size" ($v.keys.size | default "1Gi") "class" ($v.keys.storageClass | default $class)) }}
{{- end }}
{{- $global := $r.global.storageClass | default $r.global.defaultStorageClass }}
{{- range $claim := $claims }}
  {{- range dig "spec" "volumeClaimTemplates" list $r.running }}
    {{- if eq .metadata.name $claim.name }}
      {{- /* As in other charts, - stands for the empty class. */}}
      {{- $class := ternary (.spec.storageClassName | default "-") "" (hasKey .spec "storageClassName") }}
      {{- $_ := set $claim "has" (dict "size" .spec.resources.requests.storage "class" $class) }}
    {{- end }}
  {{- end }}
  {{- if and $global (not .class) }}
    {{- if .has }}{{ $_ := set . "class" .has.class }}
    {{- else if or $r.live (not $.Release.IsUpgrade) }}{{ $_ := set . "class" (toString $global) }}
    {{- end }}
    {{- if ne (toString .class) (toString $global) }}{{ $_ := set $r "keepsClass" true }}{{ end }}
  {{- end }}
{{- end }}
{{- $_ := set $r "claims" $claims }}
{{- end }}
