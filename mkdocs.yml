# The manual as a site: `make docs`. Every page under docs/ has its line in `nav`, here or in mkdocs-contributors.yml.
site_name: Rivven
site_description: A log broker in Python that speaks Apache Kafka's protocol
site_dir: build/manual # Not site/, where docs/operate/kustomize.md keeps secrets: a build empties this folder.
exclude_docs: |
  /DESIGN.md
  /internals/
  /adr/
strict: true
validation: {omitted_files: warn, absolute_links: warn, unrecognized_links: warn, anchors: warn}
hooks: [tools/site_links.py]

theme:
  name: material
  font: false # The theme would fetch its fonts from another host.
  logo: assets/logo.svg
  favicon: assets/logo.svg
  features: [navigation.tabs, navigation.footer, navigation.top, toc.integrate, search.highlight, content.code.copy]
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
      primary: teal
      toggle: {icon: material/weather-night, name: Dark theme}
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      primary: teal
      toggle: {icon: material/weather-sunny, name: Light theme}
extra_css: [assets/manual.css]
extra:
  generator: false
  polyfills: [assets/iframe-worker.js] # Without a file of this name, `offline` loads one from another host.
plugins:
  - search: {separator: '[\s\-,:!=\[\]()"`/;]+|\.(?!\w)'} # A name like retention.ms stays one word.
  - offline
markdown_extensions:
  - toc: {permalink: true}
  - sane_lists # The steps of a runbook keep their numbers after a block of code.
  - pymdownx.highlight
  - pymdownx.superfences

nav:
  - Start:
      - Overview: index.md
      - start/first-clients.md
      - start/tour.md
      - start/containers.md
      - start/production.md
      - start/install.md
      - start/coming-from-kafka.md
      - start/move-from-kafka.md
      - start/glossary.md
  - Use:
      - use/topics.md
      - use/consumer-groups.md
      - use/transactions.md
      - use/work-queue.md
      - use/taskiq.md
      - use/flask.md
      - use/django.md
      - use/share-groups.md
      - use/dead-letters.md
      - use/streams-groups.md
      - use/schemas.md
      - use/transforms.md
      - use/write-transforms.md
      - use/postgres.md
      - use/caches.md
      - use/http.md
      - use/client.md
      - use/query.md
      - use/testing.md
      - use/ecosystem.md
      - use/kafka-connect.md
      - use/python-frameworks.md
  - Operate:
      - operate/operations.md
      - operate/lifecycle.md
      - operate/upgrade.md
      - operate/cluster.md
      - operate/cluster-runbooks.md
      - operate/cluster-certificates.md
      - operate/restarts.md
      - operate/clocks.md
      - operate/kubernetes.md
      - operate/kustomize.md
      - operate/kubernetes-recovery.md
      - operate/apply.md
      - operate/proxies.md
      - operate/processes.md
      - operate/speed.md
      - operate/regions.md
      - operate/bridges.md
      - operate/fail-over.md
      - operate/tiered-storage.md
      - operate/backup.md
      - operate/repair.md
      - operate/throttles.md
      - operate/monitoring.md
      - operate/expiry.md
      - operate/console.md
      - operate/troubleshooting.md
  - Secure:
      - secure/security.md
      - secure/leaks.md
      - secure/tls.md
      - Authentication:
          - secure/authentication.md
          - secure/users.md
          - secure/api-tokens.md
          - secure/client-certificates.md
          - secure/identity-providers.md
          - secure/ldap.md
          - secure/sessions.md
          - secure/authentication-runbooks.md
      - Authorization:
          - secure/authorisation.md
          - secure/policies.md
          - secure/trying-rights.md
      - secure/masking.md
      - secure/pii.md
      - secure/wasm-modules.md
      - secure/audit.md
      - secure/erasure.md
      - secure/quotas.md
      - secure/plugins.md
      - Encryption:
          - secure/encryption.md
          - secure/key-providers.md
          - secure/changing-key-provider.md
          - secure/encrypted-cluster.md
          - secure/encryption-runbooks.md
          - secure/payloads.md
  - Tenants:
      - operate/tenants.md
      - use/namespaces.md
      - secure/tenant-logins.md
      - secure/token-exchange.md
      - secure/tenant-rights.md
      - use/sharing.md
      - operate/tenant-quotas.md
      - reference/tenant-fairness.md
      - secure/tenant-erasure.md
  - Reference:
      - Look-up tables:
          - reference/configuration.md
          - reference/cli.md
          - reference/commands.md
          - reference/admin-api.md
          - reference/metrics.md
          - reference/limits.md
          - reference/alerts.md
          - reference/findings.md
          - reference/apply.md
      - Clients:
          - reference/clients.md
          - reference/interop.md
          - reference/tool-rights.md
          - reference/python-api.md
          - reference/python-client.md
          - reference/schema-formats.md
          - reference/consumer-lag.md
          - reference/work-queue.md
          - reference/dead-letters.md
          - reference/django.md
          - reference/query.md
          - reference/http.md
      - Cluster:
          - reference/cluster.md
          - reference/cluster-status.md
          - reference/cluster-levels.md
          - reference/restart-check.md
          - reference/clocks.md
          - reference/bridges.md
      - Storage and backup:
          - reference/bucket.md
          - reference/bucket-backup.md
          - reference/bucket-restore.md
          - reference/backup-folder.md
          - reference/rehearsal.md
          - reference/restoring-files.md
          - reference/repair.md
          - reference/deleting-topics.md
      - Security:
          - reference/authentication.md
          - reference/users-and-tokens.md
          - reference/ldap.md
          - reference/authorization.md
          - reference/tls.md
          - reference/expiry.md
          - reference/encryption.md
          - reference/audit.md
          - reference/audit-report.md
          - reference/audit-size.md
          - reference/quotas.md
          - reference/tenants.md
          - reference/plugins.md
      - Data:
          - reference/registry.md
          - reference/data-rules.md
          - reference/erasure.md
          - reference/transforms.md
          - reference/postgres.md
      - Deployment:
          - reference/setup.md
          - reference/packages.md
          - reference/helm-chart.md
          - reference/proxies.md
          - reference/processes.md
          - reference/performance.md
          - reference/console.md
