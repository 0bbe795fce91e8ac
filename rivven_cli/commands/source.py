"""`rivven source`: shows the state of the data sources that `rivven connect` processes report."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from rivven_cli.output import dry_run_option, output_option, report_done, report_dry_run, show_rows
from rivven_cli.session import CliSession, pass_session
from rivven_client.admin import sources

if TYPE_CHECKING:
    from rivven_shared.admin_answers import SourceInfo

_COLUMNS = ("name", "state", "lag_bytes", "lag_seconds", "snapshot", "runner", "waits_for", "reason")


@click.group()
def source() -> None:
    """Show the state and lag of the sources that `rivven connect` runs."""


@source.command("list")
@output_option
@pass_session
def list_sources(session: CliSession, output: str) -> None:
    """List sources with their state, lag and snapshot, and what they wait for or why they have stopped."""
    found = sources.list_sources(session.admin)
    if output == "table":
        show_rows(output, [{**each, "snapshot": _progress(each)} for each in found], _COLUMNS)
    else:
        show_rows(output, found, ())


@source.command("delete")
@click.argument("name")
@dry_run_option
@output_option
@pass_session
def delete(session: CliSession, name: str, dry_run: bool, output: str) -> None:
    """Remove the retired source connector NAME from the list and the metrics.

    Its slot and topics are kept.
    """
    if dry_run:
        sources.forget_source(session.admin.dry_run(), name)
        report_dry_run(output, f"take the source {name} off the list", {"name": name})
        return
    sources.forget_source(session.admin, name)
    report_done(output, f"forgot the source {name}", {"name": name})


def _progress(row: SourceInfo) -> str | None:
    if row["snapshot_table"] is None:
        return None
    estimate, left = row["snapshot_estimated_rows"], row["snapshot_tables_left"]
    rows = f"{row['snapshot_rows']}{f' of about {estimate}' if estimate else ''} rows"
    return f"{row['snapshot_table']}: {rows}" + (f", then {left} more" if left else "")
