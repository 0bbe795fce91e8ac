"""Racks and machines whose loss would stop the cluster, or a part of it."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Final

from rivven_shared.cluster_findings.partitions import format_count
from rivven_shared.findings import Finding, FindingCode, Severity

if TYPE_CHECKING:
    from rivven_shared.admin_answers import ClusterInfo, NodeInfo

RACK_CRITICAL: Final = FindingCode(
    "RACK_CRITICAL",
    Severity.WARNING,
    "cluster",
    "There are three or more racks, but the loss of one would stop elections, commits or writes.",
    "rivven cluster rebalance; if that moves nothing, add nodes in other racks, or lower min.insync.replicas",
    unhealthy=True,
)
TOO_FEW_MACHINES: Final = FindingCode(
    "TOO_FEW_MACHINES",
    Severity.NOTE,
    "cluster",
    "There are fewer than three machines, or only two racks, so the loss of one can stop the cluster.",
    "add nodes with `rivven setup --add` or `rivven cluster join`",
)

CODES: Final = (RACK_CRITICAL, TOO_FEW_MACHINES)

ENOUGH: Final = 3
"""Of two machines or racks, one always has at least half of the voters, and of a partition's replicas."""


def count_machines(nodes: Sequence[NodeInfo]) -> int:
    """A node that runs beside another shares its machine, and would be lost with it."""
    return sum(node.get("beside") is None for node in nodes if node["version"])


def few_machines(nodes: Sequence[NodeInfo]) -> Iterator[Finding]:
    if count_machines(nodes) < ENOUGH:
        is_shared = any(node["version"] and node.get("beside") is not None for node in nodes)
        what = "machines" if is_shared else "nodes"
        remedy = TOO_FEW_MACHINES.remedy
        if is_shared and count_machines(nodes) == 1:  # `rivven setup --add` refuses such a machine.
            remedy = "add machines by hand: see 'Grow from one node' in docs/operate/cluster.md"
        yield TOO_FEW_MACHINES.finding(f"tolerating a failure needs at least three {what}", remedy=remedy)


def weak_racks(status: ClusterInfo) -> Iterator[Finding]:
    racks = {node["rack"] for node in status["nodes"] if not node["draining"]} - {None}
    for weak in status.get("weak_racks", ()):
        stopped, remedies = [], []
        if weak["voters"]:
            stopped.append("elections and all changes, because it has most of the voters")
            remedies.append("add nodes in other racks, and the voters are redistributed automatically")
        if weak["internal"]["count"]:
            stopped.append(
                f"commits and transactions, in internal topics: {format_count(**weak['internal'])}"
            )
        if weak["topics"]["count"]:
            stopped.append(f"writes with acks=all to topics: {format_count(**weak['topics'])}")
        if weak["internal"]["count"] or weak["topics"]["count"]:
            remedies.append(RACK_CRITICAL.remedy)
        text = f"the loss of rack {weak['rack']} would stop {'; and '.join(stopped)}"
        if len(racks) >= ENOUGH:
            yield RACK_CRITICAL.finding(text, remedy="; ".join(remedies))
        else:
            yield TOO_FEW_MACHINES.finding(text, remedy="add a node in a third rack")
