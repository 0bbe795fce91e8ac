"""Keeps readers from multiplying a costly check.

One run of the check goes on at a time, and the check then rests as long as that run took. A result depends on
its reader's rights, so only equal readers share one. They share only a run that has not begun yet: whoever
has just applied a remedy must not get an earlier verdict. A tenant has one place in the queue, however many
of its users ask, so it cannot crowd out the others.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Hashable
from weakref import WeakValueDictionary

from rivven.clock import Clock
from rivven.core.tasks import Tasks


class Turns[Result]:
    """The queue of one costly check, on the event loop."""

    def __init__(self, clock: Clock, tasks: Tasks) -> None:
        self._clock = clock
        self._tasks = tasks
        self._running = asyncio.Lock()
        self._places: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self._waiting: dict[Hashable, asyncio.Task[Result | None]] = {}
        self._rests_until = 0.0

    async def take(
        self, tenant: str, reader: Hashable, seconds: float, run: Callable[[], Awaitable[Result]]
    ) -> Result | None:
        """Returns the result of a run that begins after this call, or None if none begins in `seconds`."""
        if reader not in self._waiting:
            queued = self._run_in_turn(tenant, reader, seconds, run)
            self._waiting[reader] = self._tasks.spawn(queued, "costly health check")
        return await asyncio.shield(self._waiting[reader])

    async def _run_in_turn(
        self, tenant: str, reader: Hashable, seconds: float, run: Callable[[], Awaitable[Result]]
    ) -> Result | None:
        place = self._places.setdefault(tenant, asyncio.Lock())
        try:
            async with asyncio.timeout(seconds) as patience, place, self._running:
                await asyncio.sleep(self._rests_until - self._clock.monotonic())
                patience.reschedule(None)
                del self._waiting[reader]
                return await self._run_and_rest(run)
        except TimeoutError:
            del self._waiting[reader]
            return None

    async def _run_and_rest(self, run: Callable[[], Awaitable[Result]]) -> Result:
        began = self._clock.monotonic()
        result = await run()
        ended = self._clock.monotonic()
        self._rests_until = ended + (ended - began)
        return result
