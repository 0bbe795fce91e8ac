"""Waiting for a condition, because a busy machine outlasts any fixed sleep."""

import asyncio
import time
from collections.abc import Callable

WAIT_SECONDS_MAX = 20.0


async def until(condition: Callable[[], object], seconds: float = WAIT_SECONDS_MAX) -> None:
    """Let the loop run until the condition holds."""
    deadline = time.monotonic() + seconds
    while not condition():
        assert time.monotonic() < deadline, "it never happened"
        await asyncio.sleep(0.002)
