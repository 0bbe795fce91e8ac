"""Supervised background tasks: every task of the broker is spawned here, named, and never lost.

A task that fails is logged with its name; cancelling waits for the end of all. It decides nothing else.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Coroutine
from contextlib import suppress
from typing import Any

_log = logging.getLogger("rivven.tasks")


async def wait_for_event(event: asyncio.Event, timeout_s: float | None) -> None:
    """Returns when the event is set or the timeout has passed. None means no timeout."""
    with suppress(TimeoutError):
        async with asyncio.timeout(timeout_s):
            await event.wait()


class Tasks:
    """Owns background tasks of one component; not thread-safe, belongs to the event loop."""

    def __init__(self) -> None:
        self._tasks: dict[asyncio.Task[Any], None] = {}
        """The running tasks in start order. A set would cancel them in an arbitrary order."""

    def __len__(self) -> int:
        return len(self._tasks)

    def spawn(self, coroutine: Coroutine[Any, Any, Any], name: str) -> asyncio.Task[Any]:
        """Start a task under supervision and return it."""
        task = asyncio.get_running_loop().create_task(coroutine, name=name)
        self._tasks[task] = None
        task.add_done_callback(self._on_task_done)
        return task

    def forget(self, task: asyncio.Task[Any]) -> None:
        """End the supervision of a task that has done all its work, as its own last step.

        That spares a callback and an iteration of the event loop, which counts for a task per request.
        """
        task.remove_done_callback(self._on_task_done)
        del self._tasks[task]

    async def cancel_all(self) -> None:
        """Cancel what still runs and wait until each has ended."""
        tasks = list(self._tasks)
        for task in tasks:
            task.cancel()
        if tasks:
            await asyncio.gather(*tasks, return_exceptions=True)

    async def wait_all(self) -> None:
        """Wait until all tasks have ended by themselves, including those spawned meanwhile."""
        while self._tasks:
            await asyncio.wait(self._tasks)

    def _on_task_done(self, task: asyncio.Task[Any]) -> None:
        del self._tasks[task]
        if task.cancelled():
            return
        error = task.exception()
        if error is not None:
            _log.error("background task %s failed", task.get_name(), exc_info=error)
