# The manual is docs/operate/kubernetes.md. values.schema.json rejects unknown keys. An empty value means the default that
# is noted beside it, so that the chart can tell what you have set.

replicaCount: 1
# `cluster` can grow and shrink. `standalone` is one broker without a cluster. By default a release keeps the layout that it has.
# Always set it under a tool that only renders, such as Argo CD.
layout: ""
nameOverride: ""
fullnameOverride: "" # NAME below. The default is the release's name, or RELEASE-rivven for a subchart that Helm installs. It cannot be changed later.
clusterDomain: "" # cluster.local
openshift: null # True: OpenShift chooses the pods' user, and they may reach its DNS. By default the chart looks for OpenShift's API.
commonLabels: {} # For all objects and pods, but not for claims.
# True: the services select by the label rivven.io/broker-of, and not only by app.kubernetes.io/name. It is the default when Helm
# installs a release. Set it for a new release under a tool that only renders, and for any other once all pods have the label.
strictSelectors: null
# The chart reads imageRegistry, imagePullSecrets, storageClass and defaultStorageClass from `global`, except those listed here.
ignoreGlobal: []

image:
  repository: rivven
  tag: "" # The default is the chart's appVersion. Quote it: YAML reads 1.0 as 1, and 010 as 8.
  digest: "" # sha256:..., instead of the tag.
  pullPolicy: ""
imagePullSecrets: []
resources:
  requests:
    cpu: 500m
    memory: 512Mi
  limits:
    memory: 2Gi
# Kubernetes restarts a broker that has not started after failureThreshold probes. After a crash, a large disk may need longer.
startupProbe:
  periodSeconds: null # 2
  failureThreshold: null # 450
# For a restore or a repair: the pods get their volumes, configuration and Secrets, but run no broker, and no job of the chart runs.
# It stops the cluster. See docs/operate/kubernetes-recovery.md.
diagnosticMode:
  enabled: false

# The volume for the data. `storage` is another name for `persistence`.
persistence:
  size: "" # 20Gi
  storageClass: ""
storage:
  size: 20Gi
  className: ""
# The volume for the encryption keys of topics.
keys:
  enabled: null # A new release has one, unless `config` names a key directory. Existing releases are unchanged.
  size: "" # 1Gi
  storageClass: "" # By default that of the data volume.

# Secrets that are not given here are generated once.
tls:
  existingSecret: "" # With tls.crt, tls.key and ca.crt.
  certManager:
    enabled: false
    issuerRef: {} # By default the release gets its own CA. Any other issuer must write ca.crt.
  extraNames: [] # Additional host names, for the certificate and the Admin API.
admin:
  existingSecret: "" # With the `password` of the user admin.
users:
  existingSecret: "" # With users.yaml. It replaces the chart's users, admin and prometheus.
cluster:
  existingSecret: "" # With `secret`, from `rivven cluster secret`.
remote:
  existingSecret: "" # With `access_key_id` and `secret_access_key` for the bucket of config.storage.remote.

listeners:
  # True: the chart's ports accept IPv6 as well as IPv4. It is the default for a new release.
  ipv6: null
  internal:
    namespaces: [] # Other namespaces whose pods may connect, or ["*"].
  external:
    type: "" # NodePort or LoadBalancer: a service for each pod.
    domain: "" # Pod NAME-0 is reached as NAME-0.DOMAIN.
    addresses: [] # Instead of a domain: a host for each pod. With NodePort, one host may serve for all.
    port: null # 9095 for LoadBalancer. For NodePort 31092, and one more for each further pod.
    annotations: {} # $(POD_NAME) stands for the name of the pod.
    sourceRanges: [] # With LoadBalancer, the networks that may connect. By default all may.
  # Records over HTTP, on a port that serves no administration.
  rest:
    type: "" # ClusterIP, NodePort or LoadBalancer: the service NAME-rest.
    port: null # The service's port: 8082. For NodePort it is the node port, which Kubernetes chooses by default.
    hosts: [] # The names or addresses by which clients outside reach it, for the certificate and the port.
    namespaces: [] # Other namespaces whose pods may connect to this port alone, or ["*"].
    annotations: {}
    sourceRanges: [] # With LoadBalancer, the networks that may connect. By default all may.
