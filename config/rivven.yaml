# Rivven: every key with its default. `rivven server --config FILE` refuses unknown keys; `rivven
# config check FILE` says what is wrong. A variable overrides a key: RIVVEN_LISTENERS__0__BIND is
# listeners[0].bind, RIVVEN_BROKER__NUM_PARTITIONS is broker.num.partitions. Paths are relative to the
# directory the broker is started in.

# Allows listeners without authentication, and unencrypted passwords or metrics beyond loopback.
insecure: false

# Where everything is stored.
data_dir: data

# Identity.
node:
  # The node id clients see; fixed at first start.
  id: 1
  # The rack or zone of this node. Replicas of a partition go to different racks.
  rack: null
  # A file outside the data directory, in which the node records its cluster's id. While it exists, an
  # empty data directory founds no new cluster.
  # cluster_id_file: /etc/rivven/cluster-id

# Addresses clients connect to.
listeners:
    # The listener's unique name in logs, metrics and responses.
  - name: main
    # Address and port to listen on; port 0 lets the system choose. Every bind takes `:PORT` for all
    # addresses of IPv4 and IPv6.
    bind: 127.0.0.1:9092
    # Address advertised to clients; needed when bind covers all addresses. If it begins with
    # `{namespace}.`, the server name of TLS (SNI) selects a tenant's namespace.
    # advertised: broker.example.com:9092
    # The only namespace that clients reach here, as tenant/namespace.
    # namespace: acme/prod
    # Kafka's security protocol of this listener; `tls` stands for sasl_ssl. One of: plaintext, ssl,
    # sasl_plaintext, sasl_ssl.
    protocol: sasl_ssl
    # SASL mechanisms offered; those of auth.mechanism by default.
    # sasl: [SCRAM-SHA-256, SCRAM-SHA-512]
    # Overrides server.tls for this listener.
    # tls: {cert_path: ..., key_path: ...}
    # Networks whose addresses may connect here; empty allows all.
    allowed_cidrs: []
    # Networks of proxies. These peers must name their client in a PROXY header (version 1 or 2), and no
    # others may.
    trusted_proxies: []
    # Clients use TLS up to the trusted proxies, so sasl_plaintext counts as encrypted. All other peers
    # are refused.
    tls_ends_at_proxy: false

# Makes this node part of a cluster. Without it, or with only the keys about regions, the node runs
# alone.
# cluster:
#   # The region of all nodes, such as eu-central-1; stored in the metadata.
#   # region: eu-central-1
#   # The previous cluster.region; set it while changing the region.
#   # former_region: eu-centrl-1
#   # Limits the regions of buckets and bridges. Without it, only tenants' regions apply.
#   data_residency:
#     # Whether a bucket, or the other end of a bridge, may be in another region.
#     allow_cross_region: false
#     # Regions that allow_cross_region permits, including the cluster's own; empty: all.
#     allowed_regions: []
#   # Where the other nodes connect.
#   listener:
#     # Address and port to listen on for other nodes.
#     bind: 127.0.0.1:9393
#     # Address advertised to other nodes; needed when bind covers all addresses.
#     # advertised: broker-2.example.com:9393
#   # Nodes communicate over TCP, always with TLS 1.3.
#   transport: tcp
#   # Reference to the secret that all nodes share: file:PATH or env:NAME. Changes to this key or its file
#   # need no restart.
#   secret: env:RIVVEN_CLUSTER_SECRET
#   # A second secret that other nodes may use during a rotation. Changes need no restart.
#   # accepted_secret: file:/etc/rivven/next-cluster-secret
#   # A certificate for node-ID.peers.rivven.internal from your own CA, instead of the one derived from
#   # the secret.
#   # tls: {cert_path: ..., key_path: ..., ca_path: ...}
#   # Cluster listeners of existing nodes, for a node that is not a member yet.
#   # join: [broker-1.example.com:9393]
#   # Lets the first node in join create the cluster if it and all other listed nodes have empty disks.
#   # Otherwise that node joins them.
#   found: false
#   # Whether a member that returns with an empty disk is refused until `rivven cluster replace`, or
#   # requests its own replacement. One of: refuse, replace.
#   lost_disk: refuse
#   # Whether a new node with the secret joins at once or waits for approval. One of: open, approve.
#   enrolment: open
#   # Whether a node that cannot reach the voters keeps serving clients, the Admin API and the console.
#   # One of: serve, stop.
#   isolated: serve
#   # How many nodes vote on the metadata: 3 or 5.
#   voters: 3
#   # A node that does not respond for this long loses its leaderships.
#   session_timeout_secs: 5
#   # With auto, the controller rebuilds a lost node's replicas, and moves replicas onto new nodes and off
#   # full disks. The controller's settings apply, so give all nodes the same. One of: off, auto.
#   balance: off
#   # Downtime until a node's replicas are rebuilt elsewhere.
#   balance_down_secs: 900
#   # Disk usage above which replicas are moved away. Moves, also by `cluster rebalance`, keep the target
#   # disk 5 points below this.
#   balance_full_percent: 90
#   # Concurrent automatic replica moves.
#   balance_moves: 4
#   # Minimum time between rounds of automatic moves.
#   balance_pause_secs: 10
#   # Each node's send and receive throttle for automatic moves; 0: no limit.
#   balance_bytes_per_sec: 52428800

