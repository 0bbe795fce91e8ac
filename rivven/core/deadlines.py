"""Carries the timeout of a client's request to the changes of the metadata that it causes."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from typing import Any

SECONDS_MIN = 1.0
"""The shortest timeout applied, because even a healthy cluster needs a few writes for some changes."""

_DEADLINE: ContextVar[list[float]] = ContextVar("rivven_deadline")
"""The request's deadline, in a list that is emptied at its end because spawned tasks inherit it."""


async def run_with_deadline(timeout_ms: int, handle: Callable[[], Awaitable[Any]]) -> Any:
    """Run the handler of a request that has a timeout."""
    deadline = [asyncio.get_running_loop().time() + max(SECONDS_MIN, timeout_ms / 1000)]
    _DEADLINE.set(deadline)
    try:
        return await handle()
    finally:
        deadline.clear()


def request_deadline() -> float | None:
    """When the request that is being served times out, as a time of the event loop."""
    return next(iter(_DEADLINE.get(())), None)