# The service NAME, the bootstrap address for clients inside Kubernetes. It also serves the Admin API.
service:
  type: ""
  annotations: {}
  sessionAffinity: "" # ClientIP in a cluster, unless the type is LoadBalancer: a login to the console holds on one node only. None turns it off.
networkPolicy:
  enabled: true
  dnsServers: [] # Where port 53 may be reached, as the `to` of an egress rule. By default on any host.
  extraIngress: []
  extraEgress: [] # For an identity provider, a key service, a bucket or a collector.
# Pods authenticate with their service account tokens: see docs/secure/identity-providers.md.
serviceAccountLogins:
  enabled: false
  audience: "" # NAME.NAMESPACE.svc, so that a token for this release is not valid for another.
  apiServerEgress: [] # Egress rules for the API server. By default the brokers may reach the ports 443, 6443 and 8443 of any host.

# Each node of a cluster uses its zone as its rack, if Kubernetes provides it (1.35 does).
rack:
  enabled: null # True also requires that version, and an even spread over the zones.
podAntiAffinity: "" # `hard`, the default, allows one node per machine. With `soft`, nodes may share one.
topologySpreadConstraints: [] # By default pods are spread over zones.
podDisruptionBudget:
  enabled: null # By default enabled with more than one node.
  maxUnavailable: null # 1
  minAvailable: null
drain:
  enabled: null # True: a job drains and removes the nodes that a lower replicaCount leaves out.
  timeoutSeconds: null # 3600. Give Helm at least as long with --timeout.

serviceMonitor:
  enabled: false
  labels: {}
  interval: "" # 15s
  prometheusNamespace: "" # monitoring. The network policy allows traffic from it.
  existingSecret: "" # With `username` and `password`.
# The alerts of docs/reference/alerts.md. They cover every broker that a Prometheus scrapes, so enable them in one release.
prometheusRule:
  enabled: false
  labels: {}

# After each install and upgrade, a job runs `rivven apply` on these resources.
apply:
  resources: {} # topics, users, roles, acls, quotas, tenants, namespaces, rules, schemas
  secrets: [] # Each is mounted at /etc/rivven-secrets/SECRET, for password_file.
  wait: null # True: the job is a hook, so Helm waits for it and fails with it.
  prune: false
  allowDelete: []

serviceAccount:
  create: null # True.
  name: "" # NAME, or `default` if the chart creates none.
  annotations: {}
# These are passed to the pod. Variables that make a process load code, such as LD_PRELOAD, are rejected.
podAnnotations: {}
podLabels: {}
podSecurityContext: {}
nodeSelector: {}
tolerations: []
affinity: {}
priorityClassName: ""
extraEnv: []
extraEnvFrom: [] # Each needs a prefix that ends in _, because the chart cannot see the names.
extraVolumes: []
extraVolumeMounts: []
sidecars: [] # Containers beside the broker. Without a securityContext, they get that of the broker.
initContainers: []

# Keys of docs/reference/configuration.md. They are merged into the chart's rivven.yaml; a list replaces the whole list.
# Encryption and the other safeguards of `rivven setup` are off until you set them here, as docs/operate/kubernetes.md does.
# For example, `cluster: {region: eu-central-1}` names the region, also of a standalone broker.
# Quote numbers of more than 15 digits, here and in apply.resources, because Helm rounds them.
config: {}
configCheck:
  enabled: null # True: before an install or upgrade, a job checks `config` and the variables with the image.
restartCheck:
  enabled: null # True while a pod is ready: a job stops an upgrade if a restart may lose keys, certificates or data.
