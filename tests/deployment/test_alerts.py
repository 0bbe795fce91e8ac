"""promtool shows that each alert fires on its cause, and only then. The manual's test has real metrics."""

from __future__ import annotations

import json
import re

import pytest
import yaml

from tests.architecture.source import ROOT
from tests.deployment.programs import program, run
from tests.health.stage import registered_codes
from tools.pages.alerts import excluded_codes, findings_by_alert

TEXT = (ROOT / "k8s/monitoring/alerts.yaml").read_text()
SPEC = yaml.safe_load(TEXT)["spec"]
RULES = {rule["alert"]: rule for rule in SPEC["groups"][0]["rules"]}

# An alert, a metric, and its healthy and its alarming series: a start, and what each minute adds.
CAUSES = [
    ("Down", "up", "1+0", "0+0"),
    ("HealthError", 'rivven_findings{code="BACKUP_DAMAGED",severity="error"}', "0+0", "1+0"),
    ("HealthWarning", 'rivven_findings{code="DIRECTORY_UNAVAILABLE",severity="warning"}', "0+0", "2+0"),
    ("HealthWarning", 'rivven_findings{code="CHECK_FAILED",severity="unknown"}', "0+0", "1+0"),
    ("NoQuorum", "rivven_cluster_has_leader", "1+0", "0+0"),
    ("NoQuorum", "rivven_cluster_leased", "1+0", "0+0"),
    ("NodeMissing", "rivven_cluster_nodes_alive", "1+0", "0+0"),
    ("NodeMissing", "rivven_cluster_nodes", "1+0", "2+0"),
    ("NodeNotScraped", "rivven_cluster_nodes_alive", "1+0", "2+0"),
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
    check_rules(tmp_path, [together(*cases), together(case({}, "Down"))])


def check_rules(tmp_path, tests):
    (tmp_path / "rules.json").write_text(json.dumps(SPEC))
    (tmp_path / "cases.json").write_text(json.dumps({"rule_files": ["rules.json"], "tests": tests}))
    run(program("promtool"), "check", "rules", tmp_path / "rules.json")
    run(program("promtool"), "test", "rules", tmp_path / "cases.json")


def found(code):
    return {f'rivven_findings{{code="{code}",severity="{registered_codes()[code].severity}"}}': 1}


def incident(controller, other_node, *firing):
    """A test for promtool with the series of two nodes, beside a third that has nothing to report."""
    nodes = {"a": {"up": 1} | controller, "b": other_node, "c": {"up": 1, "rivven_cluster_nodes_alive": 1}}
    return targets({f'instance="{node}",pod="{node}"': series for node, series in nodes.items()}, *firing)


def targets(series_by_labels, *firing):
    """A test for promtool with constant series. Each alert must fire as often as `firing` names it."""
    given = [
        {"series": labelled(name, f'job="rivven",{labels}'), "values": f"{value}+0x20"}
        for labels, series in series_by_labels.items()
        for name, value in series.items()
    ]
    query = 'count by (alertname) (ALERTS{alertstate="firing"})'
    expected = [
        {"labels": f'{{alertname="Rivven{name}"}}', "value": firing.count(name)} for name in {*firing}
    ]
    return {
        "interval": "1m",
        "input_series": given,
        "promql_expr_test": [{"expr": query, "eval_time": "20m", "exp_samples": expected}],
    }


@pytest.mark.interop
@pytest.mark.slow
def test_one_cause_pages_once_and_still_pages_where_its_own_alert_misses_it(tmp_path):
    stopped = found("NODE_DOWN") | found("UNDER_REPLICATED") | found("NODE_NOT_CHECKED")
    stopped |= {"rivven_cluster_nodes": 3, "rivven_cluster_nodes_alive": 2}
    stopped |= {"rivven_partitions_under_replicated": 5}
    warnings = "NodeMissing", "PartitionsUnderReplicated"
    old_backup = {"rivven_remote_backup_age_seconds": 99, "rivven_remote_backup_interval_seconds": 1}
    incidents = [
        incident(stopped, {"up": 0}, "Down", *warnings),
        incident(stopped, {"up": 1, "rivven_cluster_leased": 0}, "NoQuorum", *warnings),
        incident(stopped, {}, "HealthError", *warnings),  # Service discovery has dropped the node.
        incident(found("NODE_DOWN"), {'up{namespace="other"}': 0}, "Down", "HealthError"),
        incident(found("DISK_HANGS"), {"up": 0}, "Down", "HealthError"),
        incident(found("DISK_FULL"), {"rivven_disk_free_bytes": 1000}, "DiskFull"),
        incident(found("DISK_FULL"), {"rivven_disk_free_bytes": 1 << 30}, "HealthError"),  # A large reserve.
        incident(found("DISK_NEARLY_FULL") | {"rivven_disk_free_bytes": 400 << 20}, {}, "DiskFull"),
        incident(found("JOBS_DEAD") | {'rivven_jobs_dead{group="mails"}': 2}, {}, "JobsDead"),
        incident(found("JOBS_DEAD"), {}, "HealthWarning"),
        incident(found("PARTITIONS_OFFLINE") | {"rivven_partitions_offline": 1}, {}, "PartitionsOffline"),
        incident(
            found("BACKUP_DAMAGED"), {'rivven_remote_faults{reason="backup_damaged"}': 1}, "RemoteFault"
        ),
        incident(found("BACKUP_NOT_CURRENT"), found("BACKUP_OVERDUE") | old_backup, "BackupIsOld"),
        incident(found("CLOCKS_APART"), {"rivven_clock_skew_seconds": 11}, "ClockWrong"),
        incident(found("CLOCKS_APART"), {"rivven_clock_skew_seconds": 3}, "HealthWarning"),
        incident(
            found("RESTART_IN_DOUBT"), {'rivven_restart_verdict{verdict="unknown"}': 1}, "RestartUnchecked"
        ),
    ]
    check_rules(tmp_path, incidents)


@pytest.mark.interop
@pytest.mark.slow
def test_alerts_know_the_processes_of_a_machine_as_targets_of_their_own(tmp_path):
    first, second, third = (f'instance="a:{port}"' for port in (9094, 9104, 9114))
    serving = {"up": 1, "rivven_cluster_nodes_alive": 3}
    merged = {f'instance="a:9644",node_id="{node}"': serving for node in (1, 1001, 2001)}
    other_cluster = {'instance="b:9094",namespace="other"': serving | {"rivven_cluster_nodes_alive": 1}}
    disk = {"up": 1, "rivven_disk_free_bytes": 1e9, "rivven_log_bytes": 3e9}
    cases = [
        targets({first: serving, second: serving, third: serving} | other_cluster),
        targets(merged),
        targets({first: serving}, "NodeNotScraped"),
        targets({first: serving, third: serving} | other_cluster, "NodeNotScraped"),
        targets({first: serving, second: serving, third: {"up": 0}}, "Down"),
        targets({first: serving, third: {"up": 0}}, "Down", "NodeNotScraped"),
        targets({first: disk, second: disk}, "DiskFilling", "DiskFilling"),
        targets({first: disk, 'instance="b:9094"': disk}),
        targets({'instance="a"': disk, 'instance="b"': disk}),
    ]
    check_rules(tmp_path, cases)


WITHOUT_FINDING = {"RivvenHealthError": "It fires for the findings themselves."}
"""The critical alerts that have no error finding of their own, each with the reason."""


def test_each_critical_alert_has_an_error_finding_or_a_stated_reason():
    critical = {name for name, rule in RULES.items() if rule["labels"]["severity"] == "critical"}
    with_error = {
        alert
        for alert, codes in findings_by_alert(TEXT).items()
        if any(registered_codes()[code].severity == "error" for code in codes)
    }
    assert critical - with_error == WITHOUT_FINDING.keys()


def test_general_rules_leave_out_exactly_the_codes_with_an_alert_that_is_as_urgent():
    general = {"error": RULES["RivvenHealthError"], "warning": RULES["RivvenHealthWarning"]}
    covered = set()
    for alert, codes in findings_by_alert(TEXT).items():
        for code in codes:
            own, replaced = RULES[alert], general[registered_codes()[code].severity]
            assert own["labels"]["severity"] in ("critical", replaced["labels"]["severity"]), code
            assert int(own["for"].removesuffix("m")) <= int(replaced["for"].removesuffix("m")), code
            assert re.search(rf"\b{code}\b", replaced["expr"]), code
            covered.add(code)
    conditional = set(re.findall(r'unless \(rivven_findings\{code="(\w+)"', TEXT))
    assert excluded_codes(TEXT) | conditional == covered


def test_the_manual_explains_every_alert():
    page = (ROOT / "docs/reference/alerts.md").read_text()
    rows = re.findall(r"^\| `(Rivven\w+)` \| (\w+) \| [\w ]+ \| (.+?) \| .+ \|$", page, re.MULTILINE)
    assert rows == [
        (name, rule["labels"]["severity"], rule["annotations"]["summary"]) for name, rule in RULES.items()
    ]
