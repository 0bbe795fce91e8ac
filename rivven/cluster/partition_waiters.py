"""Waiters on a partition's high watermark. Acknowledgements wait for an offset, and fetches for bytes.

Callbacks run on the event loop, in the round in which the log reported progress; they must not block.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Protocol

from rivven.core.timer_wheel import TimerWheel
from rivven.errors import ErrorCode, RivvenError

Committed = Callable[[RivvenError | None], None]

TIMED_OUT = RivvenError("", ErrorCode.REQUEST_TIMED_OUT)
"""The outcome of a produced batch that is neither committed nor refused yet. All requests share this error
object, so it is never raised.
"""


class MemoryCharge(Protocol):
    """What a request's wait needs of an `api.produce_charges.Charge`."""

    def for_waiters(self, batches: int) -> MemoryCharge: ...

    def release(self) -> None: ...


class RequestWait:
    """The outcomes of one request's batches, by their position in it. The request waits for all as one."""

    __slots__ = (
        "_answer",
        "_timer",
        "append_times",
        "charge",
        "ended",
        "outcomes",
        "outstanding",
        "unwritten",
    )

    def __init__(self, batches: int) -> None:
        self.outcomes: list[int | RivvenError] = [TIMED_OUT] * batches
        """Each batch's base offset, or its error."""
        self.append_times: dict[int, int] = {}
        """By position: the log append time of each batch that has one."""
        self.outstanding = batches
        self.unwritten = 0
        """The batches that keep the request's frame in memory: they wait for a check, or in a write queue."""
        self.ended = False
        """Whether the request has been answered. After a timeout, batches are still outstanding."""
        self.charge: MemoryCharge | None = None
        """Set this just before `then`. It is released when the request has ended and nothing is unwritten."""
        self._answer: Callable[[], None] | None = None

    def settle(self, position: int, outcome: int | RivvenError, error: RivvenError | None = None) -> None:
        """Sets the outcome of one batch of the request. An `error` replaces the given outcome, so that this
        method can serve as a `Committed` callback.
        """
        self.outcomes[position] = outcome if error is None else error
        self.outstanding -= 1
        if not self.outstanding:
            self.end()

    def then(self, answer: Callable[[], None], timers: TimerWheel, timeout_ms: int | None) -> None:
        """Call `answer` once, when no batch is outstanding or the timeout has passed. That may be now."""
        if not self.outstanding:
            self.ended = True
            self._release_memory()
            answer()
            return
        self._answer = answer
        self._timer = {} if timeout_ms is None else timers.add(timeout_ms, self.end)

    def end(self) -> None:
        answer, self._answer = self._answer, None
        if answer is not None:
            self._timer.pop(self.end, None)
            self.ended = True
        self._release_memory()
        if answer is not None:
            answer()

    def batch_written(self) -> None:
        """Note that one of the `unwritten` batches needs the frame no longer."""
        self.unwritten -= 1
        if self.ended:
            self._release_memory()

    def _release_memory(self) -> None:
        charge = self.charge
        if charge is not None and not self.unwritten:
            self.charge = charge.for_waiters(len(self.outcomes)) if self.outstanding else None
            charge.release()


Batch = tuple[RequestWait, int, int]
"""A produced batch that waits: its request, its position there, and its base offset."""


class CommitWaiters(deque[tuple[int, Committed | Batch]]):
    """Waiters ordered by the offset they need committed. Producers are charged for theirs."""

    __slots__ = ()

    def add(self, last_offset: int, waiter: Committed | Batch) -> None:
        """Release the waiter once the high watermark is beyond `last_offset`."""
        # A duplicate batch waits for its original's offset, which may be below those already queued.
        index = len(self)
        while index and self[index - 1][0] > last_offset:
            index -= 1
        self.insert(index, (last_offset, waiter))

    def committed(self, high_watermark: int) -> None:
        """Releases the waiters of all offsets below the new high watermark."""
        while self and self[0][0] < high_watermark:
            waiter = self.popleft()[1]
            if isinstance(waiter, tuple):
                wait, position, base_offset = waiter
                wait.outcomes[position] = base_offset
                wait.outstanding -= 1  # This is `settle`, without a call for each batch.
                if not wait.outstanding:
                    wait.end()
            else:
                waiter(None)

    def drop_timed_out(self) -> None:
        """Drops the oldest waiters if their requests have timed out. A missing follower may never return."""
        while self and isinstance(waiter := self[0][1], tuple) and waiter[0].ended:
            self.popleft()
            waiter[0].settle(waiter[1], TIMED_OUT)

    def fail(self, error: RivvenError, from_offset: int = 0) -> None:
        """Fails the waiters from `from_offset` on, because the log went offline or a write failed."""
        failed = []
        while self and self[-1][0] >= from_offset:
            failed.append(self.pop())
        for _, waiter in reversed(failed):
            if isinstance(waiter, tuple):
                waiter[0].settle(waiter[1], error)
            else:
                waiter(error)


class Wakeable(Protocol):
    """A waiter that a partition wakes when its high watermark or log start moves, and with them the last
    stable offset. It is also woken when the replica begins or ceases to lead, when the partition is renamed,
    deleted or offline, when its log was truncated or replaced, and after a download. A wake may be spurious.

    An append and a change of settings wake nobody. A change of the ISR wakes only a follower's waiters.
    """

    def wake(self, partition: object, /) -> None: ...


class FetchWaiter:
    """A fetch request that waits for records. It must be registered with its partitions before they are read,
    so that it misses no progress.

    `moved` collects the partitions that have progressed since the last `take_moved`. Only those are read
    again.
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
        """Returns the partitions that have progressed or changed since the last call."""
        moved, self._moved = self._moved, set()
        return moved
