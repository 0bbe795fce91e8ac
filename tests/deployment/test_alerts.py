"""promtool shows that each alert fires on its cause, and only then. The manual's test has real metrics."""

from __future__ import annotations

import json
import re

import pytest
import yaml

from tests.architecture.source import ROOT
from tests.deployment.programs import program, run

SPEC = yaml.safe_load((ROOT / "k8s/monitoring/alerts.yaml").read_text())["spec"]
RULES = {rule["alert"]: rule for rule in SPEC["groups"][0]["rules"]}

# An alert, a metric, and its healthy and its alarming series: a start, and what each minute adds.
CAUSES = [
    ("Down", "up", "1+0", "0+0"),
    ("HealthError", 'rivven_findings{code="BACKUP_DAMAGED",severity="error"}', "0+0", "1+0"),
    ("HealthWarning", 'rivven_findings{code="DIRECTORY_UNAVAILABLE",severity="warning"}', "0+0", "2+0"),
    ("HealthWarning", 'rivven_findings{code="CHECK_FAILED",severity="unknown"}', "0+0", "1+0"),
    ("NoQuorum", "rivven_cluster_has_leader", "1+0", "0+0"),
    ("NoQuorum", "rivven_cluster_leased", "1+0", "0+0"),
    ("NodeMissing", "rivven_cluster_nodes_alive", "3+0", "2+0"),
    ("NodeMissing", "rivven_cluster_nodes", "3+0", "4+0"),
    ("ClockWrong", "rivven_clock_skew_seconds", "2+0", "-11+0"),
    ("ClockWrong", "rivven_clock_leaps_total", "1+0", "0+0x10 1+0"),
    ("ExpiryHeld", "rivven_clock_expiry_held", "0+0", "1+0"),
    ("PartitionsWithoutLeader", "rivven_cluster_partitions_without_leader", "0+0", "1+0"),
    ("PartitionsBelowMinimum", "rivven_partitions_below_minimum", "0+0", "1+0"),
    ("PartitionsUnderReplicated", "rivven_partitions_under_replicated", "0+0", "1+0"),
    ("PartitionsOffline", "rivven_partitions_offline", "0+0", "1+0"),
    ("DiskFilling", "rivven_log_bytes", "1e9+0", "5e9+0"),
    ("DiskFull", "rivven_disk_free_bytes", "1e9+0", "5e8+0"),
    ("DiskSlow", "rivven_commit_seconds_sum", "0+20", "0+30"),
    ("DiskSlow", "rivven_commit_seconds_count", "0+100", "0+70"),
    ("Overloaded", "rivven_loop_stall_seconds_sum", "0+4", "0+6"),
    ("Overloaded", "rivven_loop_stall_seconds_count", "0+100", "0+70"),
    ("ConsumerLagging", "rivven_consumer_lag_records", "0+400", "20000+0"),
    ("ConsumerLagging", "rivven_consumer_lag_records", "90000-100", "9000+1000"),
    ("BridgeLagging", "rivven_bridge_lag_records", "90000-100", "20000+0"),
    ("BridgeStopped", "rivven_bridge_stopped_partitions", "0+0", "1+0"),
    ("BridgeSkips", "rivven_bridge_skipped", "0+0", "1+0"),
    ("BridgeSourceDown", "rivven_bridge_source_up", "1+0", "0+0"),
    ("SourceDown", "rivven_source_up", "1+0", "0+0"),
    ("SourceLagging", "rivven_source_lag_seconds", "2+0", "0+60"),
    ("ConnectionsRefused", "rivven_connections_refused_total", "5+0", "0+1"),
    ("RequestsFailing", "rivven_requests_failed_total", "1+0", "_x15 1+0"),
    ("LoginsFailing", "rivven_authentication_failures_total", "0+11", "0+13"),
    ("CertificateExpiring", 'rivven_expiry_due{kind="certificate"}', "0+0", "1+0"),
    ("CertificateExpiring", 'rivven_expiry_due{kind="authority"}', "0+0", "1+0"),
    ("Expiring", 'rivven_expiry_due{kind="crl"}', "0+0", "1+0"),
    ("Expiring", 'rivven_expiry_due{kind="vault_token"}', "0+0", "1+0"),
    ("KeyAwaitsDeletion", 'rivven_expiry_due{kind="kek"}', "0+0", "1+0"),
    ("WouldNotRestart", 'rivven_restart_verdict{verdict="would_fail"}', "0+0", "1+0"),
    ("RestartNeedsProvider", 'rivven_restart_verdict{verdict="unreachable"}', "0+0", "1+0"),
    ("RestartUnchecked", 'rivven_restart_verdict{verdict="unknown"}', "0+0", "1+0"),
    ("FileRefused", "rivven_tls_refused", "0+0", "1+0"),
    ("FileRefused", "rivven_followed_file_refused", "0+0", "1+0"),
    ("FileRefused", "rivven_changes_refused", "0+0", "1+0"),
    ("AuditOutputFailing", "rivven_audit_output_healthy", "1+0", "0+0"),
    ("AuditTrailFillsDisk", "rivven_audit_space_low", "0+0", "1+0"),
    ("AuditShareLow", "rivven_audit_share_used_ratio", "0.4+0", "0.5+0"),
    ("KeysUnavailable", "rivven_topics_without_keys", "0+0", "1+0"),
    ("GroupOffsetsFilling", "rivven_group_offsets_bytes", "700+0", "900+0"),
    ("GroupOffsetsFilling", "rivven_group_offsets_max_bytes", "1000+0", "800+0"),
    ("CompactionStopped", "rivven_uncleanable_partitions", "0+0", "1+0"),
    ("ErasureOrdered", "rivven_erasure_orders_waiting", "0+0", "1+0"),
    ("RemoteFault", "rivven_remote_faults", "0+0", "1+0"),
    ("BackupIsOld", "rivven_remote_backup_age_seconds", "600+0", "1300+0"),
    ("BackupIsOld", "rivven_remote_backup_interval_seconds", "600+0", "200+0"),
    ("JobsDead", "rivven_jobs_dead", "0+0", "1+0"),
    ("DeadLettersBlocked", "rivven_dead_letters_blocked", "0+0", "1+0"),
    ("WorkerCannotStart", "rivven_worker_start_failures_total", "1+0", "0+1"),
    ("RuleMatchesLess", "rivven_rule_matches_total", "0+100", "0+100x7 700+0"),
    ("RuleMatchesLess", "rivven_rule_seen_records_total", "0+100", "0+100x7 800+1000"),
]


