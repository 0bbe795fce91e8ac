"""Tells when a flush is over, although other threads go on sending.

A busy producer may never be without records, so a flush must not wait for that. A sender only counts its
records, because following each would slow all of them. So it follows just the *later* records, which other
threads queue while a flush waits. The flush is over once no others are unanswered.

The flushing thread's own records are never later ones. Its delivery callbacks send those, to repeat a record.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Any


class LaterRecord:
    """The delivery callback of a record that is queued during a flush."""

    def __init__(self, answer: Callable[[Any, Any], None]) -> None:
        self._answer = answer
        self.is_answered = False

    def __call__(self, error: Any, message: Any) -> None:
        self.is_answered = True
        self._answer(error, message)


class PendingFlush:
    """The flush of the thread that makes it. Use it with the sender's lock."""

    def __init__(self) -> None:
        self.is_over = False
        self._thread = threading.get_ident()
        self._later: list[LaterRecord] = []

    def leave_out(self, record: LaterRecord) -> None:
        """Notes a record that the calling thread has queued."""
        if threading.get_ident() != self._thread:
            self._later.append(record)

    def note_unanswered(self, count: int) -> None:
        """Takes the sender's count of records.

        A later record that has been answered since then only delays the end to the next call.
        """
        self._later = [each for each in self._later if not each.is_answered]
        self.is_over = count <= len(self._later)
