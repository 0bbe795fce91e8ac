"""What the commands say about a rehearsal of a restore."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

import click

from rivven_cli.output import report_done, show_one, show_rows, warn

if TYPE_CHECKING:
    from rivven_shared.admin_answers import RemoteStatus


def report_rehearsal(output: str, found: dict[str, Any], until: str | None) -> None:
    """Says what `cluster restore --rehearse` has made. The backup was complete `until` that time."""
    extent = f"complete until {until}" if until else "from a backup that was never complete"
    subject = f"cluster {found['cluster_id']} with {found['topics']} topics"
    if not found["restored"]:
        report_done(output, f"{subject} can be rehearsed, {extent}; nothing was changed", found)
        return
    report_done(output, f"{subject} is restored as a rehearsal, {extent}; start this node", found)
    _warn_of_copy(found)


def report_disk_copy(output: str, found: dict[str, Any], *, dry_run: bool) -> None:
    """Says what `cluster restore --rehearse --disk-copy` has prepared."""
    if dry_run:
        report_done(output, f"{found['data_dir']} can become a rehearsal; nothing was changed", found)
        return
    steps = f"unpack the data there, and any key store and keyring in {found['key_store']}"
    report_done(output, f"{found['data_dir']} is a rehearsal: {steps}; then start this node", found)
    _warn_of_copy(found)


def _warn_of_copy(found: dict[str, Any]) -> None:
    warn(
        f"later erasures do not reach this copy; after use, delete {found['data_dir']}"
        f" and {found['key_store']}"
    )


def show_rehearsal_status(found: RemoteStatus, time_text: Callable[[int | None], str | None]) -> None:
    """Prints `rivven remote status` of a rehearsal, which has no backup of its own."""
    rehearsal = found["rehearsal"]
    assert rehearsal is not None
    kind = "folder" if found.get("backup_folder") else "bucket"
    facts = {
        "cluster_id": found["cluster_id"],
        "rehearsal": f"made at {time_text(rehearsal['made_ms'])}; it only reads the {kind}",
        "complete_until": time_text(rehearsal["complete_ms"]),
        "remote_bytes": found["remote_bytes"],
    }
    show_one("table", facts)
    if rehearsal["gone"]:
        click.echo()
        show_rows(
            "table", rehearsal["gone"], ("topic", "partition", "first_offset", "last_offset", "message")
        )
    if found["faults"]:
        click.echo()
        show_rows("table", found["faults"], ("reason", "subject", "message"))
