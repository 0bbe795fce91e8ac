"""Lets the rest of a large message gather in a socket before the loop wakes for it (SO_RCVLOWAT).

C clients send each kilobyte in a system call of its own. A reader that keeps up wakes for each of them, and
the wake-ups cost more than the bytes. This module knows neither frames nor TLS.
"""

from __future__ import annotations

import asyncio
import os
import re
import socket
import sys

MARK_BYTES_MIN = 8 * 1024
"""The smallest SO_RCVLOWAT that is set. A lower one saves less than setting and resetting it costs."""

MARK_BYTES_MAX = 1 << 20
"""The largest SO_RCVLOWAT, the usual maximum batch size. Linux grows the receive buffer to fit it."""

MARK_SECONDS_MAX = 0.01
"""The low-water mark is reset after it has not changed for this long."""


def is_honoured(platform: str, release: str) -> bool:
    """Whether the operating system implements SO_RCVLOWAT safely enough to use it.

    It must wake a reader whose window is full or whose low-water mark was lowered, and let it read fewer
    bytes than that mark. Linux does since 4.18. gVisor, which ignores the option, calls itself 4.4.
    """
    return platform == "linux" and [int(part) for part in re.findall(r"\d+", release)[:2]] >= [4, 18]


_HONOURED = is_honoured(sys.platform, os.uname().release)


class LowWater:
    """The low-water mark of one socket. It belongs to the event loop.

    The mark never delays a whole message. Say that the message lacks M bytes, and that what TLS has taken
    from the socket yields at most H. A byte from the socket yields at most one, since TLS does not compress
    here, so M - H more must pass through the socket. They stay there until the next read, and after each
    read the mark is at most M - H, or 1. So the socket is readable when the last byte arrives, at the latest.

    The end of the stream, an error and a full window wake the reader whatever the mark is. A timer lowers the
    mark for all else: a slow sender, an alert of TLS, or a sender that waits for an acknowledgement.
    """

    __slots__ = ("_deadline", "_loop", "_mark_max", "_socket", "_timer", "mark")

    def __init__(self, sock: socket.socket, loop: asyncio.AbstractEventLoop) -> None:
        self._socket = sock
        self._loop = loop
        self._timer: asyncio.TimerHandle | None = None
        self._deadline = 0.0
        self._mark_max = MARK_BYTES_MAX if _HONOURED else 1
        self.mark = 1
        """The socket's current SO_RCVLOWAT.

        While it is 1 and no message is partly received, `expect` need not be called.
        """

    def expect(self, missing: int) -> None:
        """Sets the socket's SO_RCVLOWAT to the bytes that a partly received message still lacks.

        Call it whenever reading stops. Pass 0 for a peer that has not logged in, because a higher value lets
        the peer fill more of the kernel's memory.
        """
        mark = min(missing, self._mark_max) if missing >= MARK_BYTES_MIN else 1
        if mark == self.mark:
            return
        try:
            self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT, mark)
        except OSError:
            self._mark_max = 1  # A sandbox forbids the option, so the mark was never raised.
            return
        self.mark = mark
        if mark > 1:
            self._deadline = self._loop.time() + MARK_SECONDS_MAX
            # The timer outlives its message, so a busy connection starts few of them.
            self._timer = self._timer or self._loop.call_at(
                self._deadline, self._reset_mark_if_due, self._deadline
            )

    def cancel(self) -> None:
        """Stops the timer and any further use of SO_RCVLOWAT, because the connection has closed."""
        self._mark_max = self.mark = 1
        if self._timer is not None:
            self._timer.cancel()

    def _reset_mark_if_due(self, deadline: float) -> None:
        self._timer = None
        if deadline == self._deadline:
            self.expect(0)
        elif self.mark > 1:
            self._timer = self._loop.call_at(self._deadline, self._reset_mark_if_due, self._deadline)