# Uses more than one core.
processes:
  # Broker processes on this machine; one by default. Lowering it moves the removed processes'
  # partitions to the rest.
  count: null
  # Offset between the ports of consecutive processes, bound and advertised. Needed for more than one
  # process; 10 with --dev.
  port_step: null
  # Without a cluster section: the port on 127.0.0.1 where the first process listens for the others.
  # Default: 9393, or with --dev the client port plus 1.
  peer_port: null
  # With key_source kms, vault or pkcs11: one provider key per additional process.
  keys: []
  # The previous value of `keys`, while storage.encryption.previous names kms, vault or pkcs11.
  previous_keys: []

# Settings shared by the listeners.
server:
  # Certificate of every TLS listener without its own.
  tls:
    # The certificate followed by its intermediates, PEM.
    cert_path: /etc/rivven/tls/server.crt
    # The private key of the certificate, PEM.
    key_path: /etc/rivven/tls/server.key
    # Reference to the password of an encrypted key: file:PATH or env:NAME.
    # key_password: file:/etc/rivven/tls/key-password
    # Extra certificates with other key types, such as RSA beside ECDSA; clients choose.
    certificates: []
    # Other certificates by the host name a client asks for; *.example.com covers one label.
    sni: {}
    # The CAs that may issue client certificates, PEM.
    ca_path: null
    # Whether clients must present a certificate issued by ca_path. One of: none, optional, required.
    client_auth: none
    # Certificate revocation lists (CRLs), PEM; a CA without one is not checked.
    crl_path: null
    # Whether a CA's certificates are accepted once its CRL has expired. One of: reject, allow.
    crl_expired: reject
    # The oldest TLS version accepted; 1.3 is always preferred. One of: 1.2, 1.3.
    min_version: "1.2"
    # The suites offered for TLS 1.2, all forward-secret AEAD ones by default.
    ciphers: []
    # False equals omitting server.tls. Each listener's protocol selects TLS.
    enabled: true
  # The TLS library for listeners and between nodes. Where rustls is unusable, Python's ssl is used:
  # silently with auto, with a warning with rustls. One of: auto, rustls, ssl.
  tls_engine: auto

# Authentication.
auth:
  # SASL mechanisms of listeners that do not set their own; one name or a list.
  mechanism: [SCRAM-SHA-256, SCRAM-SHA-512]
  # Settings of installed SASL mechanisms, by their names.
  mechanism_settings: {}
  # YAML file of users (password_hash or password_file, roles, groups, enabled); reloaded when it
  # changes.
  # users_file: /etc/rivven/users.yaml
  # How long the tokens and memberships of a user or role that has left its file or the password
  # provider stay suspended, before they are permanently revoked. If the provider gives its entries ids,
  # as LDAP does, this applies only to disabled users.
  removal_grace_secs: 300
  # SCRAM-SHA-256 and SCRAM-SHA-512.
  scram:
    # Hash rounds when the broker hashes a user-chosen password. Clients compute them at every connection:
    # 600,000 rounds take about 0.6 s. Generated passwords get 8,192.
    iterations: 600000
    # The minimum number of hash rounds that AlterUserScramCredentials may store.
    min_iterations: 4096
    # Parameters of fake SCRAM challenges for unknown users, chosen by a keyed hash of the name. The
    # defaults match Rivven, Kafka's tools and librdkafka; add any others your credentials use.
    decoy_shapes: [{iterations: 8192, salt_bytes: 32}, {iterations: 600000, salt_bytes: 32}, {iterations: 4096, salt_bytes: 26}, {iterations: 8192, salt_bytes: 26}, {iterations: 4096, salt_bytes: 64}]
  # Tokens of identity providers.
  oidc:
    # Identity providers.
    issuers: []
    # A YAML file with more issuers under the key issuers, reloaded when it changes. Removing an issuer
    # closes its users' connections.
    issuers_file: null
    # Lets pods authenticate with their service account tokens.
    # kubernetes: {audiences: ...}
  # The plug-in that checks the passwords of users who are not local.
  # password_provider: {name: ...}
  # The principal that a client certificate names.
  mtls_mapping:
    # Which certificate name becomes the principal; rules applies Kafka's ssl.principal.mapping.rules to
    # the subject. One of: distinguished_name, common_name, san_dns, san_uri, rules.
    type: distinguished_name
    # RULE:pattern/replacement/ with optional L or U, or DEFAULT; the first match wins.
    rules: []
    # Principal name prefix; required with several identity sources (OIDC issuers, mTLS).
    prefix: ""
  # Client certificates.
  mtls:
    # Rejected certificates: sha256:FINGERPRINT, or serial:NUMBER, also with issuer:NAME.
    denied: []
    # A file of rejected certificates, one per line; changes also apply to open connections.
    denied_file: null

