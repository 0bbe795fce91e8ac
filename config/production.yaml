# A production node: TLS and passwords for everybody, durable acknowledgements, nothing created by accident.
#
#     rivven server init --config production.yaml --admin admin     (once: stores the first user, shows its password)
#     rivven server --config production.yaml
#
# `rivven config defaults` prints every key with its meaning; docs/reference/configuration.md is the same as a page.

# The systemd unit uses this directory too.
data_dir: /var/lib/rivven/data

node:
  id: 1

listeners:
  - name: clients
    bind: 0.0.0.0:9093
    # What clients connect to after the first contact: must be reachable for them, and named in the certificate.
    advertised: broker.example.com:9093
    protocol: sasl_ssl
    sasl: [SCRAM-SHA-512, SCRAM-SHA-256]

server:
  tls:
    cert_path: /etc/rivven/tls/server.crt
    key_path: /etc/rivven/tls/server.key
    # key_password: file:/etc/rivven/tls/key-password
    min_version: "1.3"

authorization:
  # Everybody else needs rules: rivven acl create --principal user:NAME --resource topic:NAME --action produce --allow
  super_users: [User:admin]

# Encryption at rest is off until these lines are no comment any more (docs/secure/encryption.md). The key store belongs on another
# volume, and in another backup, than the data. Without it nobody can read them, you included.
# storage:
#   encryption:
#     enabled: true
#     # Or kms, vault or pkcs11: see docs/secure/encryption.md.
#     key_source: file
#     key_directory: /var/lib/rivven-keys
#     # A new key-encryption key every three months.
#     key_rotation_days: 90

data_governance:
  # A change of the rules that lifts a mask is refused unless it names the mask: rivven rules apply --lift NAME
  protect_masks: true

limits:
  max_connections: 10000
  max_connections_per_ip: 1000
  request_memory_bytes: 268435456
  response_memory_bytes: 268435456

broker:
  # Topics are created on purpose, not by a typing mistake of a producer.
  auto.create.topics.enable: false
  # For a day, `rivven topic restore NAME` undoes a deletion.
  delete.topic.grace.ms: 86400000
  num.partitions: 3
  log.retention.hours: 168
  # 1 means: acknowledged is on stable storage. A larger number is faster and can lose acknowledged records when the
  # power fails.
  log.flush.interval.messages: 1

metrics:
  bind: 127.0.0.1:9644

# Tokens, roles, sessions, policies, audit: what Kafka has no API for (docs/reference/admin-api.md). Over HTTPS with the certificate above.
admin:
  bind: 0.0.0.0:9094

# The audit trail is on by default, in data_dir/audit: `audit.output` sends it elsewhere too (docs/secure/audit.md).

logging:
  format: json
  level: info

shutdown_timeout_secs: 30
