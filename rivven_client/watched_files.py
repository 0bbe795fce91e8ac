"""Whether files have changed since they were last read: certificates are replaced while programs run."""

from __future__ import annotations

import os
from collections.abc import Sequence


class Watched:
    """Detects changes of files by their inode, size and modification time."""

    def __init__(self, paths: Sequence[str]) -> None:
        self._paths = paths
        self._seen = self._found = self._current_states()

    def changed(self) -> bool:
        """Whether all watched files exist, and any of them has changed since the last `mark_as_read`."""
        self._found = self._current_states()
        return self._found != self._seen and None not in self._found

    def mark_as_read(self) -> None:
        """Marks the files as read in the state that the last call of `changed` saw, so that only later
        changes count."""
        self._seen = self._found

    def _current_states(self) -> list[tuple[int, int, int] | None]:
        return [_state(path) for path in self._paths]


def _state(path: str) -> tuple[int, int, int] | None:
    try:
        found = os.stat(path)
    except OSError:
        return None
    return found.st_ino, found.st_size, found.st_mtime_ns
