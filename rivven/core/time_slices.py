"""Splits long work on the event loop into time slices. Code that loops over a client's input gets
`current_time_slice`, checks `over` in the loop, and awaits `next` when the slice is over.

All long work of a broker shares one slice per loop iteration, and clients are served in rotation. A hundred
connections of one client therefore delay others no more than one does, and so do all users of one tenant.
This module knows nothing of requests, and short work never waits here.
"""

from __future__ import annotations

import asyncio
import gc
import itertools
import time
from collections import deque
from collections.abc import AsyncIterator, Generator, Hashable, Iterable
from contextvars import ContextVar
from typing import Any, Final

from rivven.core.fair_share import move_to_back

TURN_SECONDS: Final = 0.002
"""The length of one time slice. A small request takes a tenth of that.

Pool (Workers): one time slice of the event loop, for long requests, patterns and Cedar, in seconds.
Refusal: the request goes on in its next slice. Share: round robin. Kept in: core.time_slices, api.dispatch.
"""

QUIET_SECONDS: Final = 1.0
"""Full garbage collections resume after this time without long work."""

POSTPONED_SECONDS: Final = 60.0
"""While long work never rests, as beside monitors of many partitions, a full collection is due this
often. It runs when the next long work begins, because that has made few objects yet.

A rest stops this clock, and does not reset it: a short rest gives Python no occasion to collect."""

OVERDUE_SECONDS: Final = 240.0
"""A due collection waits no longer than this for new long work."""

SLICES_PER_COLLECTION: Final = 16
"""Young objects are collected at least this often. Python counts allocations minus deallocations, so work
that frees one object for each new one would pile them up for one long collection."""

NEVER: Final = 1 << 30
"""A threshold that a generation of the garbage collector never reaches."""


_CURRENT: ContextVar[TimeSlice | None] = ContextVar("rivven_turn", default=None)


async def iterate_with_pauses[T](items: Iterable[T], every: int = 64) -> AsyncIterator[T]:
    """Yield the items and let other tasks run in between. This is for work that belongs to no request."""
    for count, item in enumerate(items, 1):
        yield item
        if count % every == 0:
            await asyncio.sleep(0)


class Scheduler:
    """Decides which work gets the next time slice. It belongs to one event loop."""

    def __init__(self, seconds: float = TURN_SECONDS) -> None:
        self.seconds = seconds
        self._collector = _PatientCollector()
        self._waiting: dict[Hashable, deque[asyncio.Future[None]]] = {}
        self._scheduled = False

    def begin(self, whose: Hashable = None) -> TimeSlice:
        """Begin possibly long work on behalf of the principal `whose`. From now on `current_time_slice`
        returns its first slice.
        """
        turn = TimeSlice(self, whose)
        _CURRENT.set(turn)
        return turn

    async def wait(self, whose: Hashable, *, is_new: bool = False) -> None:
        """Wait until this work gets its next slice. It `is_new` if it has had only one."""
        self._collector.wait(asyncio.get_running_loop(), is_new=is_new)
        await self.line_up(whose)

    def line_up(self, whose: Hashable) -> asyncio.Future[None]:
        """Returns a future that completes when the principal `whose` gets its next time slice."""
        loop = asyncio.get_running_loop()
        future: asyncio.Future[None] = loop.create_future()
        self._waiting.setdefault(whose, deque()).append(future)
        if not self._scheduled:
            self._scheduled = True
            loop.call_soon(self._resume_next, loop)
        return future

    def _resume_next(self, loop: asyncio.AbstractEventLoop) -> None:
        """Resume the oldest waiting work of the client that has gone longest without a slice."""
        served = False
        while self._waiting and not served:
            whose = next(iter(self._waiting))
            line = self._waiting.pop(whose)
            future = line.popleft()
            if line:
                self._waiting[whose] = line  # behind the others
            if not future.done():  # else it was cancelled
                future.set_result(None)
                served = True
                move_to_back(self._waiting, whose)
        self._scheduled = bool(self._waiting)
        if self._scheduled:
            loop.call_soon(self._resume_next, loop)