# Authorization.
authorization:
  # Authorizers consulted; any denial wins.
  authorizers: [acl, rbac]
  # Settings of installed authorizers, by their names.
  authorizer_settings: {}
  # Principals that may do everything except erase records, written User:name.
  # super_users: [User:admin]
  # Roles, for the authorizer `rbac`.
  rbac:
    # A roles file (rbac.yaml): roles, and their users and groups. Reloaded when it changes; if it is
    # invalid, the previous roles stay in use.
    file: null
  # Whether a resource without any ACL is open to every authenticated user.
  allow_everyone_if_no_acl_found: false
  # Policies of the authorizer `cedar`.
  cedar:
    # Directory with *.cedar files; reloaded when it changes.
    policy_dir: null
    # Cedar schema for validating policies; replaces the shipped one (`rivven policy schema`).
    schema_path: null
  # A candidate configuration that is evaluated but never enforced.
  shadow:
    # Authorizers evaluated without effect; the live ones by default.
    authorizers: null
    # Shadow super users; the live ones by default.
    super_users: null
    # Whether the shadow policy allows resources without ACLs; the live setting by default.
    allow_everyone_if_no_acl_found: null
    # Shadow ACLs; the live ones by default.
    acl:
      # ACLs as `rivven acl list -o json` prints them; reloaded when the file changes.
      file: null
    # The shadow policy's roles; the live ones by default.
    rbac:
      # A roles file (rbac.yaml): roles, and their users and groups. Reloaded when it changes; if it is
      # invalid, the previous roles stay in use.
      file: null
    # The shadow Cedar policies; the live ones by default.
    cedar:
      # Directory with *.cedar files; reloaded when it changes.
      policy_dir: null
      # Cedar schema for validating policies; replaces the shipped one (`rivven policy schema`).
      schema_path: null

# Settings for all tenants.
tenants:
  # Directory with *.cedar files whose `forbid` policies apply to every tenant; reloaded when it
  # changes.
  policy_dir: null
  # Non-public networks from which tenants' OIDC signing keys may be fetched. Every tenant can make the
  # broker send requests there.
  issuer_networks: []
  # Bounds on tenants' numeric topic settings, by name, such as `segment.bytes: {min: 1048576}`. The
  # broker's defaults and existing topics are not checked.
  topic_limits: {}

# Data rules.
data_governance:
  # Reject a data rule change that unmasks fields, unless the request names each such mask (--lift).
  protect_masks: false
  # Detection of personal data.
  pii_detection:
    # Whether records produced to this node are scanned for personal data.
    enabled: false
    # One action per pattern severity in use.
    actions: []
    # If empty, detects credit_card, iban, ssn (high); email, ip_address, phone (medium).
    patterns: []

# The audit trail.
audit:
  # Whether audit events are recorded.
  enabled: true
  # The audit log; audit/audit.log in the data directory by default.
  log_path: null
  # One JSON object per line.
  format: json
  # Event types recorded; starts, stops and the audit log's own events always are.
  events: [authentication, authorization, session, lifecycle, data_rule, residency, topic_create, topic_delete, topic_alter, records_delete, config_change, acl_change, user_change, token_change, role_change, policy_change, key_change, session_change, group_change, quota_change, cluster_change, schema_change, transform_change, bridge_change]
  # How allowed requests and successful HTTP authentication are audited: first use plus later counts, or
  # individually. One of: counts, each.
  allowed: counts
  # When required outputs fall behind: block requests, or drop their audit events and record the count.
  # One of: block, count.
  overflow: count
  # Events that may wait for an output.
  queue_events: 10000
  # The longest time authentication and authorization events stay unsynced; administrative changes
  # always wait for fsync.
  fsync_interval_ms: 1000
  # When an audit file is rotated.
  rotation:
    # Size at which the log rotates.
    max_bytes: 104857600
    # Age at which the log rotates.
    max_age_hours: 24
    # Whether closed files are compressed. By default they are, except on a single node whose trail was
    # created by 0.5.0 or older.
    compress: null
  # When a rotated file is removed.
  retention:
    # Old files kept; null: all.
    max_files: null
    # Retention from a file's last line; null: no limit.
    max_age_days: 365
    # Size of all files, at least 16MiB; null: no limit. auto is a tenth of the data volume, or half of
    # another volume; and no limit for a trail created by 0.5.0 or older.
    max_bytes: auto
  # Audit destinations; only the file if empty.
  output: []

