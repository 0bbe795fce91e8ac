"""Clocks that differ or have leaped, and the deletion by age that waits for them."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Final

from rivven_shared.durations import duration_text
from rivven_shared.findings import Finding, FindingCode, Severity
from rivven_shared.listing import format_nodes

if TYPE_CHECKING:
    from rivven_shared.admin_answers import ClockInfo, NodeInfo

CLOCKS_APART: Final = FindingCode(
    "CLOCKS_APART",
    Severity.WARNING,
    "cluster",
    "A node's clock is more than 2 seconds from that of the others.",
    "synchronize all clocks with NTP",
)
CLOCK_LEAPED: Final = FindingCode(
    "CLOCK_LEAPED",
    Severity.NOTE,
    "cluster",
    "A node's clock has jumped within the last hour.",
    "check the node's NTP service",
)
DELETION_HELD: Final = FindingCode(
    "DELETION_HELD",
    Severity.ERROR,
    "cluster",
    "A node has paused time-based retention, because its clock has jumped or no majority agrees on the time.",
    "start missing nodes and set the clocks, or confirm that one node's clock is correct: rivven cluster"
    " trust-clock NODE",
)

CODES: Final = (CLOCKS_APART, CLOCK_LEAPED, DELETION_HELD)

APART_MS: Final = 2_000
"""The measured offset includes a heartbeat's travel time."""


def describe_offset(ms: int) -> str:
    return f"{duration_text(abs(ms))} {'ahead of' if ms > 0 else 'behind'}"


def clock_findings(nodes: Sequence[NodeInfo], leader: int | None) -> Iterator[Finding]:
    machines = {node["id"]: node for node in nodes if node["version"] and node.get("beside") is None}
    disputing = []
    for node_id, node in machines.items():
        if abs(offset := node["clock_offset_ms"] or 0) > APART_MS:
            yield _apart(node_id, offset, machines, leader)
        if clock := node.get("clock"):
            yield from _leap_findings(node_id, clock)
            if clock.get("doubt") == "dispute":
                disputing.append(node_id)
    if disputing:
        yield DELETION_HELD.finding(
            f"time-based retention is paused on {format_nodes(disputing)}, because no majority of the"
            " machines agrees on the time",
            nodes=disputing,
        )


def _apart(node_id: int, offset: int, machines: Mapping[int, NodeInfo], leader: int | None) -> Finding:
    wrong = node_id
    other = "the majority's" if len(machines) > 2 else f"that of node {leader}"
    # Two machines are compared with the controller, so its own leap would blame the other.
    controller = None if leader is None else machines.get(leader)
    if len(machines) == 2 and controller is not None and _has_leaped(controller, -offset):
        wrong, offset, other = controller["id"], -offset, f"that of node {node_id}"
    text = f"the clock of node {wrong} is {describe_offset(offset)} {other}"
    return CLOCKS_APART.finding(text, nodes=[wrong])


def _has_leaped(node: NodeInfo, by_ms: int) -> bool:
    clock = node.get("clock")
    return clock is not None and abs(clock["leap_ms"] - by_ms) < abs(by_ms) / 2


def _leap_findings(node_id: int, clock: ClockInfo) -> Iterator[Finding]:
    if leap := clock["leap_ms"]:
        way = "ahead" if leap > 0 else "back"
        ago = duration_text(clock["leap_age_seconds"] * 1000)
        text = f"the clock of node {node_id} jumped {duration_text(abs(leap))} {way}, {ago} ago"
        yield CLOCK_LEAPED.finding(text, nodes=[node_id])
    if clock.get("doubt") == "leap":
        yield DELETION_HELD.finding(
            f"node {node_id} delays the deletion of data that expired only because its clock jumped, for"
            f" {duration_text(clock['hold_seconds'] * 1000)} more",
            nodes=[node_id],
            remedy=f"if its clock is right, and you cannot wait: rivven cluster trust-clock {node_id}",
        )
