# Node 1 on broker.example.com, written by `rivven setup`. A change to this file needs a restart.
# `rivven config check FILE` checks it, and `rivven config defaults` prints every key with its meaning.

# The systemd unit uses this directory too.
data_dir: /var/lib/rivven/data

node:
  id: 1

listeners:
  - name: clients
    bind: 0.0.0.0:9093
    # Clients are told to connect to this address. They must reach it, and the certificate must name its host.
    advertised: "broker.example.com:9093"
    protocol: sasl_ssl
    sasl: [SCRAM-SHA-512, SCRAM-SHA-256]

server:
  tls:
    cert_path: /etc/rivven/tls/server.crt
    key_path: /etc/rivven/tls/server.key
    # key_password: file:/etc/rivven/tls/key-password
    min_version: "1.3"

# These users exist from the first start, without `rivven server init` (docs/secure/users.md).
auth:
  users_file: /etc/rivven/users.yaml

authorization:
  # Every other user needs a role or an ACL: rivven acl create --principal user:NAME --resource topic:NAME --action produce --allow
  super_users: [User:admin]

# This section turns on encryption at rest (docs/secure/encryption.md). Keep the key store on another volume, and in
# another backup, than the data. Without the key store, nobody can read the data.
storage:
  encryption:
    enabled: true
    # Or kms, vault or pkcs11: see docs/secure/encryption.md.
    key_source: file
    key_directory: /var/lib/rivven-keys
    # Rotates the key-encryption key automatically. With key_source file, back up the key store after each rotation.
    # key_rotation_days: 90

data_governance:
  # A change of the rules that lifts a mask is refused unless it names the mask: rivven rules apply --lift NAME
  protect_masks: true

limits:
  max_connections: 10000
  max_connections_per_ip: 1000
  request_memory_bytes: 268435456
  response_memory_bytes: 268435456

broker:
  # A mistyped topic name is an error, and creates no topic.
  auto.create.topics.enable: false
  # For a day, `rivven topic restore NAME` undoes a deletion.
  delete.topic.grace.ms: 86400000
  num.partitions: 3
  log.retention.hours: 168
  # With 1, a record is on stable storage before it is acknowledged. A larger number is faster, and can lose
  # acknowledged records when the power fails.
  log.flush.interval.messages: 1

metrics:
  bind: 127.0.0.1:9644

# The Admin API manages tokens, roles, keys and audit, over HTTPS with the certificate above (docs/reference/admin-api.md).
admin:
  bind: 0.0.0.0:9094
  # Serves the web console at /console. It shows records to the users who may read them.
  console: true

# The audit trail is on by default, in data_dir/audit: `audit.output` sends it elsewhere too (docs/secure/audit.md).

logging:
  format: json
  level: info

shutdown_timeout_secs: 30
