"""Disks that are full, slow, or hang."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Final

from rivven_shared.cluster_findings.probe import Probe, entry_of
from rivven_shared.findings import Finding, FindingCode, Severity

if TYPE_CHECKING:
    from rivven_shared.admin_answers import NodeInfo

DISK_FULL: Final = FindingCode(
    "DISK_FULL",
    Severity.ERROR,
    "disk",
    "A node's disk has less free space than `log.dir.reserve.bytes`, so the node rejects writes.",
    "free disk space, reduce a topic's retention, or delete a topic",
)
DISK_HANGS: Final = FindingCode(
    "DISK_HANGS",
    Severity.ERROR,
    "disk",
    "An fsync on a node's disk hangs.",
    "check the device and the kernel's log; the node resumes automatically once the disk responds",
)
DISK_SLOW: Final = FindingCode(
    "DISK_SLOW",
    Severity.WARNING,
    "disk",
    "A node's disk has a high fsync latency, which delays writes.",
    "check the device, and which other processes use it",
)

CODES: Final = (DISK_FULL, DISK_HANGS, DISK_SLOW)

STALLING_MS: Final = 2_000
"""Syncs that take this long can cost a node its quorum."""


def is_lagging(node: NodeInfo) -> bool:
    return node.get("disk") in ("slow", "hanging")


def is_stalling(node: NodeInfo) -> bool:
    return (node.get("sync_ms") or 0) >= STALLING_MS


def lagging_disks(nodes: Sequence[NodeInfo]) -> Iterator[Finding]:
    for node in filter(is_lagging, nodes):
        disk, seconds = f"the disk of node {node['id']}", (node["sync_ms"] or 0) / 1000
        if node["disk"] == "slow":
            yield DISK_SLOW.finding(f"{disk} is slow: a sync takes {seconds:.1f} s", nodes=[node["id"]])
        else:
            text = f"{disk} hangs: a sync has not returned for {seconds:.0f} s"
            yield DISK_HANGS.finding(text, nodes=[node["id"]])


def full_disks(nodes: Sequence[NodeInfo]) -> Iterator[Finding]:
    for node in nodes:
        if node.get("disk_full"):
            yield DISK_FULL.finding(
                f"the disk of node {node['id']} is full: it has less free space than log.dir.reserve.bytes,"
                " and rejects writes",
                nodes=[node["id"]],
            )


def with_own_disk(node: NodeInfo, probe: Probe) -> NodeInfo:
    """Returns a node's entry with the disk figures of its own answer, if its heartbeats brought none."""
    answer = probe.statuses.get(node["id"])
    if answer is None or node.get("disk"):
        return node
    own = entry_of(node["id"], answer)
    if own is None or "disk" not in own:
        return node
    if not (is_stalling(own) or answer["quorum"]):
        return node  # The node is cut off, whatever its disk does.
    return {**node, "disk": own["disk"], "sync_ms": own["sync_ms"]}
