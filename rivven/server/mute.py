"""Mutes a connection that used more than its quota: it is not read until the time has passed (KIP-219).

The answer that tells the client has already left. A client that keeps sending only fills its own socket.

A connection that is not read does not notice that its client has gone, and keeps its slot under the limits
on connections. A producer's mute can last minutes, in which short-lived producers would take all slots. So a
long mute looks at the socket every `WAIT_MAX_S`, and ends if the client has hung up. The connection then
reads on as usual, because a producer with acks=0 may have left requests behind.
"""

from __future__ import annotations

import asyncio
import select
from collections.abc import Callable

from rivven.rights.quotas import WAIT_MAX_S

_PEER_CLOSED = getattr(select, "POLLRDHUP", select.POLLHUP)
"""Only Linux reports a peer's close that lies behind unread bytes."""


class MuteTimer:
    """Mutes a throttled connection, on the event loop."""

    __slots__ = ("_descriptor", "_loop", "_timer", "_until", "active")

    def __init__(self, loop: asyncio.AbstractEventLoop, descriptor: int) -> None:
        self._loop = loop
        self._descriptor = descriptor
        self._timer: asyncio.TimerHandle | None = None
        self._until = 0.0
        self.active = False

    def extend(self, milliseconds: int, ended: Callable[[], None]) -> None:
        """Mute the connection for this long from now, unless it is already muted for longer.

        The `ended` that began the mute is called when the connection may be read again.
        """
        self._until = max(self._until, self._loop.time() + milliseconds / 1000)
        self.active = True
        if self._timer is None:
            self._schedule_check(ended)

    def cancel(self) -> None:
        """Cancel the mute without calling `ended`, because the connection has closed."""
        self.active = False
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _schedule_check(self, ended: Callable[[], None]) -> None:
        self._timer = self._loop.call_at(min(self._until, self._loop.time() + WAIT_MAX_S), self._check, ended)

    def _check(self, ended: Callable[[], None]) -> None:
        if self._loop.time() < self._until and not peer_has_left(self._descriptor):
            self._schedule_check(ended)
            return
        self._timer = None
        self.active = False
        ended()


def peer_has_left(descriptor: int) -> bool:
    """Whether the peer has closed a socket that is not being read."""
    poll = select.poll()
    poll.register(descriptor, _PEER_CLOSED)
    return bool(poll.poll(0))
