"""Sends the first response of an event loop iteration at once, and batches the later ones at its end.

A send may have to wake its receiver, and evicts the request-handling code from the CPU caches, so consecutive
sends cost less. A client that is alone in its iteration does not wait for a batch.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from contextvars import Context


class ResponseBatcher:
    """Batches a listener's response sends per event loop iteration. All its connections share it."""

    __slots__ = ("_context", "_sends", "taken")

    def __init__(self) -> None:
        self.taken = False
        """Whether this loop iteration has already sent its first response."""
        self._sends: deque[Callable[[], None]] = deque()
        self._context = Context()  # The sends belong to no request.

    def take(self, loop: asyncio.AbstractEventLoop) -> None:
        """Make the further responses of this loop iteration wait for its end."""
        if not self.taken:
            self.taken = True
            loop.call_soon(self._flush_batched, loop, context=self._context)

    def later(self, loop: asyncio.AbstractEventLoop, send: Callable[[], None]) -> None:
        """Call `send` at the end of this loop iteration. One callback serves all connections."""
        self._sends.append(send)
        if not self.taken:
            self.take(loop)

    def _flush_batched(self, loop: asyncio.AbstractEventLoop) -> None:
        self.taken, sends = False, self._sends
        try:
            while sends:
                sends.popleft()()
        finally:
            if sends:  # One connection's error must not hold back the other responses.
                self.take(loop)
