"""The check of `rivven doctor` for whether each node would start again."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

from rivven_cli.cluster.restarts import fresh_verdicts
from rivven_cli.doctor.configuration import config_findings
from rivven_cli.doctor.findings import FAILED, SKIPPED, WARNING, CheckFinding
from rivven_cli.exits import Exit
from rivven_cli.session import CliSession
from rivven_client.failures import ClientFailed, FailureKind
from rivven_shared.restart_findings import restart_objections

if TYPE_CHECKING:
    from rivven_shared.admin_answers import NodeRestart

_NOT_ASKED = {"down": "it is down", "unsupported": "its version does not tell"}


def restart_findings(session: CliSession) -> Iterator[CheckFinding]:
    """Has every node check now. There is no result for a tenant, or without the Admin API."""
    from rivven_client.admin.own_rights import is_allowed

    if not session.connection.profile.admin_url:
        return
    try:
        # Both are asked first, because a refused request for the check would be audited as a denial.
        if not is_allowed(session.connection, "describe", "cluster"):
            raise ClientFailed("it needs Describe on the cluster", FailureKind.DENIED)
        if session.admin.find_realm():
            return
        nodes = fresh_verdicts(session)
    except ClientFailed as failure:
        yield CheckFinding("restart", "the nodes", SKIPPED, failure.reason)
        return
    if not nodes:
        yield CheckFinding("restart", "the nodes", SKIPPED, "their version does not tell")
    for node in nodes:
        yield from _node_findings(node)
    yield from config_findings(session)  # It takes the same right.


def _node_findings(node: NodeRestart) -> Iterator[CheckFinding]:
    tried = f"node {node['id']}"
    if node["verdict"] == "would_start":
        yield CheckFinding("restart", tried, found="would start again")
    elif node["verdict"] in _NOT_ASKED:
        yield CheckFinding("restart", tried, SKIPPED, _NOT_ASKED[node["verdict"]])
    result = FAILED if node["verdict"] == "would_fail" else WARNING
    for each in restart_objections(node):
        yield CheckFinding("restart", tried, result, each.text, each.remedy, Exit.CLUSTER)
