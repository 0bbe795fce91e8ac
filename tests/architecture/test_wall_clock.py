"""The places of the broker that may decide something by the wall clock. Merely dating needs no entry.

A duration belongs on `monotonic`, and what is destroyed by age on `expiry_ms`: see `rivven_shared/clock.py`.
"""

from __future__ import annotations

import ast
from collections.abc import Callable, Iterator
from fnmatch import fnmatch

import pytest

from tests.architecture.source import Module, select

READ_THE_MACHINE = {
    "is the clock": "core.agreed_clock",
    "report the machine's clock, or warn of it": """
        app.clock_skew_monitor app.host_checks app.serve cluster.membership.heartbeats""",
    "run without a broker, and delete nothing by age": """
        app.cluster_setup app.container app.dev_cluster app.metadata app.offline.password_reset
        app.processes.supervisor
        features.tiered_storage.backup.folder_import
        features.tiered_storage.backup.restore features.tiered_storage.backup.restored_directory
        features.tiered_storage.rehearsal.disk_copy features.tiered_storage.rehearsal.preparation
        testing.*""",
    "judge a certificate, as OpenSSL does": "peers.network peers.tls_setup",
    "judges the end of an account, which is a date in the directory": "ldap.provider",
    "date a figure": "http.metrics_exposition telemetry.loop_stalls",
    "use only the monotonic clock": """
        api.advertised_topology features.registry.record_codec identity.providers.provider_account
        remote.folder.worker""",
    "notices that a file has changed": "core.watched_files",
    "pauses logins across restarts; a step of the clock costs one more login": "keys.refused_start",
    "keep or judge a segment's time, which `set_segment_mtime` has taken from the broker's clock": """
        log.compaction.swap log.truncated_data log.files log.retention log.wal_replay""",
    "pass a file's time on as its object's": "remote.folder.files remote.folder.objects",
    "judge the bucket server's times against `expiry_ms`": "remote.probe remote.remote_log",
}
"""By reason: the modules that read a time on which no majority has agreed."""

JUDGE_BY_THE_DATE = {
    "judge credentials, whose ends are dates": """
        api.connection_session cluster.metadata.tenants.realms cluster.metadata.token_records
        cluster.metadata.tokens
        features.tenants.exchanged_tokens features.tenants.routes.token_exchange features.transforms.service
        http.admin.authentication http.admin.audit.exposed_tokens http.admin.access.tokens http.console.logins
        identity.* peers.network server.listener tls.*""",
    "apply dates that clients, policies or operators have given; a mistake is undone with the clock": """
        api.share.partition_reader api.topic_log_access api.transaction_admin api.invalid_timestamps
        features.caches.index http.admin.messaging.transactions records.job_delays records.validation
        features.rest.produce rights.cedar.engine""",
    "show an age or a period": """
        api.quorum background.usage_history features.tenants.usage.audit_events
        features.tiered_storage.backup.bucket_check features.tiered_storage.backup.copy_status
        features.tiered_storage.start
        features.tiered_storage.backup.writer http.admin.messaging.source_connectors http.console.transactions
        http.views.lag_explanation http.metrics_exposition telemetry.usage_history transactions.service""",
    "notice a wrong clock, or a date that one has written": """
        audit.file_sink core.timestamp_ages core.agreed_clock features.bridges.partition_mirror groups.offsets
        groups.share.groups log.compaction.compactor log.retention records.cache_entries
        transactions.markers""",
    "announce ends, which are dates": """
        app.credential_expiry core.credential_expiries http.admin.cluster.credential_expiries""",
    "count jobs for a preview, and change nothing": """
        features.dead_letters.affected_jobs groups.share.open_jobs http.views.job_previews""",
    "gives runners time before it reports them missing; too early does no harm": """
        cluster.metadata.transforms features.transforms.health_checks""",
    "pauses between early counts; too early does no harm": "audit.decision_counts",
    "pauses logins across restarts; a step of the clock costs one more login": "keys.refused_start",
    "date counts, estimate growth, or repeat a look or a warning; too early does no harm": """
        app.audit.audit_retention audit.flood_guard audit.repeated_change_counts audit.disk_space
        audit.login_counts features.tenants.audit.writer""",
    "renews copied offsets by their stored date; too early does no harm": "features.bridges.node_calls",
    "notice that the machine has slept": "audit.trail cluster.membership.heartbeats",
    "roll, rotate or sweep by a stored date; too early does no harm": """
        cluster.metadata.erasure_rules cluster.metadata.bucket_folders keys.keks log.bulk_append
        log.partition_log log.retention_bound log.segment_roll log.writer remote.manifest_writer""",
    "are pure, and get another reading under this name": """
        log.compaction.batch log.compaction.plan machine.timers""",
}
"""By reason: the modules that compare `now_ms` with something, or subtract it."""

_RAW = r"time\.time(_ns)?|datetime\.(datetime|date)\.(now|utcnow|today)|.*\.SystemClock|.*\.own\.now_ms"
_FILE_TIMES = ("st_mtime", "st_mtime_ns", "getmtime", "modified_ms")


def raw_reads(module: Module) -> Iterator[int]:
    yield from (line for line, _ in module.uses_of(_RAW))
    yield from (n.lineno for n in module.of(ast.Attribute) if n.attr in _FILE_TIMES)


def _is_the_date(node: ast.AST) -> bool:
    match node:
        case ast.Call(func=ast.Name(id="abs" | "min" | "max" | "round" | "int"), args=arguments):
            return any(map(_is_the_date, arguments))
        case ast.Call(func=inner):
            return _is_the_date(inner)
        case ast.BinOp(left=left, right=right):
            return _is_the_date(left) or _is_the_date(right)
        case ast.Name(id=name) | ast.Attribute(attr=name):
            return name.lstrip("_") in ("now_ms", "date_ms")
    return False


def judgements(module: Module) -> Iterator[int]:
    for node in module.of(ast.Compare, ast.BinOp):
        match node:
            case ast.Compare(ops=[ast.Is() | ast.IsNot()]):
                pass
            case ast.Compare(left=left, comparators=others) if any(map(_is_the_date, (left, *others))):
                yield node.lineno
            case ast.BinOp(op=ast.Sub()) if _is_the_date(node):
                yield node.lineno


@pytest.mark.parametrize(("find", "listed"), [(raw_reads, READ_THE_MACHINE), (judgements, JUDGE_BY_THE_DATE)])
def test_only_the_listed_modules_decide_by_the_wall_clock(
    find: Callable[[Module], Iterator[int]], listed: dict[str, str]
) -> None:
    patterns = [f"rivven.{name}" for names in listed.values() for name in names.split()]
    found = {name: lines for name, module in select("rivven").items() if (lines := sorted(set(find(module))))}
    assert not {name: found[name] for name in found if not any(fnmatch(name, each) for each in patterns)}
    assert not [each for each in patterns if not any(fnmatch(name, each) for name in found)], "remove them"


@pytest.mark.parametrize(
    ("text", "raw", "judges"),
    [
        ("import time\nstamp = time.time()", True, False),
        ("age = os.stat(path).st_mtime", True, False),
        ("due = self._clock.now_ms() + PAUSE_MS > until_ms", False, True),
        ("limit = now_ms - keep_ms", False, True),
        ("event = Event(at_ms=clock.now_ms())\nlimit = clock.expiry_ms() - keep_ms", False, False),
    ],
)
def test_wall_clock_check_distinguishes_raw_reads_from_decisions(text: str, raw: bool, judges: bool) -> None:
    module = Module("rivven.example", "rivven/example.py", text)
    assert (any(raw_reads(module)), any(judgements(module))) == (raw, judges)