class _PatientCollector:
    """Suspends garbage collection of the oldest generation while there is long work.

    A request for 190,000 items makes half a million objects, which are all freed with its answer. Searching
    them for cycles blocks the loop for a quarter of a second and finds none. The young generations are
    collected as usual, and the old one after a second without long work, or else about once a minute.
    """

    def __init__(self) -> None:
        self._threshold: tuple[int, int, int] | None = None
        self._asked = False
        self._slices = 0
        self._collect_at = 0.0
        self._seconds_left = POSTPONED_SECONDS
        """While collections are not suspended: how much of `POSTPONED_SECONDS` earlier work has left."""

    def wait(self, loop: asyncio.AbstractEventLoop, *, is_new: bool) -> None:
        """Postpone full collections, because long work is running."""
        self._asked = True
        self._slices += 1
        if self._slices % SLICES_PER_COLLECTION == 0:
            gc.collect(1)
        # Another scheduler may have suspended them. Restoring its value would end full collections for good.
        if self._threshold is None and gc.get_threshold()[2] != NEVER:
            self._threshold = gc.get_threshold()
            gc.set_threshold(*self._threshold[:2], NEVER)
            self._collect_at = loop.time() + self._seconds_left
            loop.call_later(QUIET_SECONDS, self._resume_if_quiet, loop)
        if self._threshold is not None:
            self._collect_if_due(loop.time(), 0 if is_new else OVERDUE_SECONDS)

    def _collect_if_due(self, now: float, patience: float) -> None:
        if now >= self._collect_at + patience:
            self._collect_at = now + POSTPONED_SECONDS
            gc.collect()

    def _resume_if_quiet(self, loop: asyncio.AbstractEventLoop) -> None:
        if self._asked:
            self._asked = False
            loop.call_later(QUIET_SECONDS, self._resume_if_quiet, loop)
        elif self._threshold is not None:
            gc.set_threshold(*self._threshold)
            self._threshold = None
            self._seconds_left = self._collect_at - loop.time()


def current_time_slice() -> TimeSlice:
    """The time slice of the current context."""
    turn = _CURRENT.get()
    return turn if turn is not None else Scheduler().begin()


def time_slice_owner() -> Hashable:
    """The principal for whom the current context works, or None for the broker's own work."""
    turn = _CURRENT.get()
    return None if turn is None else turn.whose


class TimeSlice:
    """The current slice of one long operation."""

    __slots__ = ("_began", "_busy_s", "_turns", "_until", "pieces", "whose")

    def __init__(self, turns: Scheduler, whose: Hashable) -> None:
        self._turns = turns
        self.whose = whose
        self._busy_s = 0.0
        self._began = now = time.perf_counter()
        self._until = now + turns.seconds
        self.pieces = 1
        """The number of slices so far. 1 means that the work was short."""

    @property
    def busy_s(self) -> float:
        """Seconds of work so far, without the waiting."""
        return self._busy_s + time.perf_counter() - self._began

    def over(self) -> bool:
        """Whether this time slice on the event loop is used up, so that the work must yield."""
        return time.perf_counter() >= self._until

    def again(self) -> None:
        """Begins a new time slice, after the work has awaited something else and so let other tasks run."""
        self._began = now = time.perf_counter()
        self._until = now + self._turns.seconds

    async def after_command(self) -> None:
        """Lets other tasks run after a state machine's command, and begins a new time slice.

        Awaiting the command is not enough, because one that changes nothing returns without yielding.
        """
        await (asyncio.sleep(0) if self.pieces == 1 else self._turns.wait(self.whose))
        self.again()

    async def next(self) -> None:
        """Yield the loop to others, and continue in this work's next slice."""
        self._busy_s += time.perf_counter() - self._began
        try:
            await self._turns.wait(self.whose, is_new=self.pieces == 1)
        finally:
            self.again()
        self.pieces += 1

    async def slices[T](self, items: Iterable[T], size: int = 500) -> AsyncIterator[list[T]]:
        """Yield the items in chunks, for loops that do little with each."""
        left = iter(items)
        while some := list(itertools.islice(left, size)):
            yield some
            if self.over():
                await self.next()

    async def release(self, items: list[Any] | dict[Any, Any]) -> None:
        """Empty a large collection in slices, because freeing all its items at once would hold the loop."""
        pop = items.pop if isinstance(items, list) else items.popitem
        async for some in self.slices(range(len(items))):
            for _ in some:
                pop()

    async def through[T](self, steps: Generator[None, None, T]) -> T:
        """Run a generator to its end. It yields at the points where other work may run."""
        while True:
            try:
                next(steps)
            except StopIteration as ended:
                value: T = ended.value
                return value
            if self.over():
                await self.next()
