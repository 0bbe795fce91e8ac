"""A progress line on standard error, shown only on a terminal and only after the first second."""

from __future__ import annotations

import sys
import time

QUIET_S = 1.0
EVERY_S = 0.2


class Progress:
    """A context manager; `update` may be called for every step, however small."""

    def __init__(self, what: str, *, wanted: bool = True) -> None:
        self._what = what
        self._wanted = wanted and sys.stderr.isatty()
        self._began = time.monotonic()
        self._next = self._began + QUIET_S
        self._shown = False

    def update(self, done: int, total: int | None = None) -> None:
        """Redraws the progress line, at most once every EVERY_S."""
        if not self._wanted or (now := time.monotonic()) < self._next:
            return
        self._next = now + EVERY_S
        self._shown = True
        of = f" of {total:,}" if total else ""
        rate = done / (now - self._began)
        sys.stderr.write(f"\r{done:,}{of} {self._what}, {rate:,.0f} a second\x1b[K")
        sys.stderr.flush()

    def __enter__(self) -> Progress:
        return self

    def __exit__(self, *_: object) -> None:
        self.end()

    def end(self) -> None:
        """Erases the progress line."""
        if self._shown:
            sys.stderr.write("\r\x1b[K")
            sys.stderr.flush()
