# Rivven: every key with its default. `rivven server --config FILE` refuses unknown keys; `rivven
# config check FILE` says what is wrong. A variable overrides a key: RIVVEN_LISTENERS__0__BIND is
# listeners[0].bind, RIVVEN_BROKER__NUM_PARTITIONS is broker.num.partitions. Paths are relative to the
# directory the broker is started in.

# Allows listeners without authentication, and passwords or metrics on open networks.
insecure: false

# Where everything is stored.
data_dir: data

# Identity.
node:
  # The node id clients see; fixed at first start.
  id: 1
  # The rack or zone of this node. Replicas of a partition go to different racks.
  rack: null

# Addresses clients connect to.
listeners:
    # The listener's name in logs, metrics and answers; unique.
  - name: main
    # Address and port to listen on; port 0 lets the system choose.
    bind: 127.0.0.1:9092
    # Address told to clients; needed when bind covers all addresses. If it begins with `{namespace}.`,
    # the server name of TLS (SNI) selects a tenant's namespace.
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

# Makes this node part of a cluster. Without it, or with only the keys about regions, the node runs
# alone.
# cluster:
#   # The region of all nodes, as in eu-central-1. The cluster remembers it.
#   # region: eu-central-1
#   # The region that this node had until now, in order to correct it.
#   # former_region: eu-centrl-1
#   # Limits where buckets and bridges may lie. Without it, only tenants do.
#   data_residency:
#     # Whether a bucket, or the other end of a bridge, may lie in another region.
#     allow_cross_region: false
#     # The regions that allow_cross_region opens, with the cluster's own. Empty means all.
#     allowed_regions: []
#   # Where the other nodes connect.
#   listener:
#     # Address and port to listen on for other nodes.
#     bind: 127.0.0.1:9393
#     # Address told to other nodes; needed when bind covers all addresses.
#     # advertised: broker-2.example.com:9393
#   # Nodes talk over TCP, always with TLS 1.3.
#   transport: tcp
#   # Reference to the secret that all nodes share: file:PATH or env:NAME. This key and its file are
#   # followed while the node runs.
#   secret: env:RIVVEN_CLUSTER_SECRET
#   # A second secret that other nodes may use during a rotation. It is followed in the same way.
#   # accepted_secret: file:/etc/rivven/next-cluster-secret
#   # A certificate for node-ID.peers.rivven.internal from your own authority, instead of the one made
#   # from the secret.
#   # tls: {cert_path: ..., key_path: ..., ca_path: ...}
#   # Cluster listeners of existing nodes, for a node that is not a member yet.
#   # join: [broker-1.example.com:9393]
#   # The first node in join, if its disk is empty, founds the cluster once all the others there have
#   # answered that they are empty too. Otherwise it joins them.
#   found: false
#   # Whether a member that returns with an empty disk is refused until `rivven cluster replace`, or asks
#   # for that itself. One of: refuse, replace.
#   lost_disk: refuse
#   # Whether a new node with the secret joins at once or waits for approval. One of: open, approve.
#   enrolment: open
#   # Whether a node that cannot reach the voters keeps serving clients, the Admin API and the console.
#   # One of: serve, stop.
#   isolated: serve
#   # How many nodes vote on the metadata: 3 or 5.
#   voters: 3
#   # A node that is silent for this long loses its leaderships.
#   session_timeout_secs: 5
#   # With auto, the controller makes the replicas of a lost node anew, fills new nodes and relieves full
#   # disks. The controller's settings apply, so give all nodes the same. One of: off, auto.
#   balance: off
#   # A node that is down for this long counts as lost.
#   balance_down_secs: 900
#   # A disk that is used beyond this is relieved. Moves, also those of `cluster rebalance`, leave their
#   # target 5 points below it.
#   balance_full_percent: 90
#   # Automatic moves that run at a time.
#   balance_moves: 4
#   # The least time between two rounds of automatic moves.
#   balance_pause_secs: 10
#   # What each node sends, and gets, for automatic moves. 0 is no limit.
#   balance_bytes_per_sec: 52428800

