"""`rivven keys move`: moves the keys to another key provider, and says what still needs the old one."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

import click

from rivven_cli.exits import Exit
from rivven_cli.output import dry_run_option, output_option, report_done
from rivven_cli.session import CliSession, pass_session
from rivven_client.admin import rest

if TYPE_CHECKING:
    from rivven_shared.admin_answers import NodeMoveInfo

MOVE_SECONDS = 130.0
"""The broker answers within 120 s."""


@click.command("move")
@dry_run_option
@output_option
@pass_session
def move(session: CliSession, dry_run: bool, output: str) -> int:
    """Move the keys to another key provider, while the broker runs; no record is rewritten.

    First name the new provider in each node's configuration file, and put the old one's settings under
    storage.encryption.previous. No restart is needed. Exits with code 9 while a node, an erasure or the
    backup in the bucket still needs the old provider; in that case, run it again later.
    """
    admin = session.admin_with_timeout(MOVE_SECONDS)
    result = rest.move_keys(admin.dry_run() if dry_run else admin)
    nodes = result["nodes"]
    lines = [_describe_node(node, dry_run) for node in nodes]
    if dry_run:
        report_done(output, lines, {**result, "dry_run": True})
        return Exit.UNFINISHED if any(node["problem"] for node in nodes) else Exit.OK
    lines.append("These still need the old provider:")
    lines += [f"- {text}" for text in dict.fromkeys(_users_of_old_provider(nodes))]
    if result["finished"]:
        lines.append("Back up the keys anew, and remove storage.encryption.previous.")
    else:
        lines.append("Keep storage.encryption.previous, and run this command again.")
    report_done(output, lines, result)
    return Exit.OK if result["finished"] else Exit.UNFINISHED


def _describe_node(node: NodeMoveInfo, dry_run: bool) -> str:
    name = f"node {node['node']}"
    if node["problem"]:
        return f"{name} is not moved: {node['problem']}"
    if not node["previous"]:
        return f"{name} stays with {node['provider']}: its configuration names no previous provider"
    way = f"from {node['previous']} to {node['provider']}"
    if dry_run:
        return f"would move {name} {way}"
    return f"{name}: {node['moved']} keys moved {way}, {node['unchanged']} were there; all open there"


def _users_of_old_provider(nodes: list[NodeMoveInfo]) -> Iterator[str]:
    for node in nodes:
        if node["problem"]:
            yield f"node {node['node']}"
        for erasure in node["erasures"]:
            yield f"the unfinished erasure {erasure} on node {node['node']}"
        if node["bucket_problem"]:
            yield f"the backup of node {node['node']} in {node['bucket']}: {node['bucket_problem']}"
    yield "every copy of a key store or of encryption.key that was made before now"
    yield (
        "in older backups of the data, the topics that were deleted or re-encrypted since; the others open"
        " with the new key store and encryption.key"
    )
    for node in nodes:
        if node["bucket"]:
            yield f"copies of {node['bucket']} from before now, and earlier versions of its objects"
        if node["bucket"] and node["former_nodes"]:
            yield f"the key stores that former nodes have left in {node['bucket']}"
