# The development profile, written out: what `rivven server --dev` runs with when no file is given.
#
#     rivven server --dev --config config/development.yaml
#
# The first start makes ./data with a certificate authority, a server certificate and a user called admin, whose password
# is shown once; client files are in ./data/dev.

data_dir: data

listeners:
  # Only this machine can connect. Remove the second one where there is no IPv6.
  - name: dev
    bind: 127.0.0.1:9092
    protocol: sasl_ssl
    # PLAIN, over TLS as always here, so that API tokens can be tried with every client.
    sasl: [SCRAM-SHA-256, SCRAM-SHA-512, PLAIN]
  - name: dev6
    bind: "[::1]:9092"
    protocol: sasl_ssl
    sasl: [SCRAM-SHA-256, SCRAM-SHA-512, PLAIN]

server:
  tls:
    # Made by the first start with --dev, renewed before it expires.
    cert_path: data/dev/server.crt
    key_path: data/dev/server.key

authorization:
  super_users: [User:admin]

broker:
  # A group is complete at once: nobody waits for more members on a developer's machine.
  group.initial.rebalance.delay.ms: 0
  # One partition of __consumer_offsets starts faster than fifty.
  offsets.topic.num.partitions: 1
  transaction.state.log.num.partitions: 1

admin:
  # The HTTPS API that `rivven auth token`, `rivven role` and others use.
  bind: 127.0.0.1:9094

logging:
  format: human