# Uses more than one core.
processes:
  # How many processes serve; one by default. A lower number than before moves the partitions of the
  # others.
  count: null
  # Each further process binds and advertises all ports this much higher. Needed for more than one
  # process; 10 with --dev.
  port_step: null
  # Without a section cluster: the port on 127.0.0.1 where the first process listens for the others. It
  # is 9393, or with --dev the port after that for clients.
  peer_port: null
  # With key_source kms, vault or pkcs11: a key of its own for each further process.
  keys: []

# Shared by the listeners.
server:
  # Certificate of every TLS listener without its own.
  tls:
    # The certificate followed by its intermediates, PEM.
    cert_path: /etc/rivven/tls/server.crt
    # The private key of the certificate, PEM.
    key_path: /etc/rivven/tls/server.key
    # Reference to the password of an encrypted key: file:PATH or env:NAME.
    # key_password: file:/etc/rivven/tls/key-password
    # Further certificates with other kinds of keys: RSA beside ECDSA; clients choose.
    certificates: []
    # Other certificates by the host name a client asks for; *.example.com covers one label.
    sni: {}
    # The authorities that may issue client certificates, PEM.
    ca_path: null
    # Whether clients show a certificate of one of these authorities. One of: none, optional, required.
    client_auth: none
    # Revocation lists of these authorities, PEM; an authority without a list is not checked.
    crl_path: null
    # What a list past its next update means for certificates of its authority. One of: reject, allow.
    crl_expired: reject
    # The oldest TLS version accepted; 1.3 is always preferred. One of: 1.2, 1.3.
    min_version: "1.2"
    # The suites offered for TLS 1.2, all forward-secret AEAD ones by default.
    ciphers: []
    # False is the same as no section. A listener uses TLS by its protocol.
    enabled: true
  # What runs TLS for listeners and between nodes. Both auto and rustls take ssl where rustls cannot
  # serve; rustls then warns. One of: auto, rustls, ssl.
  tls_engine: auto

# Authentication.
auth:
  # SASL mechanisms of listeners that name none themselves; one name or a list.
  mechanism: [SCRAM-SHA-256, SCRAM-SHA-512]
  # YAML file of users (password_hash or password_file, roles, groups, enabled); taken over when it
  # changes.
  # users_file: /etc/rivven/users.yaml
  # SCRAM-SHA-256 and SCRAM-SHA-512.
  scram:
    # Hash rounds for passwords people choose, when this server makes the verifier. Clients pay for them
    # at every connection: 600,000 take about 0.6 s. Passwords it generates get 8,192.
    iterations: 600000
    # The fewest hash rounds AlterUserScramCredentials (API 51) may store.
    min_iterations: 4096
    # What unknown users are asked to prove, chosen by a keyed hash of the name: the pairs that rivven,
    # Kafka's tools and librdkafka make. Add yours if you make verifiers in another way.
    decoy_shapes: [{iterations: 8192, salt_bytes: 32}, {iterations: 600000, salt_bytes: 32}, {iterations: 4096, salt_bytes: 26}, {iterations: 8192, salt_bytes: 26}, {iterations: 4096, salt_bytes: 64}]
  # Tokens of identity providers.
  oidc:
    # Identity providers.
    issuers: []
    # A YAML file with more issuers under the key issuers, followed while the broker runs: taking an
    # issuer out ends its connections.
    issuers_file: null
  # The principal that a client certificate names.
  mtls_mapping:
    # Which name; rules are Kafka's ssl.principal.mapping.rules over the whole subject. One of:
    # distinguished_name, common_name, san_dns, san_uri, rules.
    type: distinguished_name
    # RULE:pattern/replacement/ and maybe L or U, or DEFAULT; the first that matches wins.
    rules: []
    # Put before every name; required with more than one external source of names.
    prefix: ""
  # Client certificates.
  mtls:
    # Refused certificates: sha256:FINGERPRINT, or serial:NUMBER, also with issuer:NAME.
    denied: []
    # More of them, one a line; taken over when it changes, live connections included.
    denied_file: null