# Storage and encryption.
storage:
  # Encryption at rest and the keys for it.
  encryption:
    # Whether new data is encrypted; topics can override this.
    enabled: false
    # The cipher for new segments. One of: aes-256-gcm, chacha20-poly1305.
    algorithm: aes-256-gcm
    # The provider of key encryption keys (KEKs): file, kms, vault, pkcs11, or an installed provider's
    # name.
    key_source: file
    # Age at which the key encryption key rotates; 0 for never.
    key_rotation_days: 0
    # The key store's directory; data_dir plus -keys by default. Keep it outside the data directory and
    # its backups.
    key_directory: null
    # How long startup waits for an unreachable key provider.
    provider_timeout_secs: 60
    # Data keys of closed segments cached in memory.
    data_keys_max: 4096
    # How long an unused data key stays cached.
    data_key_lifetime_secs: 3600
    # Memory for the newest batches of all topics, unencrypted. It is part of
    # limits.response_memory_bytes, and at most a quarter of that.
    hot_tail_bytes: 67108864
    # Speed of re-encryption in the background.
    reencrypt_bytes_per_second: 50000000
    # For key_source: file.
    file:
      # The keyring file, mode 0600; key_directory/keyring by default.
      path: null
      # Passphrase that encrypts the keyring (Argon2id), as file:PATH or env:NAME.
      passphrase: null
    # For key_source: kms.
    kms:
      # The KMS vendor. One of: aws, gcp.
      provider: aws
      # For aws: key id, ARN or alias/NAME. For gcp: the key's resource name, projects/...
      key_id: null
      # For gcp: a service account's JSON key, as file:PATH or env:NAME; Application Default Credentials by
      # default.
      credentials: null
      # For aws: the region; the environment's by default.
      region: null
      # A custom KMS endpoint, such as VPC or FIPS.
      endpoint_url: null
      # For aws: a role to assume before every use.
      role_arn: null
      # The external id that the role asks for, as file:PATH or env:NAME.
      external_id: null
      # For aws: an access key id; the SDK's credential chain by default.
      access_key_id: null
      # The access key's secret.
      secret_access_key: null
      # Timeout of a KMS call.
      timeout_secs: 5
      # For aws: days that KMS waits before destroying a key.
      deletion_days: 7
      # CAs trusted for KMS; the AWS SDK's or the system's by default.
      ca_path: null
    # For key_source: vault.
    vault:
      # The server, as https://vault.example.com:8200.
      address: null
      # Where the transit engine is mounted.
      mount: transit
      # The transit key's name.
      key: rivven
      # The Vault namespace, if any.
      namespace: null
      # CAs trusted for Vault; the system's by default.
      ca_path: null
      # Timeout of a Vault call.
      timeout_secs: 5
      # How to authenticate to Vault.
      auth:
        # How to authenticate to Vault. One of: token, approle, kubernetes.
        method: token
        # A token, as file:PATH or env:NAME.
        token: null
        # For approle, the role's id.
        role_id: null
        # The AppRole secret id, as file:PATH or env:NAME.
        secret_id: null
        # For kubernetes, the role's name.
        role: null
        # For kubernetes, the service account's token file; the pod's own by default.
        jwt_path: null
        # Mount path for approle or kubernetes; the method's name by default.
        mount: null
    # For key_source: pkcs11.
    pkcs11:
      # The vendor's shared library.
      module: null
      # The label of the token.
      token: null
      # The user's PIN, as file:PATH or env:NAME.
      pin: null
      # The label of the token's AES key.
      key: rivven
      # Timeout of a PKCS#11 call.
      timeout_secs: 5
    # Settings of an installed key provider.
    options: {}
    # Maps the key names of topics and tenants to the provider's key names, where they differ.
    key_names: {}
    # The provider that still decrypts older keys, until `rivven keys move` is done.
    # previous: {key_source: ...}
  # The bucket or folder for tiered storage and backups.
  # remote: {bucket: ...}
  # Speed at which an erasure reads and rewrites segments, and objects in the bucket.
  erasure_bytes_per_second: 50000000
  # Speed at which all logs are read again in the background and compared with their checksums; 0 for
  # never.
  check_bytes_per_second: 4194304
  # Time between the starts of background checksum passes; a week by default.
  check_interval_secs: 604800

