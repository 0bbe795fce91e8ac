data_dir: /var/lib/rivven/data
listeners:
  - name: main
    bind: 0.0.0.0:9092
    advertised: {{ .Release.Name }}:9092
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
  bind: 0.0.0.0:9094
  console: true
metrics:
  enabled: false
