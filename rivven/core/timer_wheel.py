"""Timers for waits that are many and may end a little late. Those that end together share one wake-up."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextvars import Context

Slot = dict[Callable[[], None], None]
"""The callbacks that are due at the same time. Removing a callback cancels it."""

CALLBACKS_PER_TURN = 64


class TimerWheel:
    """Coalesces timers by rounding delays up by at most 1/32, which also bounds the number of slots."""

    def __init__(self) -> None:
        self._slots: dict[int, Slot] = {}
        self._loop: asyncio.AbstractEventLoop | None = None

    def add(self, delay_ms: int, callback: Callable[[], None]) -> Slot:
        loop = self._loop
        if loop is None:
            loop = self._loop = asyncio.get_running_loop()
        rounding = (1 << (delay_ms >> 6).bit_length()) - 1
        due_ms = (int(loop.time() * 1000) + delay_ms | rounding) + 1
        slot = self._slots.get(due_ms)
        if slot is None:
            slot = self._slots[due_ms] = {}
            loop.call_at(due_ms / 1000, lambda: self._run(self._slots.pop(due_ms)), context=Context())
        slot[callback] = None
        return slot

    def _run(self, slot: Slot) -> None:
        try:
            for _ in range(CALLBACKS_PER_TURN):
                if not slot:
                    return
                slot.popitem()[0]()
        finally:
            if slot:
                asyncio.get_running_loop().call_soon(self._run, slot)