# Resource limits.
limits:
  # Connections in total; lowered if ulimit -n would leave too few descriptors for log files.
  max_connections: 10000
  # Connections from one address. An IPv6 /64 may have eight times as many.
  max_connections_per_ip: 1000
  # The time that a client has to authenticate after connecting.
  connection_timeout_secs: 30
  # Time a TLS handshake or a PROXY header may take.
  handshake_timeout_secs: 10
  # A connection that is idle for this long is closed.
  idle_timeout_secs: 600
  # Default of the topic setting max.message.bytes: the largest record batch.
  max_message_size: 1048588
  # The largest request, with all batches in it.
  max_batch_size: 104857600
  # Maximum key bytes; every batch is then decoded.
  max_key_size: null
  # Kafka requests per second from one address; more are delayed.
  rate_limit_per_ip: null
  # Memory for requests in flight; connections wait when it is used up.
  request_memory_bytes: 268435456
  # Memory for responses in flight; Fetch responses shrink when it is used up.
  response_memory_bytes: 268435456
  # Memory for the key indexes of topics used as caches, 160 bytes a key.
  cache_memory_bytes: 268435456
  # Requests of one connection that are processed concurrently.
  requests_in_flight_per_connection: 64

# Request rate limits.
rate_limiting:
  # Whether rate limits are enforced.
  enabled: true
  # All clients together.
  # global: {requests_per_second: 100000, burst: 10000}
  # Each principal.
  # per_client: {requests_per_second: 10000, burst: 1000}
  # Produce and Fetch of each topic.
  # per_topic: {requests_per_second: 50000, burst: 5000}

# Topic and record limits.
validation:
  # Names of new topics.
  topic_name:
    # A regex that new topic names must fully match.
    pattern: null
    # Maximum topic name length.
    max_length: null
  # Keys of records.
  key:
    # Maximum record key bytes.
    max_size: null
    # Whether every record must have a key.
    required: false
  # Headers of records.
  headers:
    # Maximum headers per record.
    max_count: null
    # Maximum header name bytes.
    max_key_size: null
    # Maximum header value bytes.
    max_value_size: null

# Network access to all listeners.
security:
  # Networks whose addresses may connect.
  ip_allowlist:
    # Whether the allowlist is enforced.
    enabled: false
    # Allowed IPs or networks.
    cidrs: []

