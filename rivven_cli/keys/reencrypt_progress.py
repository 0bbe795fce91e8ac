"""`rivven keys reencrypt --wait`: the progress of a re-encryption until it is finished."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

from rivven_cli.exits import CommandFailed, Exit
from rivven_cli.output import report_done
from rivven_cli.session import CliSession
from rivven_client.admin import rest

if TYPE_CHECKING:
    from rivven_shared.admin_answers import ProgressInfo

POLL_SECONDS = 0.5


def follow_reencryption(session: CliSession, topic: str, output: str) -> int:
    """Waits for the end of the re-encryption, and prints the result."""
    report_done(
        output,
        f"{topic}: everything is under the newest topic key",
        wait_for_reencryption(session, topic, output),
    )
    return Exit.OK


def wait_for_reencryption(session: CliSession, topic: str, output: str) -> ProgressInfo:
    """Polls until the re-encryption ends, with a progress bar on a terminal. Returns its last progress."""
    from rich.console import Console
    from rich.progress import Progress

    console = Console(stderr=True)
    with Progress(console=console, disable=output != "table" or not console.is_terminal) as bar:
        task = bar.add_task(topic, total=None)
        while True:
            found = _progress(session, topic)
            total = found["done_bytes"] + found["left_bytes"]
            bar.update(task, total=total or 1, completed=found["done_bytes"] if total else 1)
            if found["finished"]:
                return found
            if found["problem"]:
                bar.console.print(found["problem"], markup=False)
            time.sleep(POLL_SECONDS)


def _progress(session: CliSession, topic: str) -> ProgressInfo:
    for progress in rest.list_reencryptions(session.admin):
        if progress["topic"] == topic:
            return progress
    raise CommandFailed(f"{topic} is not being re-encrypted any more", "was it deleted?", Exit.NOT_FOUND)
