image:
  repository: rivven
  tag: "" # The default is the chart's appVersion.
storage:
  size: 20Gi
  className: ""
resources:
  requests:
    cpu: 500m
    memory: 512Mi
  limits:
    memory: 2Gi
# Keys of docs/configuration.md. They are merged into the chart's rivven.yaml; a list replaces the whole list.
config: {}