# Broker settings by their Kafka names.
broker:
  # Whether a Metadata request creates an unknown topic, if the client asks and is authorized.
  # auto.create.topics.enable: true
  # How long one or two machines pause deletions after the clock has jumped forward. Accepts: 0 to
  # 604800000.
  # clock.leap.hold.ms: 3600000
  # Default of the topic setting compression.type. Accepts: one of uncompressed, zstd, lz4, snappy,
  # gzip, producer.
  # compression.type: producer
  # How long the response to a failed authentication is delayed before the connection is closed.
  # Accepts: 0 to 10000.
  # connection.failed.authentication.delay.ms: 100
  # The longest SASL session before a client must authenticate again (KIP-368), or up to a tenth less;
  # 0: no limit. Accepts: at least 0.
  # connections.max.reauth.ms: 0
  # Replicas of a topic created without a factor; use the same value on all nodes. Not set: 3 in a
  # cluster of three or more nodes, else 1. Accepts: 1 to 100.
  # default.replication.factor:
  # How long a token is valid after CreateDelegationToken or RenewDelegationToken. Accepts: 1 to
  # 316224000000.
  # delegation.token.expiry.time.ms: 86400000
  # The longest life of a token from CreateDelegationToken, renewals included. Accepts: 1 to
  # 316224000000.
  # delegation.token.max.lifetime.ms: 604800000
  # Whether topics can be deleted.
  # delete.topic.enable: true
  # How long a deleted topic can be restored; 0 deletes it at once. Accepts: 0 to 31536000000.
  # delete.topic.grace.ms: 0
  # How long an erasure order is visible and can be cancelled, before it starts. Accepts: 0 to
  # 31536000000.
  # erasure.wait.ms: 86400000
  # Whether a share group's missing dead-letter topic is created for its first dead letter.
  # errors.deadletterqueue.auto.create.topics.enable: false
  # The prefix that the name of a dead-letter topic must have; empty allows any name. Accepts: at most
  # 249 characters.
  # errors.deadletterqueue.topic.name.prefix: dlq.
  # The largest Fetch response. Accepts: at least 1024.
  # fetch.max.bytes: 57671680
  # The minimum time between assignments of a KIP-848 group; 1000 in Kafka. Accepts: at least 0.
  # group.consumer.assignment.interval.ms: 0
  # The assignors that KIP-848 consumers may ask for. The first is the default. Accepts: any of uniform,
  # range.
  # group.consumer.assignors: uniform,range
  # The time between the heartbeats of a member of a KIP-848 group. Accepts: at least 1.
  # group.consumer.heartbeat.interval.ms: 5000
  # The maximum consumer.assignment.interval.ms of a group. Accepts: at least 0.
  # group.consumer.max.assignment.interval.ms: 15000
  # The maximum consumer.heartbeat.interval.ms of a group. Accepts: at least 1.
  # group.consumer.max.heartbeat.interval.ms: 15000
  # The maximum consumer.session.timeout.ms of a group. Accepts: at least 1.
  # group.consumer.max.session.timeout.ms: 60000
  # The maximum number of members of a KIP-848 group; Kafka has no limit here. Accepts: at least 1.
  # group.consumer.max.size: 10000
  # Whether a group with members may change to the KIP-848 protocol (upgrade) and back (downgrade).
  # Accepts: one of bidirectional, upgrade, downgrade, disabled.
  # group.consumer.migration.policy: bidirectional
  # The minimum consumer.assignment.interval.ms of a group. Accepts: at least 0.
  # group.consumer.min.assignment.interval.ms: 0
  # The minimum consumer.heartbeat.interval.ms of a group. Accepts: at least 1.
  # group.consumer.min.heartbeat.interval.ms: 5000
  # The minimum consumer.session.timeout.ms of a group. Accepts: at least 1.
  # group.consumer.min.session.timeout.ms: 45000
  # A member of a KIP-848 group is removed after this time without a heartbeat. Accepts: at least 1.
  # group.consumer.session.timeout.ms: 45000
  # How long an empty group waits for more members before its first rebalance; 0 in the development
  # profile. Accepts: at least 0.
  # group.initial.rebalance.delay.ms: 3000
  # The longest session timeout a group member may ask for. Accepts: at least 1.
  # group.max.session.timeout.ms: 1800000
  # The maximum number of members of a group; Kafka has no limit here. Accepts: at least 1.
  # group.max.size: 10000
  # Memory for the members of all groups that a broker coordinates, with subscriptions and assignments.
  # Accepts: at least 1.
  # group.members.max.bytes: 201326592
  # The shortest session timeout a group member may ask for. Accepts: at least 0.
  # group.min.session.timeout.ms: 6000
  # Memory for the groups that a broker coordinates and their offsets. An offset counts as 300 bytes.
  # Accepts: at least 1.
  # group.offsets.max.bytes: 268435456
  # The minimum time between assignments of a share group; 1000 in Kafka. Accepts: at least 0.
  # group.share.assignment.interval.ms: 0
  # How often a share group delivers a record before it archives the record. Accepts: 2 to 10.
  # group.share.delivery.count.limit: 5
  # The time between the heartbeats of a member of a share group. Accepts: at least 1.
  # group.share.heartbeat.interval.ms: 5000
  # The maximum share.assignment.interval.ms of a group. Accepts: at least 0.
  # group.share.max.assignment.interval.ms: 15000
  # The maximum share.heartbeat.interval.ms of a group. Accepts: at least 1.
  # group.share.max.heartbeat.interval.ms: 15000
  # The maximum share.record.lock.duration.ms of a group. Accepts: at least 1.
  # group.share.max.record.lock.duration.ms: 60000
  # The maximum share.session.timeout.ms of a group. Accepts: at least 1.
  # group.share.max.session.timeout.ms: 60000
  # Share sessions on one broker. Accepts: at least 1.
  # group.share.max.share.sessions: 2000
  # The maximum number of members of a share group. Accepts: 1 to 1000.
  # group.share.max.size: 200
  # The minimum share.assignment.interval.ms of a group. Accepts: at least 0.
  # group.share.min.assignment.interval.ms: 0
  # The minimum share.heartbeat.interval.ms of a group. Accepts: at least 1.
  # group.share.min.heartbeat.interval.ms: 5000
  # The minimum share.record.lock.duration.ms of a group. Accepts: at least 1.
  # group.share.min.record.lock.duration.ms: 15000
  # The minimum share.session.timeout.ms of a group. Accepts: at least 1.
  # group.share.min.session.timeout.ms: 45000
  # Records of a partition that a share group may have in flight. Accepts: 100 to 10000.
  # group.share.partition.max.record.locks: 2000
  # How long a member of a share group holds a record before others may get it. Accepts: at least 1.
  # group.share.record.lock.duration.ms: 30000
  # A member of a share group is removed after this time without a heartbeat. Accepts: at least 1.
  # group.share.session.timeout.ms: 45000
  # The minimum time between assignments of a streams group; 1000 in Kafka. Accepts: at least 0.
  # group.streams.assignment.interval.ms: 0
  # The time between the heartbeats of a member of a streams group. Accepts: at least 1.
  # group.streams.heartbeat.interval.ms: 5000
  # How long an empty streams group waits for more members before it assigns tasks. Accepts: at least 0.
  # group.streams.initial.rebalance.delay.ms: 3000
  # The maximum streams.assignment.interval.ms of a group. Accepts: at least 0.
  # group.streams.max.assignment.interval.ms: 15000
  # The maximum streams.heartbeat.interval.ms of a group. Accepts: at least 1.
  # group.streams.max.heartbeat.interval.ms: 15000
  # The maximum streams.session.timeout.ms of a group. Accepts: at least 1.
  # group.streams.max.session.timeout.ms: 60000
  # The maximum number of members of a streams group; Kafka has no limit here. Accepts: 1 to 2000.
  # group.streams.max.size: 1000
  # The maximum streams.num.standby.replicas of a group. Accepts: 0 to 10.
  # group.streams.max.standby.replicas: 2
  # The minimum streams.assignment.interval.ms of a group. Accepts: at least 0.
  # group.streams.min.assignment.interval.ms: 0
  # The minimum streams.heartbeat.interval.ms of a group. Accepts: at least 1.
  # group.streams.min.heartbeat.interval.ms: 5000
  # The minimum streams.session.timeout.ms of a group. Accepts: at least 1.
  # group.streams.min.session.timeout.ms: 45000
  # Standby replicas of each Kafka Streams task's state. Accepts: at least 0.
  # group.streams.num.standby.replicas: 0
  # A member of a streams group is removed after this time without a heartbeat. Accepts: at least 1.
  # group.streams.session.timeout.ms: 45000
  # Pause of the cleaner when there is nothing to clean. Accepts: at least 0.
  # log.cleaner.backoff.ms: 15000
  # Memory for the key map of one compaction; more keys take several passes. Accepts: at least 1048576.
  # log.cleaner.dedupe.buffer.size: 134217728
  # Default of the topic setting delete.retention.ms. Accepts: at least 0.
  # log.cleaner.delete.retention.ms: 86400000
  # Default of the topic setting max.compaction.lag.ms. Accepts: at least 1.
  # log.cleaner.max.compaction.lag.ms: 9223372036854775807
  # Default of the topic setting min.cleanable.dirty.ratio. Accepts: 0 to 1.
  # log.cleaner.min.cleanable.ratio: 0.5
  # Default of the topic setting min.compaction.lag.ms. Accepts: at least 0.
  # log.cleaner.min.compaction.lag.ms: 0
  # Default of the topic setting cleanup.policy. Accepts: any of compact, delete.
  # log.cleanup.policy: delete
  # Free space below which Produce is refused while reads, deletes and offset commits continue. Accepts:
  # at least 0.
  # log.dir.reserve.bytes: 268435456
  # Default of the topic setting flush.messages. Accepts: at least 1.
  # log.flush.interval.messages: 1
  # Default of the topic setting flush.ms. Accepts: at least 0.
  # log.flush.interval.ms: 9223372036854775807
  # Default of the topic setting index.interval.bytes. Accepts: at least 0.
  # log.index.interval.bytes: 4096
  # Default of the topic setting message.timestamp.after.max.ms. Accepts: at least 0.
  # log.message.timestamp.after.max.ms: 3600000
  # Default of the topic setting message.timestamp.before.max.ms. Accepts: at least 0.
  # log.message.timestamp.before.max.ms: 9223372036854775807
  # Default of the topic setting message.timestamp.type. Accepts: one of CreateTime, LogAppendTime.
  # log.message.timestamp.type: CreateTime
  # Default of the topic setting preallocate. Accepts: one of false.
  # log.preallocate: false
  # Default of the topic setting retention.bytes. Accepts: at least -1.
  # log.retention.bytes: -1
  # Time between checks for segments to delete. Accepts: at least 1.
  # log.retention.check.interval.ms: 300000
  # Retention in hours; used unless log.retention.ms or log.retention.minutes is set.
  # log.retention.hours: 168
  # Retention in minutes; used unless log.retention.ms is set.
  # log.retention.minutes:
  # Default of the topic setting retention.ms. Not set: the minutes or hours setting applies. Accepts:
  # at least -1.
  # log.retention.ms:
  # Segment roll time in hours; used unless log.roll.ms is set. Accepts: at least 1.
  # log.roll.hours: 168
  # Default of the topic setting segment.ms. Not set: the minutes or hours setting applies. Accepts: at
  # least 1.
  # log.roll.ms:
  # Default of the topic setting segment.bytes. Accepts: at least 14.
  # log.segment.bytes: 1073741824
  # Default of the topic setting file.delete.delay.ms. Accepts: at least 0.
  # log.segment.delete.delay.ms: 60000
  # Sync one write-ahead log of 128 MiB instead of each partition, while many get small batches.
  # log.wal.enable: true
  # New connections per second, over all listeners; more wait to be accepted. Accepts: at least 1.
  # max.connection.creation.rate: 2147483647
  # Idempotent producers remembered per partition; the one idle for longest is forgotten first. Accepts:
  # at least 1.
  # max.producer.ids.per.partition: 10000
  # Default of the topic setting min.insync.replicas. Accepts: at least 1.
  # min.insync.replicas: 1
  # Partitions of a topic created without a count. Accepts: 1 to 10000.
  # num.partitions: 1
  # The longest metadata string a consumer may store with a committed offset. Accepts: 0 to 32767.
  # offset.metadata.max.bytes: 4096
  # Time between checks for expired offsets. Accepts: at least 1.
  # offsets.retention.check.interval.ms: 600000
  # How long offsets are kept after their group became empty. Accepts: at least 1.
  # offsets.retention.minutes: 10080
  # Partitions of __consumer_offsets; fixed when the data directory is first used. Accepts: 1 to 1000.
  # offsets.topic.num.partitions: 50
  # Time between checks for expired producers. Accepts: at least 1.
  # producer.id.expiration.check.interval.ms: 600000
  # How long the state of an idle idempotent producer is kept. Accepts: at least 1.
  # producer.id.expiration.ms: 86400000
  # In a cluster, a follower that lags this long leaves the ISR, unless too few replicas would remain.
  # Accepts: at least 1000.
  # replica.lag.time.max.ms: 30000
  # The largest request accepted before authentication. Accepts: at least 1024.
  # sasl.server.max.receive.size: 524288
  # The longest transaction.timeout.ms that a producer may ask for. Accepts: at least 1.
  # transaction.max.timeout.ms: 900000
  # Partitions of __transaction_state; fixed when the first transactional producer connects. Accepts: 1
  # to 1000.
  # transaction.state.log.num.partitions: 50
  # How long a transactional id is kept after its last transaction. Accepts: at least 1.
  # transactional.id.expiration.ms: 604800000
  # Memory for the transactional ids that a broker coordinates. An id takes about 500 bytes. Accepts: at
  # least 1.
  # transactional.ids.max.bytes: 1073741824
  # Default of the topic setting unclean.leader.election.enable.
  # unclean.leader.election.enable: false

