"""`rivven rules scan`: searches a topic's existing records for personal data."""

from __future__ import annotations

from collections import Counter

import click

from rivven_cli.output import output_option, show_one, show_rows, warn
from rivven_cli.session import CliSession, pass_session
from rivven_client.admin import rest

_COLUMNS = ("field", "pattern", "severity", "count")


@click.command("scan")
@click.argument("topic")
@click.option("--resume", default="", metavar="PLACE", help="Resume an interrupted scan.")
@output_option
@pass_session
def scan(session: CliSession, topic: str, resume: str, output: str) -> None:
    """Report the personal data in a topic's stored records, by field and kind. It shows no value."""
    counts, totals, masked = Counter[tuple[str, ...]](), Counter[str](), False
    cursor: str | None = resume
    try:
        while cursor is not None:
            step = rest.scan_topic(session.admin, topic, query={"after": cursor} if cursor else None)
            counts.update(
                {
                    (each["field"], each["pattern"], each["severity"]): each["count"]
                    for each in step["findings"]
                }
            )
            totals.update(records=step["records"], unread=step["unread"])
            masked, cursor = masked or step["masked"], step["next"]
    finally:
        # What an interrupted scan has found is shown too, since the resumed one does not repeat it.
        if totals:
            rows = [dict(zip(_COLUMNS, (*key, count), strict=True)) for key, count in sorted(counts.items())]
            if output == "table":
                show_rows(output, rows, _COLUMNS)
                click.echo(f"scanned {totals['records']} records of {topic}", err=True)
            else:
                show_one(
                    output, {"topic": topic, **totals, "masked": masked, "findings": rows, "next": cursor}
                )
            if totals["unread"]:
                warn(f"{totals['unread']} records lie in damaged batches, and were not scanned")
            if masked:
                warn("you read this topic through masks, and the scan does not see what they hide")
            if cursor is not None:
                warn(f"the scan is incomplete; go on with --resume {cursor}")
