"""Presents findings as the `advice` of `rivven cluster status`: each problem, with the next step."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import TYPE_CHECKING, TypedDict

from rivven_shared.findings import Finding, Severity
from rivven_shared.listing import format_nodes
from rivven_shared.restart_findings import RESTART_IN_DOUBT, RESTART_WOULD_FAIL

if TYPE_CHECKING:
    from rivven_shared.admin_answers import ClusterInfo

_NAMES_A_NODE = re.compile(r"\bnodes? \d")


class Advice(TypedDict):
    """One entry of the field `advice`."""

    problem: str
    next: str
    code: str
    severity: str


def advice_of(findings: Sequence[Finding], status: ClusterInfo) -> list[Advice]:
    shown = [each for each in findings if not _follows_from_absence(each, status)]
    # Objections to a restart come first, because much of the other advice is to restart a node.
    shown.sort(key=lambda each: each.code not in (RESTART_WOULD_FAIL.name, RESTART_IN_DOUBT.name))
    return [
        Advice(
            problem=_sentence(each, status), next=each.remedy, code=each.code, severity=each.severity.value
        )
        for each in shown
    ]


def _follows_from_absence(finding: Finding, status: ClusterInfo) -> bool:
    """Every check says that it cannot ask an absent node. One other finding says why it is absent."""
    if finding.severity is not Severity.UNKNOWN or not finding.nodes:
        return False
    if status["quorum"]:
        absent = {node["id"] for node in status["nodes"] if node["state"] != "up"}
    else:
        absent = {node["id"] for node in status["nodes"]} - {status["node_id"]}
    return absent.issuperset(finding.nodes)


def _sentence(finding: Finding, status: ClusterInfo) -> str:
    """Returns the text, after the subject and the nodes unless it names them."""
    sentence = finding.text
    if finding.area != "config" and finding.subject not in sentence:
        sentence = f"{finding.subject}: {sentence}"
    if status["clustered"] and finding.nodes and not _NAMES_A_NODE.search(sentence):
        sentence = f"{format_nodes(finding.nodes)}: {sentence}"
    return sentence
