{{- $r := .r }}
data_dir: /var/lib/rivven/data
listeners:
  - name: main
    bind: "{{ $r.bindHost }}:9092"
    advertised: {{ printf "%s:9092" $r.advertised | quote }}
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
  bind: "{{ $r.bindHost }}:9094"
  console: true
metrics:
  enabled: false
{{- if $r.keys }}
storage:
  encryption:
    key_directory: /var/lib/rivven-keys/keys
{{- end }}
{{- if $r.cluster }}
cluster:
  listener:
    bind: "{{ $r.bindHost }}:9393"
    advertised: $(POD_NAME).{{ $r.nodes }}:9393
  secret: file:/etc/rivven-cluster/secret
  lost_disk: replace
{{- end }}