# Authorisation.
authorization:
  # Engines asked; a denial of any of them wins.
  authorizers: [acl, rbac]
  # Principals that may do everything, written User:name.
  # super_users: [User:admin]
  # Roles, for the authorizer `rbac`.
  rbac:
    # A roles file (rbac.yaml): roles, and the users and groups that have them. Read again when it
    # changes; a file that cannot be used leaves the roles from before.
    file: null
  # Whether a resource without any ACL is open to every authenticated user.
  allow_everyone_if_no_acl_found: false
  # Policies of the authorizer `cedar`.
  cedar:
    # Directory with *.cedar files; taken over when it changes.
    policy_dir: null
    # Cedar schema policies must validate against, instead of the shipped one (`rivven policy schema`).
    schema_path: null
  # A candidate tried beside what is in force, without effect.
  shadow:
    # Its engines; those in force if not given.
    authorizers: null
    # Its super users; those in force if not given.
    super_users: null
    # Its answer for resources without an ACL; the one in force if not given.
    allow_everyone_if_no_acl_found: null
    # Its ACLs; those in force if not given.
    acl:
      # ACLs as `rivven acl list -o json` prints them; taken over when it changes.
      file: null
    # Its roles file; the one in force if not given.
    rbac:
      # A roles file (rbac.yaml): roles, and the users and groups that have them. Read again when it
      # changes; a file that cannot be used leaves the roles from before.
      file: null
    # Its policies; those in force if not given.
    cedar:
      # Directory with *.cedar files; taken over when it changes.
      policy_dir: null
      # Cedar schema policies must validate against, instead of the shipped one (`rivven policy schema`).
      schema_path: null

# What holds for every tenant.
tenants:
  # Directory with *.cedar files whose `forbid` policies hold in every tenant; taken over when it
  # changes.
  policy_dir: null
  # Networks beside the public ones from which keys of tenants' identity providers are fetched. Every
  # tenant can make the broker send requests there.
  issuer_networks: []
  # Bounds of the numbers that tenants set on their topics, by the setting's name, such as
  # `segment.bytes: {min: 1048576}`. The broker's defaults and existing topics are not judged.
  topic_limits: {}

# Rules on data.
data_governance:
  # Refuse a change of the rules that lifts a mask without naming it.
  protect_masks: false
  # Detection of personal data.
  pii_detection:
    # Look into every record that a client writes at this node.
    enabled: false
    # One for each severity that a pattern has.
    actions: []
    # Without any: credit_card, iban and ssn as high; email, ip_address and phone as medium.
    patterns: []

# The audit trail.
audit:
  # Whether anything is recorded.
  enabled: true
  # The audit log; audit/audit.log in the data directory by default.
  log_path: null
  # One JSON object a line.
  format: json
  # Types of events that are recorded; starts, stops and the trail itself always are.
  events: [authentication, authorization, session, lifecycle, data_rule, residency, topic_create, topic_delete, topic_alter, records_delete, config_change, acl_change, user_change, token_change, role_change, policy_change, key_change, session_change, group_change, quota_change, cluster_change, schema_change, transform_change, bridge_change]
  # Allowed decisions: the first use and counts per minute, or each one. One of: counts, each.
  allowed: counts
  # When required outputs fall behind: hold requests back, or drop events of clients' requests and
  # record how many. One of: block, count.
  overflow: count
  # Events that may wait for an output.
  queue_events: 10000
  # Time until what clients do is on stable storage; changes always wait for it.
  fsync_interval_ms: 1000
  # When a file is full.
  rotation:
    # Bytes of one file.
    max_bytes: 104857600
    # Age of a file's first line.
    max_age_hours: 24
  # When a full file is removed.
  retention:
    # Full files kept; null: all.
    max_files: null
    # Age of a file's last line; null: no limit.
    max_age_days: 365
  # Where lines go; the file alone when empty.
  output: []

