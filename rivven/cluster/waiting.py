"""Waiters on a partition's high watermark. Acknowledgements wait for an offset, and fetches for bytes.

Callbacks run on the event loop, in the round in which the log reported progress; they must not block.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Protocol

from rivven.errors import RivvenError

Committed = Callable[[RivvenError | None], None]


class CommitWaiters(deque[tuple[int, Committed]]):
    """Callbacks ordered by the offset they need committed. Bounded by requests in flight per connection."""

    __slots__ = ()

    def add(self, last_offset: int, callback: Committed) -> None:
        """Call back once the high watermark is beyond `last_offset`."""
        if not self or self[-1][0] <= last_offset:
            self.append((last_offset, callback))
            return
        # A duplicate batch waits for its original's offset, which may be below those already queued.
        index = len(self)
        while index and self[index - 1][0] > last_offset:
            index -= 1
        self.insert(index, (last_offset, callback))

    def committed(self, high_watermark: int) -> None:
        """Runs the callbacks of all offsets below the new high watermark."""
        while self and self[0][0] < high_watermark:
            self.popleft()[1](None)

    def fail(self, error: RivvenError, from_offset: int = 0) -> None:
        """Fails the callbacks from `from_offset` on, because the log went offline or a write failed."""
        failed = []
        while self and self[-1][0] >= from_offset:
            failed.append(self.pop())
        for _, callback in reversed(failed):
            callback(error)


class Wakeable(Protocol):
    """A waiter that a partition wakes when its high watermark or log start moves, and with them the last
    stable offset. It is also woken when the replica begins or ceases to lead, when the partition is renamed,
    deleted or offline, when its log was truncated or replaced, and after a download. A wake may be spurious.

    An append, a change of the ISR and a change of settings wake nobody.
    """

    def wake(self, partition: object, /) -> None: ...


class FetchWaiter:
    """One parked fetch. Registered with its partitions BEFORE they are read, so no progress is missed.

    `moved` collects the partitions that progressed since it was last taken. Only those are read again.
    """

    __slots__ = ("_future", "_loop", "_moved")

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._future: asyncio.Future[None] | None = None
        self._moved: set[object] = set()

    def wake(self, partition: object | None = None) -> None:
        """Wakes the fetch: `partition` advanced, went offline or was deleted. None means a timeout."""
        if partition is not None:
            self._moved.add(partition)
        future = self._future
        if future is not None and not future.done():
            future.set_result(None)

    def arm(self) -> asyncio.Future[None]:
        """A fresh future for the next wake-up; call before looking at the partitions."""
        self._future = self._loop.create_future()
        return self._future

    def take_moved(self) -> set[object]:
        """The partitions that moved since the last call."""
        moved, self._moved = self._moved, set()
        return moved
