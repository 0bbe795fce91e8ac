"""A work queue that processes partitions in batches, and retries a batch that fails."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from itertools import islice

from rivven.errors import RivvenError

ITEMS_PER_STEP = 500
"""The batch size limit: the controller decides a whole batch in one iteration of its event loop."""
RETRY_SECONDS = 0.2

_log = logging.getLogger("rivven.replication")


class Backlog[T]:
    """A deduplicating queue that calls `work` with batches. Items added during a call go into the next."""

    def __init__(self, work: Callable[[list[T]], Awaitable[None]]) -> None:
        self._work = work
        self._items: dict[T, None] = {}
        self._filled = asyncio.Event()

    def add(self, item: T) -> None:
        self._items[item] = None
        self._filled.set()

    async def run(self) -> None:
        while True:
            if not self._items:
                self._filled.clear()
                await self._filled.wait()
            await self._step()

    async def _step(self) -> None:
        """Works on one batch. As a variable of `run`, it would keep deleted replicas alive until the next."""
        items = list(islice(self._items, ITEMS_PER_STEP))
        for item in items:
            del self._items[item]
        try:
            await self._work(items)
        except Exception as error:  # noqa: BLE001 - a node without this task would only seem alive
            if isinstance(error, RivvenError):
                _log.debug("work on %d partitions will be tried again: %s", len(items), error)
            else:
                _log.exception("work on %d partitions failed and will be tried again", len(items))
            self._items.update(dict.fromkeys(items))
            await asyncio.sleep(RETRY_SECONDS)
        else:
            await asyncio.sleep(0)
