"""Fetches the broker's findings, for `cluster status` and `doctor`.

A node of 0.7.0 or older has none. The command then fetches that node's views, and calls the same judges as a
newer broker does.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Iterator
from dataclasses import replace
from functools import partial

from rivven_cli.cluster.configuration import fetch_config_check
from rivven_cli.cluster.restarts import WAIT_SECONDS, fetch_restart_verdicts, fresh_verdicts
from rivven_cli.session import CliSession
from rivven_client.admin import rest
from rivven_client.failure_codes import FailureCode
from rivven_client.failures import ClientFailed, FailureKind
from rivven_shared.backup_findings import judge_backup
from rivven_shared.cluster_findings.judge import judge_cluster
from rivven_shared.config_findings import ALL_NODES, CONFIG_UNKNOWN, judge_configuration
from rivven_shared.expiry_findings import judge_expiries
from rivven_shared.findings import Finding, FindingCode, gravest_first
from rivven_shared.registry_findings import CHECK_FAILED, NODE_TOO_OLD
from rivven_shared.restart_findings import (
    RESTART_CODES,
    RESTART_NOT_CHECKED,
    is_still_checking,
    judge_restarts,
)

_TOO_OLD = "their version does not report this"
_LONGEST_SECONDS = 90.0
"""The most time that the route gives its checks."""


def fetch_findings(session: CliSession, *, thorough: bool = False) -> list[Finding]:
    """Returns all findings, the gravest first. It needs Describe on the cluster. Raises ClientFailed."""
    began = time.monotonic()
    # A longer --timeout lets the costly checks search further.
    seconds = min(max(session.timeout_s, WAIT_SECONDS), _LONGEST_SECONDS) if thorough else WAIT_SECONDS
    query = {"thorough": str(thorough).lower(), "wait_secs": f"{seconds:g}"}
    try:
        report = rest.findings(session.admin_with_timeout(seconds + 10), query=query)
    except ClientFailed as failure:
        if failure.kind is not FailureKind.NOT_FOUND:
            raise
        return gravest_first(_findings_of_old_node(session, thorough=thorough))
    found = [Finding.from_json(item) for item in report["findings"]]
    if thorough and any(map(is_still_checking, found)):
        # A node with many keys needs longer than one request. This joins the runs that the request began.
        return with_judged_anew(found, RESTART_CODES, judge_restarts(fresh_verdicts(session, since=began)))
    return found


def is_from_old_node(found: Iterable[Finding]) -> bool:
    """Whether the answering node had no findings, so that these are only the judgements of its views."""
    return any(each.code == NODE_TOO_OLD.name and not each.nodes for each in found)


def with_judged_anew(
    found: Iterable[Finding], codes: Iterable[FindingCode], judged: Iterable[Finding]
) -> list[Finding]:
    """Replaces the findings with these codes by those that their judge has given for a better answer."""
    names = {code.name for code in codes}
    new = [each for each in judged if each.code in names]
    kept = [each for each in found if each.code not in names]
    return gravest_first(new + kept)


def unanswered_check(area: str, failure: ClientFailed) -> Finding:
    """Says that a request for findings or for a view has failed. It may have hidden an error."""
    finding = CHECK_FAILED.finding(failure.reason, subject=ALL_NODES)
    return replace(finding, area=area, unhealthy=True)


def _findings_of_old_node(session: CliSession, *, thorough: bool) -> Iterator[Finding]:
    yield NODE_TOO_OLD.finding("the answering node's version lacks most checks")
    if session.admin.find_realm():
        return  # The views are the operator's, and a refused request would be audited as a denial.
    views: dict[str, Callable[[CliSession], Iterable[Finding]]] = {
        "restart": partial(_of_restarts, thorough=thorough),
        "cluster": _of_cluster,
        "config": _of_configuration,
        "expiry": _of_expiries,
        "backup": _of_backup,
    }
    for area, judge_view in views.items():
        try:
            yield from judge_view(session)
        except ClientFailed as failure:
            if failure.kind is not FailureKind.NOT_FOUND:  # A still older node lacks that view too.
                yield unanswered_check(area, failure)


def _of_restarts(session: CliSession, *, thorough: bool) -> Iterable[Finding]:
    nodes = fresh_verdicts(session) if thorough else fetch_restart_verdicts(session, "latest")
    if not nodes:
        return [RESTART_NOT_CHECKED.finding(_TOO_OLD, subject=ALL_NODES)]
    return judge_restarts(nodes)


def _of_cluster(session: CliSession) -> Iterable[Finding]:
    status = rest.cluster_status(session.admin)
    return judge_cluster(status) if "nodes" in status else ()


def _of_configuration(session: CliSession) -> Iterable[Finding]:
    check = fetch_config_check(session)
    if check is None:
        text = f"it is unknown whether the nodes have applied their configuration: {_TOO_OLD}"
        return [CONFIG_UNKNOWN.finding(text, subject=ALL_NODES, remedy="upgrade them")]
    return judge_configuration(check)


def _of_expiries(session: CliSession) -> Iterable[Finding]:
    return judge_expiries(rest.expiries(session.admin))


def _of_backup(session: CliSession) -> Iterable[Finding]:
    try:
        return judge_backup(rest.remote_status(session.admin))
    except ClientFailed as failure:
        if failure.code != FailureCode.NO_BUCKET:
            raise
        return ()
