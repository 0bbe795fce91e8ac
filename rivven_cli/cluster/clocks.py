"""`rivven cluster trust-clock`."""

from __future__ import annotations

import time
from datetime import UTC, datetime

import click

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
from rivven_shared.cluster_findings.clocks import describe_offset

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
        warn(f"the clock of node {node} is {describe_offset(now_ms - own_ms)} this machine's")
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


def _date(ms: int) -> str:
    return f"{datetime.fromtimestamp(ms // 1000, UTC):%Y-%m-%d %H:%M:%S} UTC"
