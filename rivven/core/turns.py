"""Long work on the event loop, a piece at a time: whoever loops over what a client sent takes `this_turn`,
asks `over` in the loop and awaits `next` when it is.

All long work of a broker together gets one piece in each turn of the loop, and those who wait are served by
turns: a hundred connections of one client hold up the others no longer than one does. It must not know
requests; short work never waits here.
"""

from __future__ import annotations

import asyncio
import gc
import itertools
import time
from collections import deque
from collections.abc import AsyncIterator, Generator, Hashable, Iterable
from contextvars import ContextVar
from typing import Final, TypeVar

TURN_SECONDS: Final = 0.002
"""Of work between two looks at who else wants something; a small request takes a tenth of that."""

QUIET_SECONDS: Final = 1.0
"""Without long work, after which the collector may look at everything again."""

NEVER: Final = 1 << 30
"""As threshold of a generation of the garbage collector."""

T = TypeVar("T")

_CURRENT: ContextVar[TimeSlice | None] = ContextVar("rivven_turn", default=None)


class Scheduler:
    """Who does the next piece; belongs to one event loop."""

    def __init__(self, seconds: float = TURN_SECONDS) -> None:
        self.seconds = seconds
        self._collector = _PatientCollector()
        self._waiting: dict[Hashable, deque[asyncio.Future[None]]] = {}
        self._scheduled = False

    def begin(self, whose: Hashable = None) -> TimeSlice:
        """Work that may become long, done for `whose`; `this_turn` is its first piece from now on."""
        turn = TimeSlice(self, whose)
        _CURRENT.set(turn)
        return turn

    async def wait(self, whose: Hashable) -> None:
        """Until it is the turn of this work."""
        loop = asyncio.get_running_loop()
        self._collector.wait(loop)
        future: asyncio.Future[None] = loop.create_future()
        self._waiting.setdefault(whose, deque()).append(future)
        if not self._scheduled:
            self._scheduled = True
            loop.call_soon(self._serve, loop)
        await future

    def _serve(self, loop: asyncio.AbstractEventLoop) -> None:
        """Let one go on, the longest waiting of whoever had no turn for the longest time."""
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
        self._scheduled = bool(self._waiting)
        if self._scheduled:
            loop.call_soon(self._serve, loop)


class _PatientCollector:
    """Keeps the garbage collector from its oldest generation while there is long work.

    A request for 190,000 things is half a million objects, all of which go when it is answered. Looking for
    cycles among them takes a quarter of a second in which nobody is served, and finds none. The young
    generations are collected as ever, the old one as soon as there was no long work for a second.
    """

    def __init__(self) -> None:
        self._threshold: tuple[int, int, int] | None = None
        self._asked = False

    def wait(self, loop: asyncio.AbstractEventLoop) -> None:
        """There is long work."""
        self._asked = True
        if self._threshold is None:
            self._threshold = gc.get_threshold()
            gc.set_threshold(*self._threshold[:2], NEVER)
            loop.call_later(QUIET_SECONDS, self._look, loop)

    def _look(self, loop: asyncio.AbstractEventLoop) -> None:
        if self._asked:
            self._asked = False
            loop.call_later(QUIET_SECONDS, self._look, loop)
        elif self._threshold is not None:
            gc.set_threshold(*self._threshold)
            self._threshold = None


def this_turn() -> TimeSlice:
    """The piece that runs in this context."""
    turn = _CURRENT.get()
    return turn if turn is not None else Scheduler().begin()


class TimeSlice:
    """The present piece of one long work."""

    __slots__ = ("_began", "_busy_s", "_turns", "_until", "_whose", "pieces")

    def __init__(self, turns: Scheduler, whose: Hashable) -> None:
        self._turns = turns
        self._whose = whose
        self._busy_s = 0.0
        self._began = now = time.perf_counter()
        self._until = now + turns.seconds
        self.pieces = 1
        """How many there were so far: 1 says that the work was short."""

    @property
    def busy_s(self) -> float:
        """Seconds of work so far, without the waiting."""
        return self._busy_s + time.perf_counter() - self._began

    def over(self) -> bool:
        """Whether others must have the loop now."""
        return time.perf_counter() >= self._until

    def again(self) -> None:
        """The work waited for something else, while the loop was not held up: a piece begins."""
        self._began = now = time.perf_counter()
        self._until = now + self._turns.seconds

    async def next(self) -> None:
        """Let the others have the loop, and go on when it is this work's turn again."""
        self._busy_s += time.perf_counter() - self._began
        try:
            await self._turns.wait(self._whose)
        finally:
            self.again()
        self.pieces += 1

    async def slices(self, items: Iterable[T], size: int = 500) -> AsyncIterator[list[T]]:
        """The items by so many, for loops that do little with each."""
        left = iter(items)
        while some := list(itertools.islice(left, size)):
            yield some
            if self.over():
                await self.next()

    async def through(self, steps: Generator[None, None, T]) -> T:
        """Run a generator to its end, which yields wherever others may come in between."""
        while True:
            try:
                next(steps)
            except StopIteration as ended:
                value: T = ended.value
                return value
            if self.over():
                await self.next()
