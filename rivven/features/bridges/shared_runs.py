"""Bounds the work that repeated requests cause, and still gives each a result that is newer than itself."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

from rivven.clock import Clock


class SharedRuns[T]:
    """Does one run of `work` at a time, for all callers that arrived before that run began.

    A run belongs to the caller that began it. If it fails or is cancelled, the next caller begins another.
    """

    def __init__(self, work: Callable[[], Awaitable[T]], clock: Clock, interval_seconds: float) -> None:
        self._work, self._clock, self._interval_seconds = work, clock, interval_seconds
        self._lock = asyncio.Lock()
        self._begun = 0
        self._next_at = clock.monotonic()
        self._last: tuple[int, T] | None = None
        """The number and the result of the last run that has succeeded."""

    async def get_result(self) -> T:
        begun_before = self._begun
        async with self._lock:
            if self._last is None or self._last[0] <= begun_before:
                await asyncio.sleep(max(0.0, self._next_at - self._clock.monotonic()))
                self._begun += 1
                self._next_at = self._clock.monotonic() + self._interval_seconds
                self._last = self._begun, await self._work()
            return self._last[1]
