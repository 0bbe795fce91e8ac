"""The empty marker file `never-plain`, which says that a partition never held a plain segment.

Destroying a topic's keys erases its records only if none of them was ever on the disk unencrypted.
`had_plaintext` answers that.

The file is created durably with the directory of an encrypted partition, before the partition is used. It is
removed by the same sync that makes the first plain segment's name durable, or when recovery finds a plain
segment. Doubtful data, such as a tail that lost its first page in a power failure, counts as plain, because
erasure must not promise too much.
"""

from __future__ import annotations

from collections.abc import Iterable

from rivven.log.files import Files
from rivven.log.partition_notes import NOTES_NAME

MARK_NAME = "never-plain"


def create_marker(files: Files, directory: str) -> None:
    """Create `never-plain` in an empty directory. Durable once the directory is synced. Raises OSError."""
    files.open(f"{directory}/{MARK_NAME}", "create")


def remove_marker(files: Files, directory: str) -> None:
    """Remove the file `never-plain`. Durable once the directory is synced. Raises OSError."""
    if files.exists(f"{directory}/{MARK_NAME}"):
        files.remove(f"{directory}/{MARK_NAME}")


def had_plaintext(names: Iterable[str], log_end_offset: int) -> bool:
    """Whether the partition may ever have stored plaintext, judged by the file names in its directory."""
    names = set(names) - {NOTES_NAME}
    # A partition that never had a record has stored no plaintext, with or without the marker.
    return MARK_NAME not in names and (bool(names) or log_end_offset > 0)