# The Admin API.
admin:
  # Whether the Admin API is served.
  enabled: true
  # The Admin API's address and port.
  bind: 127.0.0.1:9094
  # Whether /console is served; by default only on a loopback address.
  console: null
  # Single sign-on to the console by redirect.
  # sso: {issuer: ..., client_id: ..., redirect_url: ...}
  # Host names callers may use, besides the host of bind, the advertised hosts of the listeners and, on
  # a loopback address, localhost.
  names: []
  # Overrides server.tls for the Admin API.
  # tls: {cert_path: ..., key_path: ...}
  # Networks whose addresses may connect here; empty allows all.
  allowed_cidrs: []
  # Networks of the HTTP proxies whose forwarded_header is trusted, here and on the ports of
  # schema_registry.bind and rest.bind.
  trusted_proxies: []
  # The header to which the proxies add their client's address. The other one is ignored. One of:
  # x-forwarded-for, forwarded.
  forwarded_header: x-forwarded-for
  # Whether the HTTP ports have no TLS because the proxies terminate it. They then refuse every peer
  # outside trusted_proxies.
  tls_ends_at_proxy: false
  # The Admin API's URL at a proxy or load balancer, such as https://ops.example.com/rivven.
  public_url: null
  # The URL of this particular node, for commands that query every node; {node} stands for its id. By
  # default the first listener's advertised host with the port of bind.
  advertised_url: null

