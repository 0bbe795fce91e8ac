"""Instruments and the broker's metrics object."""

from __future__ import annotations

from functools import partial

import pytest

from rivven.telemetry.instruments import LABEL_VALUES_MAX, Counter, Gauge, Histogram, MetricFamily
from rivven.telemetry.metrics import OTHER_RULES, RULE_SERIES_MAX, Metrics
from rivven.telemetry.storage_metrics import COMPACTION_TOTALS, KEK_STATES


def values(metrics: Metrics, name: str) -> dict[tuple[str, ...], object]:
    family = next(family for family in metrics.families() if family.name == name)
    return {
        labels: child.count if isinstance(child, Histogram) else child.value
        for labels, child in family.children()
    }


def test_a_histogram_counts_into_the_first_bucket_that_holds_the_value() -> None:
    histogram = Histogram((1, 2, 5))
    for value in (0.5, 1, 1.5, 5, 6):
        histogram.observe(value)
    assert histogram.counts == [2, 1, 1, 1]
    assert histogram.count == 5
    assert histogram.total == 14.0


def test_histogram_quantiles_are_bucket_upper_bounds() -> None:
    histogram = Histogram((1, 2, 5))
    assert histogram.quantile(0.5) == 0.0
    for value in [0.5] * 98 + [1.5, 9]:
        histogram.observe(value)
    assert histogram.quantile(0.5) == 1
    assert histogram.quantile(0.99) == 2
    assert histogram.quantile(0.999) == float("inf")


def test_metric_gauge_returns_its_set_value_or_that_of_its_callback() -> None:
    gauge = Gauge()
    gauge.set(3)
    gauge.add(-1)
    assert gauge.value == 2
    gauge.source = lambda: 7.0
    assert gauge.value == 7


def test_metric_family_is_bounded_and_checks_its_labels() -> None:
    family = MetricFamily("x_total", "X.", "counter", Counter, ("a",))
    with pytest.raises(ValueError, match="labels"):
        family.labelled("1", "2")
    for number in range(LABEL_VALUES_MAX):
        family.labelled(str(number))
    assert family.labelled("5") is family.labelled("5")
    with pytest.raises(ValueError, match="more than"):
        family.labelled("one more")


