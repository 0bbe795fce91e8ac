"""Mutes a connection that used more than its quota: it is not read until the time has passed (KIP-219).

The answer that tells the client has already left. A client that keeps sending only fills its own socket.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable


class MuteTimer:
    """Mutes a throttled connection, on the event loop. `ended` is called when it may be read again."""

    __slots__ = ("_ended", "_loop", "_timer", "_until", "active")

    def __init__(self, loop: asyncio.AbstractEventLoop, ended: Callable[[], None]) -> None:
        self._loop = loop
        self._ended = ended
        self._timer: asyncio.TimerHandle | None = None
        self._until = 0.0
        self.active = False

    def extend(self, milliseconds: int) -> None:
        """Mute the connection for this long from now, unless it is already muted for longer."""
        self._until = max(self._until, self._loop.time() + milliseconds / 1000)
        self.active = True
        if self._timer is None:
            self._timer = self._loop.call_at(self._until, self._check)

    def cancel(self) -> None:
        """Cancel the mute without calling `ended`, because the connection has closed."""
        self.active = False
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _check(self) -> None:
        if self._loop.time() < self._until:
            self._timer = self._loop.call_at(self._until, self._check)
            return
        self._timer = None
        self.active = False
        self._ended()
