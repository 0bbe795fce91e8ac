# The book for contributors as a site: `make docs`. tools/site_links.py joins it with the manual.
INHERIT: mkdocs.yml
site_name: Rivven for contributors
site_description: How Rivven is built, measured and released
site_dir: build/contributors
exclude_docs: |
  /index.md
  /start/
  /use/
  /operate/
  /secure/
  /reference/
  /console/
extra:
  homepage: internals/index.html

nav:
  - Overview: internals/index.md
  - DESIGN.md
  - internals/promises.md
  - internals/formats.md
  - internals/key-providers.md
  - internals/testing.md
  - internals/benchmarks.md
  - internals/soak.md
  - internals/releases.md
  - Decisions:
      - adr/0001-dependencies.md
      - adr/0002-own-codec.md
      - adr/0003-log-layout.md
      - adr/0004-records-and-codecs.md
      - adr/0005-machines-and-journals.md
      - adr/0006-groups-as-machines.md
      - adr/0007-security-seams.md
      - adr/0008-config-and-cli.md
      - adr/0009-identities-and-sessions.md
      - adr/0010-authorisation-chain.md
      - adr/0011-audit-trail.md
      - adr/0012-admin-api.md
      - adr/0013-quotas.md
      - adr/0014-sealed-segments.md
      - adr/0015-keys.md
      - adr/0016-living-tls.md
      - adr/0017-shredding.md
      - adr/0018-cluster.md
      - adr/0019-transactions.md
      - adr/0020-share-groups.md
      - adr/0021-repeated-requests.md
      - adr/0022-processes.md
      - adr/0024-tenants.md
      - adr/0025-governance.md
      - adr/0026-compiled-tls.md
      - adr/0027-no-operator.md
      - adr/0028-connect.md
      - adr/0029-bridges.md
      - adr/0030-remote-storage.md
      - adr/0031-kept-topics.md
      - adr/0032-agreed-time.md
      - adr/0033-notes-of-workers.md
      - adr/0034-waiting-jobs.md
      - adr/0035-erasure-by-offset.md
      - adr/0036-password-providers.md
      - adr/0037-names-and-leavers.md
      - adr/0038-findings.md
      - adr/0039-compaction.md
      - adr/0040-cursors-after-a-restore.md
      - adr/0041-resume-points.md
