# Generated from k8s/monitoring/alerts.yaml by tools/write_docs.py.
# docs/reference/alerts.md is made from these rules and their comments.
# docs/operate/monitoring.md says how to use this file without the Prometheus Operator.
# A comment "Findings:" names the findings that have the same cause as its alert.
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: rivven
spec:
  groups:
    - name: rivven
      rules:
        - alert: RivvenDown
          # Findings: NODE_DOWN
          expr: up{job="rivven"} == 0 or absent(up{job="rivven"})
          for: 2m
          labels: {severity: critical}
          annotations:
            summary: A broker cannot be scraped.
          # What to do: Read its log and [exit code](docs/reference/cli.md#exit-codes). If it runs, Prometheus's Targets page
          # has the reason.
        - alert: RivvenHealthError
          # One cause pages once. A code is left out if its own alert always covers it, and otherwise only while
          # that alert's condition holds: a node may be down without being a target, or have a larger reserve.
          expr: >-
            rivven_findings{severity="error",
            code!~"NO_QUORUM|DELETION_HELD|UNDER_MIN_ISR|REPLICAS_OFFLINE|DISK_NEARLY_FULL|RESTART_WOULD_FAIL",
            code!~"KEY_AWAITS_DELETION|KEYS_UNAVAILABLE|AUDIT_OUTPUT_FAILING|WORKER_CANNOT_START",
            code!~"BRIDGE_STOPPED|BRIDGE_SOURCE_DOWN|SOURCE_DOWN|REMOTE_FAULT|BACKUP_OVERDUE"} > 0
            unless (rivven_findings{code="NODE_DOWN"} and ignoring (code, severity, instance, pod, node_id)
            (up{job="rivven"} == 0 or rivven_cluster_leased == 0))
            unless (rivven_findings{code="PARTITIONS_OFFLINE"} and ignoring (code, severity, instance, pod, node_id)
            (rivven_cluster_partitions_without_leader > 0 or rivven_partitions_offline > 0))
            unless (rivven_findings{code="DISK_FULL"} and ignoring (code, severity, instance, pod, node_id)
            rivven_disk_free_bytes < 512 * 1024 * 1024)
            unless (rivven_findings{code="BACKUP_DAMAGED"} and ignoring (code, severity, instance, pod, node_id, reason)
            rivven_remote_faults{reason="backup_damaged"} > 0)
          for: 5m
          labels: {severity: critical}
          annotations:
            summary: A health check has found an error.
          # What to do: `rivven doctor` shows it with its remedy. The label `code` names the
          # [finding](docs/reference/findings.md).
        - alert: RivvenHealthWarning
          expr: >-
            rivven_findings{severity="warning",
            code!~"UNDER_REPLICATED|AUDIT_FILLS_DISK|AUDIT_SHARE_LOW|EXPIRY_DUE|CHANGE_REFUSED"} > 0
            unless (rivven_findings{code="JOBS_DEAD"} and on (job, instance) rivven_jobs_dead > 0)
            unless (rivven_findings{code="CLOCKS_APART"} and ignoring (code, severity, instance, pod, node_id)
            abs(rivven_clock_skew_seconds) > 10)
            unless (rivven_findings{code="RESTART_IN_DOUBT"} and ignoring (code, severity, instance, pod, node_id, verdict)
            rivven_restart_verdict{verdict=~"unreachable|unknown"} > 0)
            unless (rivven_findings{code="BACKUP_NOT_CURRENT"} and ignoring (code, severity, instance, pod, node_id)
            rivven_remote_backup_age_seconds > 2 * rivven_remote_backup_interval_seconds + 30)
            or rivven_findings{code="CHECK_FAILED"} > 0
          for: 15m
          labels: {severity: warning}
          annotations:
            summary: A health check warns, or keeps failing.
          # What to do: `rivven doctor` shows it with its remedy. The label `code` names the
          # [finding](docs/reference/findings.md).
        - alert: RivvenNoQuorum
          # Findings: NO_QUORUM
          expr: rivven_cluster_has_leader == 0 or rivven_cluster_leased == 0
          for: 1m
          labels: {severity: critical}
          annotations:
            summary: A node cannot reach a majority of the voters.
          # What to do: Start the missing nodes or fix the network; otherwise see [a lost
          # majority](docs/operate/cluster-runbooks.md#a-lost-majority).
        - alert: RivvenNodeMissing
          expr: rivven_cluster_nodes_alive < rivven_cluster_nodes
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: A node of the cluster is not serving.
          # What to do: `rivven cluster status` names it. Do not stop another node meanwhile.
        - alert: RivvenNodeNotScraped
          # Each scraped process has one such series. A target that fails counts too, because it raises RivvenDown.
          expr: >-
            max without (instance, pod, node_id) (rivven_cluster_nodes_alive)
            > count without (instance, pod, node_id) (rivven_cluster_nodes_alive or up{job="rivven"} == 0)
          for: 10m
          labels: {severity: warning}
          annotations:
            summary: A node or process is no target of Prometheus, so its metrics and alerts are missing.
          # What to do: [Add a target](docs/operate/monitoring.md#scrape-with-prometheus) for each node that
          # `rivven cluster status` lists. A cluster's targets may differ only in `instance`, `pod` and `node_id`.
        - alert: RivvenClockWrong
          # Findings: CLOCKS_APART
          expr: abs(rivven_clock_skew_seconds) > 10 or increase(rivven_clock_leaps_total[15m]) > 0
          for: 1m
          labels: {severity: warning}
          annotations:
            summary: A node's clock has jumped, or differs from the others by more than ten seconds.
          # What to do: `rivven cluster status` names the node. Fix its time synchronization.
        - alert: RivvenExpiryHeld
          # Findings: DELETION_HELD
          expr: rivven_clock_expiry_held > 0
          for: 1m
          labels: {severity: critical}
          annotations:
            summary: Time-based deletion is paused, because the clock may be wrong.
          # What to do: Set the clock before a single node's pause ends, or [release the
          # deletions](docs/operate/clocks.md#when-a-clock-is-wrong).
        - alert: RivvenPartitionsWithoutLeader
          # Findings: PARTITIONS_OFFLINE
          expr: rivven_cluster_partitions_without_leader > 0
          for: 1m
          labels: {severity: critical}
          annotations:
            summary: Some partitions can be neither read nor written.
          # What to do: See [a partition without a leader](docs/operate/cluster-runbooks.md#a-partition-without-a-leader).
        - alert: RivvenPartitionsBelowMinimum
          # Findings: UNDER_MIN_ISR
          expr: rivven_partitions_below_minimum > 0
          for: 1m
          labels: {severity: critical}
          annotations:
            summary: Some partitions have too few in-sync replicas to accept writes.
          # What to do: Bring back the nodes that `rivven cluster status` names.
        - alert: RivvenPartitionsUnderReplicated
          # Findings: UNDER_REPLICATED
          expr: rivven_partitions_under_replicated > 0
          for: 10m
          labels: {severity: warning}
          annotations:
            summary: Some followers are behind their leaders.
          # What to do: Look for a node that is down, or has a slow or full disk.
        - alert: RivvenPartitionsOffline
          # Findings: PARTITIONS_OFFLINE REPLICAS_OFFLINE
          expr: rivven_partitions_offline > 0
          for: 1m
          labels: {severity: critical}
          annotations:
            summary: Some logs of a broker are offline.
          # What to do: Its log has the reason. For damage, stop it and run `rivven log verify`.
        - alert: RivvenDiskFilling
          # The processes of a machine share its disk. They differ in `node_id`, or in the port of `instance`.
          expr: >-
            4 * label_replace(min without (node_id) (rivven_disk_free_bytes), "machine", "$1", "instance", "(.*?)(:[0-9]+)?")
            < ignoring (instance) group_left sum without (instance, node_id)
            (label_replace(rivven_log_bytes, "machine", "$1", "instance", "(.*?)(:[0-9]+)?"))
          for: 10m
          labels: {severity: warning}
          annotations:
            summary: Less than a fifth of the space for records is free.
          # What to do: Enlarge the volume or shorten retention.
        - alert: RivvenDiskFull
          # Findings: DISK_FULL DISK_NEARLY_FULL
          expr: rivven_disk_free_bytes < 512 * 1024 * 1024
          for: 1m
          labels: {severity: critical}
          annotations:
            summary: Less than 512 MiB of the disk is free.
          # What to do: Producers are refused, or soon will be: see [a full disk](docs/reference/configuration.md#a-full-disk).
        - alert: RivvenDiskSlow
          expr: rate(rivven_commit_seconds_sum[5m]) / rate(rivven_commit_seconds_count[5m]) > 0.25
          for: 10m
          labels: {severity: warning}
          annotations:
            summary: A round of syncs takes more than 250 ms on average.
          # What to do: Acknowledgements wait for syncs. Use a faster volume.
        - alert: RivvenOverloaded
          expr: rate(rivven_loop_stall_seconds_sum[5m]) / rate(rivven_loop_stall_seconds_count[5m]) > 0.05
          for: 10m
          labels: {severity: warning}
          annotations:
            summary: The event loop is more than 50 ms late on average.
          # What to do: Give the broker a whole core, add nodes, or set [quotas](docs/secure/quotas.md).
        - alert: RivvenConsumerLagging
          # The lag of a work queue includes its delayed jobs, so its due ones count instead.
          expr: >-
            (rivven_consumer_lag_records > 10000 and rivven_consumer_lag_records >= rivven_consumer_lag_records offset 5m unless rivven_jobs_due)
            or (rivven_jobs_due > 10000 and rivven_jobs_due >= rivven_jobs_due offset 5m)
          for: 10m
          labels: {severity: warning}
          annotations:
            summary: A group is more than 10,000 records or due jobs behind, and does not catch up.
          # What to do: Start or add consumers. Delete the group if nobody uses it.
        - alert: RivvenBridgeLagging
          expr: rivven_bridge_lag_records > 10000 and rivven_bridge_lag_records >= rivven_bridge_lag_records offset 5m
          for: 10m
          labels: {severity: warning}
          annotations:
            summary: A bridge is more than 10,000 records behind, and does not catch up.
          # What to do: `rivven bridge describe` names the partitions and their problems. Resume a paused
          # [bridge](docs/operate/bridges.md) before the source deletes uncopied records.
        - alert: RivvenBridgeStopped
          # Findings: BRIDGE_STOPPED
          expr: rivven_bridge_stopped_partitions > 0
          for: 1m
          labels: {severity: critical}
          annotations:
            summary: A bridge has stopped a partition, because its source was truncated, deleted or recreated, or sends data that cannot be stored.
          # What to do: See [go on after a stop](docs/operate/bridges.md#go-on-after-a-stop).
        - alert: RivvenBridgeSkips
          expr: rivven_bridge_skipped > 0
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: A topic or group matches a bridge, but is not copied.
          # What to do: `rivven bridge describe` says why. Fix that, or narrow the patterns with `rivven bridge alter`.
        - alert: RivvenBridgeSourceDown
          # Findings: BRIDGE_SOURCE_DOWN
          expr: rivven_bridge_source_up == 0
          for: 2m
          labels: {severity: critical}
          annotations:
            summary: The source of a bridge is unreachable, or rejects the bridge.
          # What to do: The log says whether the address, the certificate, authentication or the consent fails. Mirrors can still be
          # read.
        - alert: RivvenSourceDown
          # Findings: SOURCE_DOWN
          # A stopped source is tried again, and may be up for a moment each time.
          expr: max without (instance, pod, node_id) (avg_over_time(rivven_source_up[5m])) < 0.5
          for: 5m
          labels: {severity: critical}
          annotations:
            summary: A PostgreSQL source has stopped, waits or no longer reports.
          # What to do: [`rivven source list`](docs/use/postgres.md#watch-it) says why. PostgreSQL retains its WAL meanwhile. Run
          # `rivven source delete` for a retired source.
        - alert: RivvenSourceLagging
          expr: max without (instance, pod, node_id) (rivven_source_lag_seconds) > 300
          for: 10m
          labels: {severity: warning}
          annotations:
            summary: A PostgreSQL source is more than five minutes behind its database.
          # What to do: `rivven source list` shows whether it is taking a snapshot or waiting. Watch the database's disk.
        - alert: RivvenConnectionsRefused
          expr: rate(rivven_connections_refused_total[5m]) > 0
          for: 10m
          labels: {severity: warning}
          annotations:
            summary: A limit keeps rejecting connections.
          # What to do: Look for a client that leaks connections; otherwise raise `limits.max_connections` or the limit of open files.
        - alert: RivvenRequestsFailing
          # The series appears with the first failure, which increase() would miss.
          expr: rivven_requests_failed_total > 0 unless rivven_requests_failed_total == rivven_requests_failed_total offset 15m
          for: 1m
          labels: {severity: warning}
          annotations:
            summary: A request failed with an unexpected error.
          # What to do: This is a bug in the broker. Report the traceback from its log.
        - alert: RivvenLoginsFailing
          expr: rate(rivven_authentication_failures_total[5m]) > 0.2
          for: 10m
          labels: {severity: warning}
          annotations:
            summary: More than 12 authentication attempts per minute fail.
          # What to do: The [audit trail](docs/secure/audit.md) has their addresses.
        - alert: RivvenCertificateExpiring
          # Findings: EXPIRY_DUE
          expr: label_replace(rivven_expiry_due{kind=~"certificate|authority"} > 0, "file", "$1", "name", "(.*)")
          for: 10m
          labels: {severity: warning}
          annotations:
            summary: A certificate or CA expires soon for its lifetime, or has expired.
          # What to do: [Rotate it](docs/secure/tls.md#runbook-rotate-a-server-certificate), or find out why cert-manager does
          # not.
        - alert: RivvenExpiring
          # Findings: EXPIRY_DUE
          expr: rivven_expiry_due{kind!~"certificate|authority|kek"} > 0
          for: 1m
          labels: {severity: warning}
          annotations:
            summary: A CRL, the Vault token, an API token in use or a tenant's certificate expires soon, or has expired.
          # What to do: `rivven doctor` names it. [Replace it](docs/operate/expiry.md#replace-what-is-due) before then.
        - alert: RivvenKeyAwaitsDeletion
          # Findings: KEY_AWAITS_DELETION
          expr: rivven_expiry_due{kind="kek"} > 0
          for: 1m
          labels: {severity: critical}
          annotations:
            summary: The key provider will delete a key that records still need.
          # What to do: [Cancel the deletion](docs/operate/expiry.md#replace-what-is-due) at the provider, and enable the key.
        - alert: RivvenWouldNotRestart
          # Findings: RESTART_WOULD_FAIL
          expr: rivven_restart_verdict{verdict="would_fail"} > 0
          for: 5m
          labels: {severity: critical}
          annotations:
            summary: Do not restart this broker, because it would not start again.
          # What to do: `rivven cluster check-restart` says why. [Fix it](docs/operate/restarts.md#fix-the-problem) while the
          # broker runs. The finding is `RESTART_WOULD_FAIL`.
        - alert: RivvenRestartNeedsProvider
          # Findings: RESTART_IN_DOUBT
          expr: rivven_restart_verdict{verdict="unreachable"} > 0
          for: 10m
          labels: {severity: warning}
          annotations:
            summary: The key provider is unreachable, and a restart would have to wait for it.
          # What to do: Bring the provider back, and do not restart a broker meanwhile. No key is known to be lost.
        - alert: RivvenRestartUnchecked
          # Findings: RESTART_IN_DOUBT
          expr: rivven_restart_verdict{verdict="unknown"} > 0
          for: 15m
          labels: {severity: warning}
          annotations:
            summary: A broker cannot find out whether it would start again.
          # What to do: Its log says why. Most often it needs [more memory](docs/reference/restart-check.md#cost).
        - alert: RivvenFileRefused
          # Findings: CHANGE_REFUSED
          expr: rivven_tls_refused > 0 or rivven_followed_file_refused > 0 or ignoring (section, setting) rivven_changes_refused > 0
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: A changed file or secret was rejected, and its old content is still in use.
          # What to do: Fix the file before the next start. `rivven cluster status` and the log say what is wrong.
        - alert: RivvenAuditOutputFailing
          # Findings: AUDIT_OUTPUT_FAILING
          expr: rivven_audit_output_healthy == 0
          for: 2m
          labels: {severity: critical}
          annotations:
            summary: An output of the audit trail cannot be written.
          # What to do: Fix the output. If it is [required](docs/secure/audit.md), changes are refused meanwhile.
        - alert: RivvenAuditTrailFillsDisk
          # Findings: AUDIT_FILLS_DISK
          expr: rivven_audit_space_low > 0
          for: 15m
          labels: {severity: warning}
          annotations:
            summary: The audit trail is going to fill its volume.
          # What to do: [Limit and compress it](docs/secure/audit.md#bound-its-size). `rivven doctor` shows how much time is left.
        - alert: RivvenAuditShareLow
          # Findings: AUDIT_SHARE_LOW
          expr: rivven_audit_share_used_ratio >= 0.5
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: A user's share of an audit trail runs low, and its changes will be refused.
          # What to do: `rivven doctor` names the user. Stop its changes, or [raise the limit](docs/reference/audit-size.md#a-share-runs-low).
        - alert: RivvenKeysUnavailable
          # Findings: KEYS_UNAVAILABLE
          expr: rivven_topics_without_keys > 0
          for: 2m
          labels: {severity: critical}
          annotations:
            summary: Some topics are offline because their keys cannot be fetched.
          # What to do: See [lose a KMS](docs/secure/encryption-runbooks.md#runbook-lose-a-kms).
        - alert: RivvenGroupOffsetsFilling
          # One user is refused at nine tenths.
          expr: rivven_group_offsets_bytes > 0.8 * rivven_group_offsets_max_bytes
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: The memory for groups and their offsets is nearly used up, so new groups will be refused.
          # What to do: Delete unused groups with `rivven group delete`, or raise `group.offsets.max.bytes`.
        - alert: RivvenCompactionStopped
          expr: rivven_uncleanable_partitions > 0
          for: 10m
          labels: {severity: warning}
          annotations:
            summary: Some partitions are not compacted because they are damaged.
          # What to do: They grow until you stop the broker and run `rivven log repair`.
        - alert: RivvenErasureOrdered
          expr: rivven_erasure_orders_waiting > 0
          labels: {severity: warning}
          annotations:
            summary: An erasure order is waiting, and can still be cancelled.
          # What to do: `rivven erase list` shows who has ordered it. Cancel it if nobody knows its ticket.
        - alert: RivvenRemoteFault
          # Findings: REMOTE_FAULT BACKUP_DAMAGED
          expr: rivven_remote_faults > 0
          for: 2m
          labels: {severity: critical}
          annotations:
            summary: The bucket rejects requests, is unreachable, or has lost or changed an object.
          # What to do: The label `reason` names [the fault](docs/reference/bucket.md#faults), and the log has the fix, at "remote
          # storage:". Watch the disk.
        - alert: RivvenBackupIsOld
          # Findings: BACKUP_OVERDUE BACKUP_NOT_CURRENT
          expr: rivven_remote_backup_age_seconds > 2 * rivven_remote_backup_interval_seconds + 30
          for: 2m
          labels: {severity: critical}
          annotations:
            summary: The backup lacks records or changes that are older than twice its interval.
          # What to do: [`rivven remote status`](docs/operate/backup.md#watch-the-backup) names the node, its faults and the
          # objects that the bucket has lost. Without any, look for a transaction that hangs.
        - alert: RivvenJobsDead
          # Findings: JOBS_DEAD
          expr: rivven_jobs_dead > 0
          for: 10m
          labels: {severity: warning}
          annotations:
            summary: A work queue has dead letters that have not been sent back for another attempt.
          # What to do: Find out why the jobs have failed, and [redrive them](docs/use/dead-letters.md#send-them-back). To give them up,
          # trim the dead-letter topic.
        - alert: RivvenDeadLettersBlocked
          expr: rivven_dead_letters_blocked > 0
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: A share group cannot write its dead letters, and stops when too many wait.
          # What to do: The log names the group and the cause, at "dead letters of the group". See [Dead
          # letters](docs/use/dead-letters.md#when-letters-wait).
        - alert: RivvenWorkerCannotStart
          # Findings: WORKER_CANNOT_START
          # The first failure may come before the first scrape, and increase() would miss it.
          expr: rivven_worker_start_failures_total > 0 unless rivven_worker_start_failures_total == rivven_worker_start_failures_total offset 15m
          for: 1m
          labels: {severity: critical}
          annotations:
            summary: A worker process could not start, so compaction and look-ups by time fail.
          # What to do: The log has the cause, at "a worker process cannot start". Look for a limit on processes or memory, a
          # system call filter, or an installation that was changed under the running broker. The next job tries again.
        - alert: RivvenRuleMatchesLess
          # A rule that hardly ever matches, such as a detection that finds little, has no usual rate.
          expr: >-
            sum by (topic, rule) (rate(rivven_rule_matches_total[10m])) / sum by (topic, rule) (rate(rivven_rule_seen_records_total[10m]))
            < 0.7 * (sum by (topic, rule) (rate(rivven_rule_matches_total[1d] offset 10m)) / sum by (topic, rule) (rate(rivven_rule_seen_records_total[1d] offset 10m)) > 0.1)
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: A data rule matches far fewer values per record than it did during the last day.
          # What to do: A producer may have renamed a masked field. `rivven rules test --topic TOPIC` names the fields that select
          # nothing.
