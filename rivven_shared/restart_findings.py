"""Judges the answer of ``GET /v1/cluster/restart-check``, for the broker and for the command. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from rivven_shared.findings import Finding, FindingCode, Severity

if TYPE_CHECKING:
    from rivven_shared.admin_answers import NodeRestart

RESTART_WOULD_FAIL: Final = FindingCode(
    "RESTART_WOULD_FAIL",
    Severity.ERROR,
    "restart",
    "A running node would fail to start if it were restarted. It may hold the last copy of a key or"
    " certificate, so do not stop it.",
    "fix the reported problem while the node runs; then run `rivven cluster check-restart`",
    exit_code=17,
)
RESTART_IN_DOUBT: Final = FindingCode(
    "RESTART_IN_DOUBT",
    Severity.WARNING,
    "restart",
    "A node may not start again: its key provider is unreachable, or its restart check has no result.",
    "do not restart any node; make the provider reachable, and check again",
    unhealthy=True,
)
RESTART_NOT_CHECKED: Final = FindingCode(
    "RESTART_NOT_CHECKED",
    Severity.UNKNOWN,
    "restart",
    "A node is down, so it cannot say whether it would start again.",
)
RESTART_SAFE: Final = FindingCode(
    "RESTART_SAFE",
    Severity.OK,
    "restart",
    "A running node has passed the restart check, so it would start again if it were restarted.",
)

RESTART_CODES: Final = (RESTART_WOULD_FAIL, RESTART_IN_DOUBT, RESTART_NOT_CHECKED, RESTART_SAFE)

_STILL_CHECKING: Final = "is still checking whether it would start again"


def judge_restarts(nodes: Iterable[NodeRestart]) -> Iterator[Finding]:
    for node in nodes:
        subject, node_ids = f"node {node['id']}", [node["id"]]
        if node["verdict"] == "would_start":
            yield RESTART_SAFE.finding("would start again", subject=subject, nodes=node_ids)
        elif node["verdict"] == "down":
            yield RESTART_NOT_CHECKED.finding("it is down", subject=subject, nodes=node_ids)
        else:
            yield from map(_with_next_check, restart_objections(node))


def _with_next_check(objection: Finding) -> Finding:
    """Most fronts show the latest verdict, which outlasts a repair by up to a minute."""
    if objection.code != RESTART_WOULD_FAIL.name:
        return objection
    return replace(objection, remedy=f"{objection.remedy}; then run `rivven cluster check-restart`")


def is_still_checking(finding: Finding) -> bool:
    return finding.code == RESTART_IN_DOUBT.name and finding.text.endswith(_STILL_CHECKING)


def restart_objections(node: NodeRestart) -> Iterator[Finding]:
    """Yields each thing that speaks against a node's restart."""
    name, node_ids = f"node {node['id']}", [node["id"]]
    if node["verdict"] == "checking":
        text = f"{name} {_STILL_CHECKING}"
        yield RESTART_IN_DOUBT.finding(text, subject=name, nodes=node_ids, remedy="ask again")
    for problem in node["problems"]:
        if problem["unreachable"]:
            code, opening = RESTART_IN_DOUBT, f"do not restart {name} while its key provider is unreachable"
        elif node["verdict"] == "would_fail":
            code, opening = RESTART_WOULD_FAIL, f"do not restart {name}, it would not start again"
        else:
            code, opening = RESTART_IN_DOUBT, f"it is unknown whether {name} would start again"
        reason = problem["reason"].replace("\n", "; ")  # A file's mistakes come one to a line.
        text = f"{opening}: {reason}"
        yield code.finding(text, subject=name, nodes=node_ids, remedy=problem["hint"])
