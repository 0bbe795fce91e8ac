"""Shares one reading of the backup's status among the readers of health checks.

A reading costs a listing of the bucket, and two requests for each node. The console and `cluster status` ask
every few seconds, and must not multiply that.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

from rivven.clock import Clock
from rivven.core.tasks import Tasks

Status = dict[str, Any]


class RecentStatus:
    """The latest result of `read`, on the event loop."""

    def __init__(self, read: Callable[[], Coroutine[Any, Any, Status]], clock: Clock, tasks: Tasks) -> None:
        self._read = read
        self._clock = clock
        self._tasks = tasks
        self._reading: asyncio.Task[Status] | None = None
        self._began = 0.0
        self.last_read: Status = {}
        """The latest result for which the bucket has answered."""

    async def get(self, max_age_s: float) -> Status:
        """Joins the reading that goes on, or returns the last one. If that is too old, it begins another."""
        now = self._clock.monotonic()
        if self._reading is None or (self._reading.done() and now - self._began >= max_age_s):
            self._reading = self._tasks.spawn(self._read_and_keep(), "read the backup's status")
            self._began = now
        # A reader that gives up leaves the result to the next one.
        return await asyncio.shield(self._reading)

    async def _read_and_keep(self) -> Status:
        status = await self._read()
        if not status.get("problem"):
            self.last_read = status
        return status
