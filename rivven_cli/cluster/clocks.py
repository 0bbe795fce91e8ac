"""`rivven cluster trust-clock`, and what `cluster status` says about clocks."""

from __future__ import annotations

import time
from collections.abc import Iterator
from datetime import UTC, datetime
from typing import Any

import click

from rivven.text import duration_text
from rivven_cli.exits import CommandFailed, Exit
from rivven_cli.output import (
    confirm,
    dry_run_option,
    output_option,
    report_done,
    report_dry_run,
    warn,
    yes_option,
)
from rivven_cli.session import CliSession, pass_session
from rivven_client.admin import rest
from rivven_shared.listing import format_nodes

CLOCKS_APART_MS = 2_000
"""The clock skew above which the status warns. The measured skew includes a heartbeat's travel time."""
WITNESS_MS = 60_000
"""The largest difference at which `rivven cluster trust-clock` takes a node's clock to agree with this
machine's."""


@click.command("trust-clock")
@click.argument("node", type=click.IntRange(0), required=False)
@yes_option
@dry_run_option
@output_option
@pass_session
def trust_clock(session: CliSession, node: int | None, yes: bool, dry_run: bool, output: str) -> None:
    """Confirm that NODE's clock is correct, so that time-based deletion resumes immediately.

    Without NODE, it chooses a node whose clock agrees with this machine's.
    """
    found = rest.trust_clock(session.admin, body={"node_id": node, "dry_run": True})
    own_ms = time.time_ns() // 1_000_000
    clocks = {each["id"]: each["clock_ms"] for each in found["nodes"] if each["clock_ms"] is not None}
    if node is None:
        node = min(clocks, key=lambda key: abs(clocks[key] - own_ms))
        if abs(clocks[node] - own_ms) > WITNESS_MS:
            shown = "; ".join(
                f"node {key} says {_date(clocks[key])}" if key in clocks else f"node {key} does not answer"
                for key in (each["id"] for each in found["nodes"])
            )
            raise CommandFailed(
                f"no node's clock agrees with this machine's, which shows {_date(own_ms)}: {shown}",
                "set the clocks, or name the right one: rivven cluster trust-clock NODE",
                Exit.REFUSED,
            )
    now_ms = clocks.get(node, found["now_ms"])
    change = f"go by the clock of node {node}, which says {_date(now_ms)}"
    if abs(now_ms - own_ms) > WITNESS_MS:
        warn(f"the clock of node {node} is {_describe_offset(now_ms - own_ms)} this machine's")
    if dry_run:
        report_dry_run(output, change, found | {"node_id": node, "now_ms": now_ms})
        return
    confirm(f"Shall the nodes {change}? What has expired by then is deleted for good.", yes)
    found = rest.trust_clock(session.admin, body={"node_id": node})
    for each in found["nodes"]:
        if each["clock_ms"] is None:
            warn(f"node {each['id']} did not answer, and was not told")
    held = any(each["doubt"] for each in found["nodes"])
    message = f"the nodes {change}" if held else "no node held anything back, so nothing has changed"
    report_done(output, message, found | {"dry_run": False})


def clock_advice(nodes: list[dict[str, Any]], leader: int | None) -> Iterator[tuple[str, str]]:
    """Yields each problem with a node's clock, together with what the operator should do about it."""
    machines = {node["id"]: node for node in nodes if node["version"] and node.get("beside") is None}
    for number, node in machines.items():
        offset, clock = node["clock_offset_ms"] or 0, node.get("clock") or {}
        if abs(offset) > CLOCKS_APART_MS:
            wrong, other = number, "the majority's" if len(machines) > 2 else f"that of node {leader}"
            # Two machines are compared with the controller, so its own leap would blame the other.
            if len(machines) == 2 and leader in machines and _has_clock_jumped(machines[leader], -offset):
                wrong, offset, other = leader, -offset, f"that of node {number}"
            yield f"the clock of node {wrong} is {_describe_offset(offset)} {other}", "set all by NTP"
        if leap := clock.get("leap_ms"):
            way, ago = "ahead" if leap > 0 else "back", duration_text(clock["leap_age_seconds"] * 1000)
            yield (
                f"the clock of node {number} leaped {duration_text(abs(leap))} {way}, {ago} ago",
                "look at its time service",
            )
        if clock.get("doubt") == "leap":
            yield (
                f"node {number} holds back what its clock's leap would delete,"
                f" for {duration_text(clock['hold_seconds'] * 1000)} more",
                f"if its clock is right, and you cannot wait: rivven cluster trust-clock {number}",
            )
    if waiting := [
        key for key, node in machines.items() if (node.get("clock") or {}).get("doubt") == "dispute"
    ]:
        yield (
            f"deletion by age waits on {format_nodes(waiting)},"
            " because no majority of the machines agrees on the time",
            "start missing nodes and set the clocks, or name a right one: rivven cluster trust-clock NODE",
        )


def _has_clock_jumped(node: dict[str, Any], by_ms: int) -> bool:
    leap_ms: int = (node.get("clock") or {}).get("leap_ms", 0)
    return abs(leap_ms - by_ms) < abs(by_ms) / 2


def _describe_offset(ms: int) -> str:
    return f"{duration_text(abs(ms))} {'ahead of' if ms > 0 else 'behind'}"


def _date(ms: int) -> str:
    return f"{datetime.fromtimestamp(ms // 1000, UTC):%Y-%m-%d %H:%M:%S} UTC"
