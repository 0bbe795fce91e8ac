"""A progress line on standard error, shown only on a terminal and only after the first second."""

from __future__ import annotations

import sys
import time

QUIET_S = 1.0
EVERY_S = 0.2


class Progress:
    """A context manager that shows a progress line on the terminal.

    `update` is cheap enough to call for every step.
    """

    def __init__(self, what: str, *, wanted: bool = True) -> None:
        self._what = what
        self._wanted = wanted and sys.stderr.isatty()
        self._began = time.monotonic()
        self._next = self._began + QUIET_S
        self._shown = False

    def update(self, done: int, total: int | None = None) -> None:
        """Redraws the progress line, at most once every EVERY_S."""
        if self._wanted and (now := time.monotonic()) >= self._next:
            of = f" of {total:,}" if total else ""
            self._draw(now, f"{done:,}{of} {self._what}, {done / (now - self._began):,.0f} a second")

    def bar(self, step: str, done: int, total: int) -> None:
        """Redraws the progress line with a bar, for one of several steps. The line fits 80 columns."""
        if self._wanted and (now := time.monotonic()) >= self._next:
            filled = "#" * (20 * done // total)
            self._draw(now, f"{step[-24:]} [{filled:<20}] {done / total:.0%} of {total:,} {self._what}")

    def _draw(self, now: float, line: str) -> None:
        self._next, self._shown = now + EVERY_S, True
        sys.stderr.write(f"\r{line}\x1b[K")
        sys.stderr.flush()

    def stop(self) -> None:
        """Erases the progress line for good."""
        self._wanted = False
        self.end()

    def __enter__(self) -> Progress:
        return self

    def __exit__(self, *_: object) -> None:
        self.end()

    def end(self) -> None:
        """Erases the progress line."""
        if self._shown:
            sys.stderr.write("\r\x1b[K")
            sys.stderr.flush()
