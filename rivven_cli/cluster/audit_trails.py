"""What the commands that give up a node do about its audit trail."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

import click

from rivven_cli.output import warn
from rivven_cli.session import CliSession
from rivven_client.admin import rest
from rivven_client.failures import ClientFailed

save_option = click.option(
    "--save-trail",
    "trail_folder",
    type=click.Path(path_type=Path, file_okay=False),
    metavar="DIR",
    help="First save each node's audit trail there, like `rivven audit save`. If that fails, the node is "
    "not removed.",
)


def unsaved_trail_warnings(session: CliSession, nodes: Sequence[int]) -> list[str]:
    """Returns a warning for each of these nodes whose disk has audit lines that are not saved."""
    try:
        trails = rest.audit_trails(session.admin)["items"]
    except ClientFailed:
        return [f"the audit trail of node {node} is on its disk, and may not be saved" for node in nodes]
    return [
        trail["unsaved"]
        for trail in trails
        if trail["node"] in nodes and trail["state"] == "member" and trail["unsaved"]
    ]


def remaining_trails_text(session: CliSession, node: int) -> str:
    """Returns the rest of the sentence that calls a drained node empty."""
    removal = f"next: rivven cluster remove {node}"
    if unsaved_trail_warnings(session, [node]):
        return f" but for its audit trail; {removal} --save-trail DIR"
    return f"; {removal}"


def warn_of_trails(session: CliSession, nodes: Sequence[int]) -> list[str]:
    """Warns of the audit lines that would leave with these nodes, and returns the warnings."""
    warnings = unsaved_trail_warnings(session, nodes)
    for warning in warnings:
        warn(f"warning: {warning}")
    if warnings:
        warn("hint: before the disk is destroyed, run `rivven audit save DIR --from DATA_DIR/audit` there")
    return warnings


def save_trails(session: CliSession, nodes: Sequence[int], folder: Path) -> list[str]:
    """Saves the trails of running nodes, and returns the warnings of what remains. Raises CommandFailed."""
    from rivven_cli.audit.save_trail import FROM_DISK, save_from_running_node

    warnings = []
    for copy in save_from_running_node(session, folder, nodes):
        warn(str(copy))
        warnings.append(f"only the disk of node {copy.node} has its audit trail after {copy.until}")
        warn(f"warning: {warnings[-1]}")
    warn(f"hint: once the node has ended, {FROM_DISK.replace(' DIR ', f' {folder} ', 1)}")
    return warnings
