"""Counts the work that is done between two iterations of the event loop. No test of a stall measures time."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any


async def most_in_one_turn(done: Callable[[], int], work: Awaitable[Any]) -> int:
    """Await `work`, and return the largest step by which the count `done` rose in one iteration."""
    task, most, before = asyncio.ensure_future(work), 0, done()
    async with asyncio.timeout(30):
        while not task.done():
            await asyncio.sleep(0)
            now = done()
            most, before = max(most, now - before), now
    task.result()
    return most


def counting(monkeypatch: Any, owner: Any, name: str) -> Callable[[], int]:
    """Count the calls of a function of a class or module. Returns a function that tells the count."""
    real, calls = getattr(owner, name), [0]

    def counted(*arguments: Any, **keywords: Any) -> Any:
        calls[0] += 1
        return real(*arguments, **keywords)

    monkeypatch.setattr(owner, name, counted)
    return lambda: calls[0]