# What is on the disk.
storage:
  # Encryption at rest and the keys for it.
  encryption:
    # Whether what is written from now on is encrypted; topics can differ.
    enabled: false
    # How new segments are sealed. One of: aes-256-gcm, chacha20-poly1305.
    algorithm: aes-256-gcm
    # Who keeps the KEKs: file, kms, vault, pkcs11, or the name of an installed provider.
    key_source: file
    # Age at which a new KEK is made; 0 for never.
    key_rotation_days: 0
    # The key store; the data directory's name with -keys by default. Never inside the data directory,
    # never in the same backup.
    key_directory: null
    # How long a start waits for a provider that is out of reach.
    provider_timeout_secs: 60
    # Keys of closed segments kept in memory.
    data_keys_max: 4096
    # How long an unused one of them is kept.
    data_key_lifetime_secs: 3600
    # Newest batches kept decrypted in memory.
    hot_tail_bytes: 67108864
    # Speed of re-encryption in the background.
    reencrypt_bytes_per_second: 50000000
    # For key_source: file.
    file:
      # The keyring; keyring in key_directory by default. Mode 0600.
      path: null
      # Passphrase the keyring is sealed with (Argon2id), as file:PATH or env:NAME.
      passphrase: null
    # For key_source: kms.
    kms:
      # The service. One of: aws, gcp.
      provider: aws
      # For aws: key id, ARN or alias/NAME. For gcp: the key's resource name, projects/...
      key_id: null
      # For gcp: a service account's JSON key, as file:PATH or env:NAME; Application Default Credentials by
      # default.
      credentials: null
      # For aws: the region; the environment's by default.
      region: null
      # Another address of the service: a VPC endpoint, a FIPS one.
      endpoint_url: null
      # For aws: a role to assume before every use.
      role_arn: null
      # The external id that the role asks for, as file:PATH or env:NAME.
      external_id: null
      # For aws: credentials of a user; by default the SDK's own chain.
      access_key_id: null
      # With access_key_id.
      secret_access_key: null
      # Until a call is given up.
      timeout_secs: 5
      # For aws: how long the service waits before it destroys a key.
      deletion_days: 7
      # The authorities trusted for the service; by default those of the AWS SDK or the system.
      ca_path: null
    # For key_source: vault.
    vault:
      # The server, as https://vault.example.com:8200.
      address: null
      # Where the transit engine is mounted.
      mount: transit
      # The name of the key in it.
      key: rivven
      # The namespace, where the server has them.
      namespace: null
      # The authorities trusted for the server; the system's by default.
      ca_path: null
      # Until a call is given up.
      timeout_secs: 5
      # How to log in.
      auth:
        # The way. One of: token, approle, kubernetes.
        method: token
        # For token, as file:PATH or env:NAME.
        token: null
        # For approle, the role's id.
        role_id: null
        # For approle, as file:PATH or env:NAME.
        secret_id: null
        # For kubernetes, the role's name.
        role: null
        # For kubernetes, the service account's token; by default the file every pod has of it.
        jwt_path: null
        # For approle and kubernetes, where it is mounted; its own name by default.
        mount: null
    # For key_source: pkcs11.
    pkcs11:
      # The vendor's shared library.
      module: null
      # The label of the token.
      token: null
      # The user's PIN, as file:PATH or env:NAME.
      pin: null
      # The label of the AES key in it.
      key: rivven
      # Until a call is given up.
      timeout_secs: 5
    # Settings of an installed key provider.
    options: {}
  # The bucket for tiered storage and backups.
  # remote: {bucket: ...}
  # Speed at which all logs are read again in the background and compared with their checksums; 0 for
  # never.
  check_bytes_per_second: 4194304
  # From the beginning of one such pass to the next; a week by default.
  check_interval_secs: 604800

