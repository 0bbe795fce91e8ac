# Every key: docs/reference/configuration.md. RIVVEN_... variables of the container override it.
data_dir: /var/lib/rivven/data
listeners:
  - name: main
    bind: ":9092" # Without a host: IPv4 and IPv6.
    advertised: rivven:9092 # For clients of other namespaces, see k8s/README.md.
    protocol: sasl_ssl
server:
  tls:
    cert_path: /etc/rivven-tls/tls.crt
    key_path: /etc/rivven-tls/tls.key
auth:
  users_file: /etc/rivven-users/users.yaml
authorization:
  super_users: [User:admin]
admin:
  bind: ":9094"
  console: true
metrics:
  enabled: false # the Admin API has /metrics, for whoever may read them
