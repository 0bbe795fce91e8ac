"""The priorities of systemd's journal, which files every line without a prefix as `info`."""

from __future__ import annotations

import os
from typing import IO

_PRIORITIES = {"CRITICAL": 2, "ERROR": 3, "WARNING": 4, "DEBUG": 7}


def is_journal(stream: IO[str]) -> bool:
    """Whether the stream is connected to systemd's journal. The stream is compared with `JOURNAL_STREAM`,
    because a child process that writes to a pipe inherits that variable too.
    """
    try:
        found = os.fstat(stream.fileno())
    except OSError, ValueError, AttributeError:
        return False
    return os.environ.get("JOURNAL_STREAM") == f"{found.st_dev}:{found.st_ino}"


def with_priority(text: str, level: str) -> str:
    """Prefixes each line as sd-daemon(3) describes. `level` is the name of a level of `logging`."""
    prefix = f"<{_PRIORITIES.get(level, 6)}>"
    return prefix + text.replace("\n", "\n" + prefix)