# Bounds.
limits:
  # Connections in total; fewer where the limit of open files (ulimit -n) leaves too little for the log.
  max_connections: 10000
  # Connections from one address.
  max_connections_per_ip: 1000
  # Time a client has from connecting to being authenticated.
  connection_timeout_secs: 30
  # Time a TLS handshake may take.
  handshake_timeout_secs: 10
  # A connection silent for this long is closed.
  idle_timeout_secs: 600
  # Default of the topic setting max.message.bytes: the largest record batch.
  max_message_size: 1048588
  # The largest request, with all batches in it.
  max_batch_size: 104857600
  # Bytes of a record's key at most; opens every batch.
  max_key_size: null
  # Requests a second from one address; above it they wait.
  rate_limit_per_ip: null
  # Memory for requests in flight; connections wait when it is used up.
  request_memory_bytes: 268435456
  # Memory for answers in flight; fetches get smaller answers when it is used up.
  response_memory_bytes: 268435456
  # Memory for the keys of caches that are in use, at 160 bytes a key.
  cache_memory_bytes: 268435456
  # Requests of one connection worked on at the same time.
  requests_in_flight_per_connection: 64

# Rates of requests.
rate_limiting:
  # Whether the rates below hold.
  enabled: true
  # All clients together.
  # global: {requests_per_second: 100000, burst: 10000}
  # Each principal.
  # per_client: {requests_per_second: 10000, burst: 1000}
  # Produce and Fetch of each topic.
  # per_topic: {requests_per_second: 50000, burst: 5000}

# Shapes of data.
validation:
  # Names of new topics.
  topic_name:
    # An expression for the whole name.
    pattern: null
    # Characters at most.
    max_length: null
  # Keys of records.
  key:
    # Bytes at most.
    max_size: null
    # Whether every record must have a key.
    required: false
  # Headers of records.
  headers:
    # Headers of a record at most.
    max_count: null
    # Bytes of a name at most.
    max_key_size: null
    # Bytes of a value at most.
    max_value_size: null

# What concerns all listeners.
security:
  # Networks whose addresses may connect.
  ip_allowlist:
    # Whether the list holds.
    enabled: false
    # Networks, or addresses.
    cidrs: []

