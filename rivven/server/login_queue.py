"""Lets only a few logins advance in each iteration of the event loop.

A *step* is a read on a connection that has not logged in yet. One that advances a TLS handshake takes about a
millisecond. When a thousand clients connect at once, as after a restart, their steps would otherwise keep all
established connections waiting for a second.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable

STEPS_PER_TURN = 8


class LoginQueue:
    """The queue of one listener's connections that wait to continue their TLS handshake or login, oldest
    first.
    """

    def __init__(self) -> None:
        self._steps = 0
        """The number of login reads allowed so far in this loop iteration.

        If any, `_advance_waiting` is scheduled.
        """
        self._waiting: deque[Callable[[], None]] = deque()

    def take_step(self, ask_again: Callable[[], None]) -> bool:
        """Whether a login may advance now. If not, `ask_again` is called once it may."""
        if self._steps >= STEPS_PER_TURN:
            self._waiting.append(ask_again)
            return False
        if not self._steps:
            asyncio.get_running_loop().call_soon(self._advance_waiting)
        self._steps += 1
        return True

    def _advance_waiting(self) -> None:
        self._steps = 0
        while self._waiting and self._steps < STEPS_PER_TURN:
            self._waiting.popleft()()