def test_values_reported_by_components_appear_under_their_metric_names() -> None:
    metrics = Metrics({0: "Produce"})
    metrics.connection_opened("dev")
    metrics.connection_opened("dev")
    metrics.connection_closed("dev")
    metrics.connection_refused("dev")
    metrics.received(10)
    metrics.sent(20)
    metrics.answered(0, 0.001)
    metrics.answered(99, 0.001)
    metrics.answered(98, 0.001)
    for path in ("fast", "fast", "general"):
        metrics.took_path(0, path)
    metrics.denied(0)
    metrics.client_pushes("sent", 2)
    metrics.pii_found("ssn", "warn", 3)
    metrics.rule_applied("refused", 4)
    metrics.rule_matched(("orders", "cards"), 5, 3)
    metrics.failed(0)
    metrics.authenticated("SCRAM-SHA-256")
    metrics.authentication_failed("SCRAM-SHA-256")
    metrics.keys_counted({"enabled": 2}, topic_keys=3, older_topic_keys=1, newest_percent=75.0)
    metrics.watch_key_work(lambda: 5, lambda: 6, lambda: True, lambda: False, lambda: 3, lambda: 2)
    metrics.watch_keys({("wrap", "ok"): lambda: 7}, lambda: 8, lambda: 9)
    metrics.commit_round(3, 0.002)
    metrics.produced(5, 500)
    metrics.fetched(600)
    metrics.recovery_truncated(7)
    metrics.worker_start_failed()
    metrics.remote_faults("denied", 2)
    metrics.watch_tiering(lambda: 7, lambda: 8, lambda: 9)
    metrics.watch_compaction({name: partial(float, value) for value, name in enumerate(COMPACTION_TOTALS)})
    metrics.watch_uncompacted(lambda: 18.0)
    metrics.watch_memory(lambda: 1.0, lambda: 2.0, lambda: 3.0)
    metrics.watch_coordinators(ids=lambda: 1, open=lambda: 2, oldest=lambda: 3, id_bytes=lambda: 4)
    metrics.watch_coordinators(member_bytes=lambda: 5, offset_bytes=lambda: 6, offset_bytes_max=lambda: 7)
    metrics.watch_loading("t", lambda: 2)
    metrics.shard_loaded("t", 0.5, 30)
    metrics.transaction_ended(True)
    metrics.watch_replication(
        leaders=lambda: 1, under_replicated=lambda: 2, below_minimum=lambda: 3, lag=lambda: 4
    )
    metrics.watch_log(lambda: 3.0, lambda: 4.0, lambda: 5.0, lambda: 6.0)
    metrics.watch_commits(lambda: 0.0, lambda: 128, lambda: "used")
    metrics.watch_unreadable(lambda: 17.0)
    metrics.watch_erasures({"waiting": 2.0, "running": 3.0}.__getitem__)
    metrics.tls_section("server.tls")
    metrics.tls_reloaded("server.tls", True)
    metrics.tls_refused("server.tls", True)
    metrics.tls_handshake("clients", "rustls")
    metrics.watch_expiry("certificate", "server.tls.cert_path", lambda: 15.0, lambda: 1)
    metrics.watch_restart(lambda: "would_fail")
    metrics.watch_refused_changes(lambda: 2)
    metrics.show_findings({("GONE", "note"): 1})
    metrics.show_findings({("BACKUP_DAMAGED", "error"): 2})
    metrics.watch_expiry("crl", "server.tls.crl_path", lambda: 16.0, lambda: 0)
    metrics.users_file_reloaded(False)
    metrics.followed_file("auth.users_file", refused=True)
    metrics.watch_passwords(lambda: 7.0, lambda: 8.0, lambda: 9.0)
    output = (lambda: 13.0, lambda: 14.0, lambda: 1.0)
    metrics.watch_audit(lambda: 10.0, lambda: 11.0, lambda: 12.0, {"file": output})
    metrics.watch_audit_shares(lambda: 0.5)
    metrics.watch_audit_space(lambda: 15.0, lambda: 16.0, lambda: 1.0, lambda: 17.0)
    metrics.keys_fetched("https://id.example", True)
    metrics.throttled("producer_byte_rate", 0.5)
    metrics.throttled("producer_byte_rate", 1.0)
    metrics.policies_loaded(4, 2000)
    metrics.policy_reload_failed()
    metrics.shadow_compared("same")
    metrics.shadow_dropped()
    metrics.watch_clock(skew=lambda: -12.5, leaps=lambda: 2, held=lambda: 1)
    metrics.watch_checking(lambda: 8, lambda: 9)
    for bridge in ("west", "gone"):
        metrics.bridges.show(bridge, paused=False, up=True, lag=7, stopped=2, skipped=3)
        metrics.bridges.copied(bridge, 100)
    metrics.bridges.keep(["west"], ["west"])
    expected: dict[str, dict[tuple[str, ...], float]] = {
        "rivven_clock_skew_seconds": {(): -12.5},
        "rivven_clock_leaps_total": {(): 2},
        "rivven_clock_expiry_held": {(): 1},
        "rivven_bridge_paused": {("west",): 0},
        "rivven_bridge_source_up": {("west",): 1},
        "rivven_bridge_lag_records": {("west",): 7},
        "rivven_bridge_stopped_partitions": {("west",): 2},
        "rivven_bridge_skipped": {("west",): 3},
        "rivven_bridge_copied_bytes_total": {("west",): 100},
        "rivven_oidc_key_fetches_total": {("https://id.example", "success"): 1},
        "rivven_requests_throttled_total": {("producer_byte_rate",): 2},
        "rivven_throttled_seconds_total": {("producer_byte_rate",): 1.5},
        "rivven_policies": {(): 4},
        "rivven_policy_last_success_timestamp_seconds": {(): 2},
        "rivven_policy_reload_failures_total": {(): 1},
        "rivven_shadow_decisions_total": {("same",): 1},
        "rivven_shadow_dropped_total": {(): 1},
        "rivven_audit_lines_total": {(): 10},
        "rivven_audit_dropped_total": {(): 11},
        "rivven_audit_backlog": {(): 12},
        "rivven_audit_bytes": {(): 15},
        "rivven_audit_limit_bytes": {(): 16},
        "rivven_audit_share_used_ratio": {(): 0.5},
        "rivven_audit_space_low": {(): 1},
        "rivven_audit_coarse_total": {(): 17},
        "rivven_audit_output_failures_total": {("file",): 13},
        "rivven_audit_output_missed_total": {("file",): 14},
        "rivven_audit_output_healthy": {("file",): 1},
        "rivven_tls_reloads_total": {("server.tls", "success"): 1, ("server.tls", "failure"): 0},
        "rivven_tls_refused": {("server.tls",): 1},
        "rivven_tls_handshakes_total": {("clients", "rustls"): 1},
        "rivven_tls_expiry_days": {("server.tls.cert_path",): 15},
        "rivven_changes_refused": {(): 2},
        "rivven_restart_verdict": {
            ("would_start",): 0,
            ("would_fail",): 1,
            ("unreachable",): 0,
            ("unknown",): 0,
        },
        "rivven_expiry_days": {
            ("certificate", "server.tls.cert_path"): 15,
            ("crl", "server.tls.crl_path"): 16,
        },
        "rivven_expiry_due": {("certificate", "server.tls.cert_path"): 1, ("crl", "server.tls.crl_path"): 0},
        "rivven_tls_crl_days": {("server.tls.crl_path",): 16},
        "rivven_users_file_refused": {(): 1},
        "rivven_followed_file_refused": {("auth.users_file",): 1},
        "rivven_passwords_waiting": {(): 7},
        "rivven_password_derivations_total": {(): 8},
        "rivven_passwords_refused_total": {(): 9},
        "rivven_keks": {(state,): 2 if state == "enabled" else 0 for state in KEK_STATES},
        "rivven_topic_keys": {(): 3},
        "rivven_topic_keys_older": {(): 1},
        "rivven_keys_newest_percent": {(): 75.0},
        "rivven_reencryption_done_bytes": {(): 5},
        "rivven_reencryption_left_bytes": {(): 6},
        "rivven_erasures_running": {(): 1},
        "rivven_erasures_waiting": {(): 0},
        "rivven_erasures_pending": {(): 3},
        "rivven_erasures_called_off": {(): 2},
        "rivven_key_provider_calls_total": {("wrap", "ok"): 7},
        "rivven_topics_without_keys": {(): 8},
        "rivven_data_keys": {(): 9},
        "rivven_connections": {("dev",): 1},
        "rivven_connections_accepted_total": {("dev",): 2},
        "rivven_connections_refused_total": {("dev",): 1},
        "rivven_received_bytes_total": {(): 10},
        "rivven_sent_bytes_total": {(): 20},
        "rivven_request_seconds": {("Produce",): 1, ("other",): 2},
        "rivven_request_paths_total": {("Produce", "fast"): 2, ("Produce", "general"): 1},
        "rivven_pii_findings_total": {("ssn", "warn"): 3},
        "rivven_rule_records_total": {("refused",): 4},
        "rivven_rule_seen_records_total": {("orders", "cards"): 5},
        "rivven_rule_matches_total": {("orders", "cards"): 3},
        "rivven_client_metrics_pushes_total": {("sent",): 2},
        "rivven_requests_denied_total": {("Produce",): 1},
        "rivven_requests_failed_total": {("Produce",): 1},
        "rivven_authentications_total": {("SCRAM-SHA-256",): 1},
        "rivven_authentication_failures_total": {("SCRAM-SHA-256",): 1},
        "rivven_commit_seconds": {(): 1},
        "rivven_commit_files": {(): 1},
        "rivven_wal_bytes": {(): 128},
        "rivven_produced_records_total": {(): 5},
        "rivven_produced_bytes_total": {(): 500},
        "rivven_fetched_bytes_total": {(): 600},
        "rivven_recovery_cuts_total": {(): 1},
        "rivven_worker_start_failures_total": {(): 1},
        "rivven_recovery_cut_bytes_total": {(): 7},
        **{name: {(): value} for value, (name, _) in enumerate(COMPACTION_TOTALS.values())},
        "rivven_checked_bytes_total": {(): 8},
        "rivven_check_damaged_partitions_total": {(): 9},
        "rivven_request_memory_bytes": {(): 1},
        "rivven_response_memory_bytes": {(): 2},
        "rivven_hot_tail_bytes": {(): 3},
        "rivven_partitions": {(): 3},
        "rivven_partitions_offline": {(): 4},
        "rivven_partitions_led": {(): 1},
        "rivven_partitions_under_replicated": {(): 2},
        "rivven_partitions_below_minimum": {(): 3},
        "rivven_replica_lag_records": {(): 4},
        "rivven_synced_set_joins_total": {(): 0},
        "rivven_synced_set_leaves_total": {(): 0},
        "rivven_replicated_bytes_total": {(): 0},
        "rivven_replica_renewals_total": {(): 0},
        "rivven_unclean_lost_records_total": {(): 0},
        "rivven_transactional_ids": {(): 1},
        "rivven_transactional_ids_bytes": {(): 4},
        "rivven_group_members_bytes": {(): 5},
        "rivven_group_offsets_bytes": {(): 6},
        "rivven_group_offsets_max_bytes": {(): 7},
        "rivven_coordinator_partitions_loading": {("t",): 2},
        "rivven_coordinator_load_seconds": {("t",): 1},
        "rivven_coordinator_load_records_total": {("t",): 30},
        "rivven_transactions_open": {(): 2},
        "rivven_transaction_oldest_seconds": {(): 3},
        "rivven_transactions_total": {("commit",): 1},
        "rivven_transaction_marker_retries_total": {(): 0},
        "rivven_log_bytes": {(): 5},
        "rivven_uncompacted_bytes": {(): 18},
        "rivven_unreadable_batches": {(): 17},
        "rivven_erasure_orders_waiting": {(): 2},
        "rivven_erasure_orders_running": {(): 3},
        "rivven_disk_free_bytes": {(): 6},
    }
    names = [
        "has_leader",
        "is_leader",
        "leased",
        "nodes",
        "nodes_alive",
        "applied_index",
        "partitions_without_leader",
    ]
    metrics.watch_membership(**{name: name.__len__ for name in names})
    expected |= {f"rivven_cluster_{name}": {(): len(name)} for name in names}
    metrics.watch_backup(lambda: 5, lambda: 600)
    expected |= {
        "rivven_remote_faults": {("denied",): 2},
        "rivven_remote_uploaded_bytes_total": {(): 7},
        "rivven_remote_waiting_bytes": {(): 8},
        "rivven_remote_bytes": {(): 9},
        "rivven_remote_backup_age_seconds": {(): 5},
        "rivven_remote_backup_interval_seconds": {(): 600},
    }
    metrics.balance_moves.labelled("down").inc()
    metrics.balance_held.labelled().source = lambda: 1
    expected |= {"rivven_cluster_balance_moves_total": {("down",): 1}, "rivven_cluster_balance_held": {(): 1}}
    metrics.lag.show([(("gone", "t"), 1)], 0, 0)
    metrics.lag.show([(("g", "t"), 7)], 2, 3)
    lag = {"records": {("g", "t"): 7}, "omitted_series": {(): 2}, "unknown_offsets": {(): 3}}
    expected |= {f"rivven_consumer_lag_{name}": series for name, series in lag.items()}
    metrics.lag.show_jobs([(("g", "t"), 1)], [(("g", "t"), 6)], [(("g",), 4)])
    jobs = {"due": {("g", "t"): 1}, "delayed": {("g", "t"): 6}, "dead": {("g",): 4}}
    expected |= {f"rivven_jobs_{name}": series for name, series in jobs.items()}
    source = (
        "up",
        "lag_bytes",
        "lag_seconds",
        "snapshot_rows",
        "snapshot_estimated_rows",
        "snapshot_tables_left",
        "stopped_tables",
    )
    metrics.sources.show(("shop",), "snapshot", *range(1, 8))
    expected |= {f"rivven_source_{name}": {("shop",): value} for value, name in enumerate(source, 1)}
    expected["rivven_source_state"] = {("shop", "snapshot"): 1}
    metrics.transforms.show({("deleted",): 1})
    metrics.transforms.show({("clean",): 3})
    expected["rivven_transform_skipped_records_total"] = {("clean",): 3}
    metrics.password_provider_answered("login", "refused")
    metrics.password_provider_cache_hit()
    metrics.watch_password_provider(lambda: 4)
    metrics.watch_unchecked_users(lambda: 5)
    provider = {
        "calls_total": {("login", "refused"): 1},
        "cache_hits_total": {(): 1},
        "waiting": {(): 4},
        "unchecked_users": {(): 5},
    }
    expected |= {f"rivven_password_provider_{name}": series for name, series in provider.items()}
    metrics.dead_letters.inc(2)
    metrics.dead_letters_blocked.set(1)
    expected |= {"rivven_dead_letters_total": {(): 2}, "rivven_dead_letters_blocked": {(): 1}}
    metrics.topics.show({("t",): (1, 2, 3, 4)}, 5)
    by_topic = "log_bytes", "produced_bytes_total", "produced_records_total", "fetched_bytes_total"
    expected |= {f"rivven_topic_{name}": {("t",): value} for value, name in enumerate(by_topic, 1)}
    metrics.metadata_commit_seconds.observe(0.1)
    metrics.snapshot_written(90)
    metrics.watch_quorum(lambda: 2, lambda: 0.5)
    metrics.admin_answered("GET /a", 404, 0.1)
    expected |= {
        "rivven_topics_omitted": {(): 5},
        "rivven_findings": {("BACKUP_DAMAGED", "error"): 2},
        "rivven_metadata_commit_seconds": {(): 1},
        "rivven_metadata_snapshots_total": {(): 1},
        "rivven_metadata_snapshot_bytes": {(): 90},
        "rivven_metadata_leader_changes_total": {(): 2},
        "rivven_metadata_sync_lag_seconds": {(): 0.5},
        "rivven_admin_requests_total": {("404",): 1},
        "rivven_admin_request_seconds": {("GET /a",): 1},
    }
    assert {name: values(metrics, name) for name in expected} == expected
    loop = {
        "rivven_loop_stall_seconds",
        "rivven_loop_stall_p999_seconds",
        "rivven_loop_stall_max_seconds",
        "rivven_loop_stall_cause_seconds",
    }
    assert {family.name for family in metrics.families()} == set(expected) | loop


def test_two_brokers_in_one_process_share_no_metrics() -> None:
    first, second = Metrics(), Metrics()
    first.received(1)
    assert values(second, "rivven_received_bytes_total") == {(): 0}


def test_least_recently_used_data_rule_metric_series_is_evicted_at_the_limit() -> None:
    metrics = Metrics()
    metrics.rule_matched(OTHER_RULES, 1, 1)
    for number in range(RULE_SERIES_MAX + 1):
        metrics.rule_matched((f"topic-{number}", "cards"), 1, 0)
        metrics.rule_matched(("busy", "cards"), 1, 0)
    for name in ("rivven_rule_seen_records_total", "rivven_rule_matches_total"):
        series = values(metrics, name)
        assert len(series) == RULE_SERIES_MAX + 1 and ("topic-0", "cards") not in series
        assert OTHER_RULES in series
    assert values(metrics, "rivven_rule_seen_records_total")["busy", "cards"] == RULE_SERIES_MAX + 1