def case(series, *firing, nodes=("",)):
    return series, firing, nodes


def labelled(metric, labels):
    """A metric, which may have labels of its own, with further ones."""
    return f"{metric[:-1]},{labels}}}" if metric.endswith("}") else f"{metric}{{{labels}}}"


def together(*cases):
    """One test for promtool, whose time goes into each test's evaluations. Each case has its own topic."""
    given, expected = [], []
    for number, (series, firing, nodes) in enumerate(cases):
        own = f'topic="{number}"' if series else ""
        given += [
            {"series": labelled(name, f'job="rivven",node_id="{node}",{own}'), "values": f"{values}x20"}
            for name, values in series.items()
            for node in nodes
        ]
        expected += [{"labels": f'{{alertname="Rivven{name}",{own}}}', "value": 1} for name in firing]
    query = 'count by (alertname, topic) (ALERTS{alertstate="firing"})'
    return {
        "interval": "1m",
        "input_series": given,
        "promql_expr_test": [{"expr": query, "eval_time": "20m", "exp_samples": expected}],
    }


@pytest.mark.interop
@pytest.mark.slow
def test_each_prometheus_alert_fires_only_on_its_own_cause(tmp_path):
    assert {f"Rivven{name}" for name, *_ in CAUSES} == set(RULES)
    healthy = {metric: values for _, metric, values, _ in CAUSES}
    cases = [case(healthy)]
    cases += [case(healthy | {metric: alarming}, name) for name, metric, _, alarming in CAUSES]
    cases += [
        case(healthy | {metric: values}) for _, metric, values, _ in CAUSES if values != healthy[metric]
    ]
    cases.append(case(healthy | {"rivven_log_bytes": "3e9+0"}, "DiskFilling", nodes=(1, 1001)))
    queue = healthy | {"rivven_consumer_lag_records": "20000+0"}
    cases.append(case(queue | {"rivven_jobs_due": "5+0"}))
    cases.append(case(queue | {"rivven_jobs_due": "20000-100"}))
    cases.append(case(queue | {"rivven_jobs_due": "15000+0"}, "ConsumerLagging"))
    tests = [together(*cases), together(case({}, "Down"))]
    (tmp_path / "rules.json").write_text(json.dumps(SPEC))
    (tmp_path / "cases.json").write_text(json.dumps({"rule_files": ["rules.json"], "tests": tests}))
    run(program("promtool"), "check", "rules", tmp_path / "rules.json")
    run(program("promtool"), "test", "rules", tmp_path / "cases.json")


def test_the_manual_explains_every_alert():
    page = (ROOT / "docs/reference/alerts.md").read_text()
    rows = re.findall(r"^\| `(Rivven\w+)` \| (\w+) \| [\w ]+ \| (.+?) \| .+ \|$", page, re.MULTILINE)
    assert rows == [
        (name, rule["labels"]["severity"], rule["annotations"]["summary"]) for name, rule in RULES.items()
    ]
