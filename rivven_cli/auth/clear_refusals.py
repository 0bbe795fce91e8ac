"""`rivven auth clear-refusals`: makes all nodes forget a user's refused passwords."""

from __future__ import annotations

import click

from rivven_cli.output import output_option, report_done, warn
from rivven_cli.session import CliSession, pass_session
from rivven_client.admin import rest


@click.command("clear-refusals")
@click.argument("name")
@output_option
@pass_session
def clear_refusals(session: CliSession, name: str, output: str) -> None:
    """Clear all nodes' cache of NAME's rejected passwords, so that the password provider is asked again.

    A node holds a refused password back for up to 15 minutes, even the right one of a locked account. Run
    this after you have unlocked the account in the directory. NAME may also be the broker's own `bind_dn`.
    """
    name = name[len("user:") :] if name.lower().startswith("user:") else name
    found = rest.clear_refusals(session.admin, name)
    for node in found["silent_nodes"]:
        warn(f"node {node} did not answer; it was not cleared")
    nodes = ", ".join(map(str, found["nodes"]))
    report_done(output, f"refused passwords of {name} cleared: {found['cleared']} (nodes: {nodes})", found)