# The schema registry.
schema_registry:
  # An extra listener for the registry, with the Admin API's TLS settings.
  bind: null
  # Host names the registry accepts, besides the host of bind and the Admin API's names.
  names: []

# Records over HTTP.
rest:
  # Whether the routes are served; by default only on a loopback address.
  enabled: null
  # A listener for these routes alone, with the Admin API's TLS settings.
  bind: null
  # Host names this listener accepts, besides the host of bind and the Admin API's names.
  names: []
  # Origins, such as https://shop.example.com, whose pages may call this listener with a Bearer token.
  allowed_origins: []

# Metrics and health.
metrics:
  # Whether metrics are served.
  enabled: true
  # Address for metrics; loopback, as it is unauthenticated.
  bind: 127.0.0.1:9644

# OpenTelemetry traces of requests.
tracing:
  # The OTLP/HTTP collector's URL, usually ending in /v1/traces; https unless on this machine. If unset,
  # nothing is traced.
  endpoint: null
  # The share of requests that are traced.
  sample_ratio: 0.01

# Metrics that clients push (KIP-714).
client_metrics:
  # The OTLP/HTTP collector's URL, usually ending in /v1/metrics; https unless on this machine. If
  # unset, clients push no metrics.
  endpoint: null
  # CAs trusted for the collector; the system's by default.
  ca_path: null
  # The value of the Authorization header, as file:PATH or env:NAME.
  authorization: null

# Logs.
logging:
  # One JSON object per line, or text. One of: json, human.
  format: json
  # The lowest severity logged. One of: debug, info, warning, error.
  level: info

# After SIGTERM, time to finish requests, and as long again to flush and close. Unfinished work is
# abandoned as in a crash; the next start recovers.
shutdown_timeout_secs: 30

# How often the running broker checks whether it would start again.
restart_check_interval_secs: 300
