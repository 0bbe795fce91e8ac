"""What a consumer asks about its reader, and the answers for `commit="on_next"`, which observes nothing."""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol, TypeVar

Item = TypeVar("Item")


class WatchedLoop(Protocol):
    def track(self, take: Callable[[], Item]) -> Callable[[], Item]:
        """Returns what a blocking iterator calls in place of `take`."""


class ReaderWatch:
    """Takes no close for a sign of success, so it need not know who reads, or how their loop has ended."""

    observes = False
    """Whether the notes below have any effect."""

    doubts_generator = False
    """Whether the last close was not clean because of a generator, whose loop may well have succeeded."""

    def note_owner(self) -> None:
        """Notes the task that enters `async with`."""

    def note_reader(self) -> None:
        """Notes that the caller reads."""

    def note_task(self) -> None:
        """Like `note_reader`, but fast enough for each record while the same task reads."""

    def note_failure(self) -> None:
        """Notes that the program has failed on what it has in hand."""

    def watch_loop(self) -> WatchedLoop | None:
        """For `__iter__` and `__aiter__`: returns what the iterator must hold until it is dropped, if any."""
        return None

    def generator_may_hide_failure(self) -> bool:
        """Whether a generator may have taken what is in hand, and no loop was seen to end cleanly since."""
        return False

    def close_is_clean(self) -> bool:
        """Whether a close by the caller shows that what is in hand was processed."""
        return False