# Broker settings by their Kafka names.
broker:
  # Whether asking for an unknown topic creates it when the client allows and may create it.
  # auto.create.topics.enable: true
  # Default of the topic setting compression.type. Accepts: one of uncompressed, zstd, lz4, snappy,
  # gzip, producer.
  # compression.type: producer
  # How long the answer to a failed authentication is held back before the connection is closed.
  # Accepts: 0 to 10000.
  # connection.failed.authentication.delay.ms: 100
  # The longest SASL session before a client must authenticate again (KIP-368), or up to a tenth less;
  # 0: no limit. Accepts: at least 0.
  # connections.max.reauth.ms: 0
  # Replicas of a topic created without a factor; give all nodes the same. Not set: 3 in a cluster of
  # three or more nodes, else 1. Accepts: 1 to 100.
  # default.replication.factor:
  # How long a token made or renewed by Kafka's APIs 38 and 39 is valid before it must be renewed.
  # Accepts: 1 to 316224000000.
  # delegation.token.expiry.time.ms: 86400000
  # The longest life of a token made by Kafka's API 38, renewals included. Accepts: 1 to 316224000000.
  # delegation.token.max.lifetime.ms: 604800000
  # Whether topics can be deleted.
  # delete.topic.enable: true
  # How long a deleted topic can be restored; 0 deletes it at once. Accepts: 0 to 31536000000.
  # delete.topic.grace.ms: 0
  # The largest answer to one Fetch. Accepts: at least 1024.
  # fetch.max.bytes: 57671680
  # The assignors that members of the new protocol may ask for. The first is the default. Accepts: any
  # of uniform, range.
  # group.consumer.assignors: uniform,range
  # The time between the heartbeats of a member of the new protocol. Accepts: at least 1.
  # group.consumer.heartbeat.interval.ms: 5000
  # The greatest consumer.heartbeat.interval.ms of a group. Accepts: at least 1.
  # group.consumer.max.heartbeat.interval.ms: 15000
  # The greatest consumer.session.timeout.ms of a group. Accepts: at least 1.
  # group.consumer.max.session.timeout.ms: 60000
  # Members one group of the new protocol may have; Kafka has no bound here. Accepts: at least 1.
  # group.consumer.max.size: 10000
  # Whether a group with members may change to the new protocol (upgrade) and back (downgrade). Accepts:
  # one of bidirectional, upgrade, downgrade, disabled.
  # group.consumer.migration.policy: bidirectional
  # The least consumer.heartbeat.interval.ms of a group. Accepts: at least 1.
  # group.consumer.min.heartbeat.interval.ms: 5000
  # The least consumer.session.timeout.ms of a group. Accepts: at least 1.
  # group.consumer.min.session.timeout.ms: 45000
  # A member of the new protocol is removed after this time without a heartbeat. Accepts: at least 1.
  # group.consumer.session.timeout.ms: 45000
  # How long an empty group waits for more members before its first rebalance; 0 in the development
  # profile. Accepts: at least 0.
  # group.initial.rebalance.delay.ms: 3000
  # The longest session timeout a group member may ask for. Accepts: at least 1.
  # group.max.session.timeout.ms: 1800000
  # Members one group may have; Kafka has no bound here, this broker bounds every list it keeps.
  # Accepts: at least 1.
  # group.max.size: 10000
  # Memory for the members of all groups that a broker coordinates, with subscriptions and assignments.
  # Accepts: at least 1.
  # group.members.max.bytes: 201326592
  # The shortest session timeout a group member may ask for. Accepts: at least 0.
  # group.min.session.timeout.ms: 6000
  # Memory for the groups that a broker coordinates and their offsets. An offset takes about 300 bytes.
  # Accepts: at least 1.
  # group.offsets.max.bytes: 268435456
  # How often a share group delivers a record before it gives the record up. Accepts: 2 to 10.
  # group.share.delivery.count.limit: 5
  # The time between the heartbeats of a member of a share group. Accepts: at least 1.
  # group.share.heartbeat.interval.ms: 5000
  # The greatest share.heartbeat.interval.ms of a group. Accepts: at least 1.
  # group.share.max.heartbeat.interval.ms: 15000
  # The greatest share.record.lock.duration.ms of a group. Accepts: at least 1.
  # group.share.max.record.lock.duration.ms: 60000
  # The greatest share.session.timeout.ms of a group. Accepts: at least 1.
  # group.share.max.session.timeout.ms: 60000
  # Share sessions on one broker. Accepts: at least 1.
  # group.share.max.share.sessions: 2000
  # Members one share group may have. Accepts: 1 to 1000.
  # group.share.max.size: 200
  # The least share.heartbeat.interval.ms of a group. Accepts: at least 1.
  # group.share.min.heartbeat.interval.ms: 5000
  # The least share.record.lock.duration.ms of a group. Accepts: at least 1.
  # group.share.min.record.lock.duration.ms: 15000
  # The least share.session.timeout.ms of a group. Accepts: at least 1.
  # group.share.min.session.timeout.ms: 45000
  # Records of a partition that a share group may have delivered but not finished. Accepts: 100 to
  # 10000.
  # group.share.partition.max.record.locks: 2000
  # How long a member of a share group holds a record before others may get it. Accepts: at least 1.
  # group.share.record.lock.duration.ms: 30000
  # A member of a share group is removed after this time without a heartbeat. Accepts: at least 1.
  # group.share.session.timeout.ms: 45000
  # The time between the heartbeats of a member of a streams group. Accepts: at least 1.
  # group.streams.heartbeat.interval.ms: 5000
  # How long an empty streams group waits for more members before it hands out tasks. Accepts: at least
  # 0.
  # group.streams.initial.rebalance.delay.ms: 3000
  # The greatest streams.heartbeat.interval.ms of a group. Accepts: at least 1.
  # group.streams.max.heartbeat.interval.ms: 15000
  # The greatest streams.session.timeout.ms of a group. Accepts: at least 1.
  # group.streams.max.session.timeout.ms: 60000
  # Members one streams group may have; Kafka has no bound here. Accepts: 1 to 2000.
  # group.streams.max.size: 1000
  # The greatest streams.num.standby.replicas of a group. Accepts: 0 to 10.
  # group.streams.max.standby.replicas: 2
  # The least streams.heartbeat.interval.ms of a group. Accepts: at least 1.
  # group.streams.min.heartbeat.interval.ms: 5000
  # The least streams.session.timeout.ms of a group. Accepts: at least 1.
  # group.streams.min.session.timeout.ms: 45000
  # How many other processes keep a copy of the state of a task. Accepts: at least 0.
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
  # Free space below which Produce is refused while reads, deletes and group commits go on. Accepts: at
  # least 0.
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
  # Time between two searches for segments to delete. Accepts: at least 1.
  # log.retention.check.interval.ms: 300000
  # log.retention.ms in hours; counts when no finer unit is set.
  # log.retention.hours: 168
  # log.retention.ms in minutes; counts when that is not set.
  # log.retention.minutes:
  # Default of the topic setting retention.ms. Not set: the next coarser unit counts. Accepts: at least
  # -1.
  # log.retention.ms:
  # log.roll.ms in hours; counts when that is not set. Accepts: at least 1.
  # log.roll.hours: 168
  # Default of the topic setting segment.ms. Not set: the next coarser unit counts. Accepts: at least 1.
  # log.roll.ms:
  # Default of the topic setting segment.bytes. Accepts: at least 14.
  # log.segment.bytes: 1073741824
  # Default of the topic setting file.delete.delay.ms. Accepts: at least 0.
  # log.segment.delete.delay.ms: 60000
  # New connections a second, over all listeners; above it they wait to be accepted. Accepts: at least
  # 1.
  # max.connection.creation.rate: 2147483647
  # Idempotent producers remembered per partition; the one idle for longest is forgotten first. Accepts:
  # at least 1.
  # max.producer.ids.per.partition: 10000
  # Default of the topic setting min.insync.replicas. Accepts: at least 1.
  # min.insync.replicas: 1
  # Partitions of a topic created without a count. Accepts: 1 to 10000.
  # num.partitions: 1
  # The longest text a consumer may store with a committed offset. Accepts: 0 to 32767.
  # offset.metadata.max.bytes: 4096
  # Time between two searches for expired offsets. Accepts: at least 1.
  # offsets.retention.check.interval.ms: 600000
  # How long offsets are kept after their group became empty. Accepts: at least 1.
  # offsets.retention.minutes: 10080
  # Partitions of __consumer_offsets; fixed when the data directory is first used. Accepts: 1 to 1000.
  # offsets.topic.num.partitions: 50
  # Time between two searches for expired producers. Accepts: at least 1.
  # producer.id.expiration.check.interval.ms: 600000
  # How long the state of an idle idempotent producer is kept. Accepts: at least 1.
  # producer.id.expiration.ms: 86400000
  # In a cluster, a follower that is behind for this long leaves the ISR, if enough others stay.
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
  # Whether the listener exists.
  enabled: true
  # Its address.
  bind: 127.0.0.1:9094
  # Whether it serves the console at /console; by default only on a loopback address.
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

