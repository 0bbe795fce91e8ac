"""Stops `rivven produce` early, and says what has become of the records that it has read.

An exception at an arbitrary point of the writer would spoil its counts. So a signal raises at once only while
the command reads its input. Otherwise it is noted, and the writer asks for it whenever it waits.
"""

from __future__ import annotations

import signal
from collections.abc import Iterator
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Self

from rivven_client.failures import ClientFailed, FailureKind

if TYPE_CHECKING:
    from rivven_client.producer.bulk import BulkWriter, Record

LAST_WAIT_S = 5.0
"""How long the queued records may still take. Docker kills a process 10 s after its SIGTERM."""

_NO_ANSWERS = frozenset(
    {
        FailureKind.UNREACHABLE,
        FailureKind.TIMEOUT,
        FailureKind.AUTHENTICATION,
        FailureKind.TLS,
        FailureKind.CERTIFICATE,
    }
)
"""After these failures, a further wait would be in vain."""


class ProduceStopped(BaseException):
    """Ctrl-C or SIGTERM has come."""

    def __init__(self, number: int) -> None:
        super().__init__(number)
        self.exit_code = 128 + number  # as a shell reports a process that the signal has killed


class StopRequest:
    """Catches Ctrl-C and SIGTERM inside its `with` block."""

    def __init__(self) -> None:
        self._number: int | None = None
        self._is_reading = False
        self._before: dict[int, Any] = {}

    def __enter__(self) -> Self:
        for number in (signal.SIGINT, signal.SIGTERM):
            if signal.getsignal(number) is not signal.SIG_IGN:
                with suppress(ValueError):  # Only the main thread gets signals.
                    self._before[number] = signal.signal(number, self._on_signal)
        return self

    def __exit__(self, *_: object) -> None:
        for number, handler in self._before.items():
            signal.signal(number, handler)

    def _on_signal(self, number: int, _frame: object) -> None:
        self._number = number
        if self._is_reading:
            self._is_reading = False
            self.check()

    def check(self) -> None:
        """Raises ProduceStopped if a signal has come."""
        if self._number is not None:
            raise ProduceStopped(self._number)

    def interruptible(self, blocks: Iterator[list[Record]]) -> Iterator[list[Record]]:
        """Passes the blocks on, and lets a signal end the wait for the next."""
        while True:
            try:
                self._is_reading = True
                self.check()
                block = next(blocks, None)
            finally:
                self._is_reading = False
            if block is None:
                return
            yield block


def outcome_of_stop(writer: BulkWriter, failure: ClientFailed | None = None) -> str:
    """Stops the writer, and returns its counts as part of a sentence."""
    is_in_vain = failure is not None and failure.kind in _NO_ANSWERS
    counts = writer.stop(0 if is_in_vain else LAST_WAIT_S)
    parts = [f"{counts.written} records were written"]
    if counts.not_written:
        parts.append(f"{counts.not_written} were not written")
    if counts.unanswered:
        parts.append(f"{counts.unanswered} got no acknowledgement")
    return ", ".join(parts)