# The schema registry.
schema_registry:
  # The address of that port. It has the TLS settings of the Admin API.
  bind: null
  # Host names callers may use there, besides the host of bind and those of the Admin API.
  names: []

# Metrics and health.
metrics:
  # Whether the listener exists.
  enabled: true
  # Its address; loopback, as nobody authenticates there.
  bind: 127.0.0.1:9644

# OpenTelemetry traces of requests.
tracing:
  # The URL that takes OTLP over HTTP, usually ending in /v1/traces. It must be https unless it is on
  # this machine. Without it, nothing is traced.
  endpoint: null
  # The share of requests that are traced.
  sample_ratio: 0.01

# Metrics that clients push (KIP-714).
client_metrics:
  # The URL that takes OTLP over HTTP, usually ending in /v1/metrics. It must be https unless it is on
  # this machine. Without it, clients push nothing.
  endpoint: null
  # Who signs the collector's certificate; otherwise the system's authorities.
  ca_path: null
  # The value of the Authorization header, as file:PATH or env:NAME.
  authorization: null

# Logs.
logging:
  # One JSON object a line, or text. One of: json, human.
  format: json
  # The least severity. One of: debug, info, warning, error.
  level: info

# After SIGTERM, time to finish requests, and as long again to flush and close. What takes longer is
# given up as in a crash: the next start recovers.
shutdown_timeout_secs: 30
