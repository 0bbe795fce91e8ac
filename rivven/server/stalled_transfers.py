"""Tells a transfer that has stalled from one that is only slow.

A large request or response reserves memory that all connections share, and a peer can vanish without closing
its connection. A *transfer* is one such request that is arriving, or the responses that wait to be sent. It
is *stalled* when the peer has been silent for too long, or only trickles. A stalled transfer costs its
connection only while others need the memory, which `ClientConnection.check_progress` decides.

The listener's sweep samples each transfer a few times a second, so reads and writes do no work for this.
Samples include the socket's own queues. They show what the peer did, even if the broker did not read or write
in between.
"""

from __future__ import annotations

import contextlib
import fcntl
import socket
import sys
import termios

REQUEST_SILENT_SECONDS_MAX = 5.0
"""A few retransmissions fit in this time, and the producers that wait do not time out.

Limit (Requests and connections): silence within a large request while others wait for memory, in seconds.
Refusal: the connection is closed.
"""

RESUME_SECONDS_MAX = 1.5
"""A sender behind a full socket cannot show that it is alive, so this shows only once its request has the
memory. A live one then goes on within a round trip. Those that have vanished get the memory one after the
other, which is why they do not get `REQUEST_SILENT_SECONDS_MAX` again.

Limit (Requests and connections): time to resume a large request that has stood still for 5 s in the queue for
memory, in seconds. Refusal: the connection is closed.
"""

STEP_BYTES = 8 * 1024
"""The progress that a transfer must make in each `STEP_SECONDS_MAX`."""

STEP_SECONDS_MAX = 30.0
"""This is the only limit for a response, since some consumers do not read while they process records.

Limit (Requests and connections): time for each 8 KiB of a large request or a fetch response while memory is
short, in seconds. Refusal: the connection is closed.
"""

THROTTLED_SECONDS_MAX = 15.0
"""This is longer than the usual throttle, which takes `quotas.WAIT_MAX_S` at most.

Limit (Requests and connections): throttle of a connection with more than 128 KiB of an unfinished request
while others wait for memory, in seconds. Refusal: the connection is closed.
"""

SAMPLE_SECONDS_MAX = 1.0
"""The most time that counts between two samples. A longer gap means that the broker itself stood still."""

UNREAD_BYTES_WITH_ROOM = 16 * 1024
"""A socket with fewer unread bytes does not hold its sender back. Receive buffers start at 64 KiB or more."""

_SO_NWRITE = 0x1024  # macOS has this option instead of TIOCOUTQ for sockets.


class TransferProgress:
    """How long one transfer has not moved. `position` is a count of bytes from any origin."""

    __slots__ = (
        "_position",
        "_queued_position",
        "_queued_s",
        "_sampled_at",
        "_step_bytes",
        "silent_s",
        "step_s",
        "throttled_s",
    )

    def __init__(self, now: float, position: int) -> None:
        self._sampled_at = now
        self._position = position
        self._step_bytes = 0
        self._queued_position = position
        """How far the request can come with the bytes that had arrived when it was last in the queue."""
        self._queued_s = 0.0
        """The time in the queue for memory since the peer last showed that it is alive."""
        self.silent_s = 0.0
        """The time since the peer last did anything."""
        self.step_s = 0.0
        """The time since the peer last completed `STEP_BYTES`."""
        self.throttled_s = 0.0
        """The time for which the connection has been throttled without a break."""

    def sample(self, now: float, position: int, *, peers_turn: bool, throttled: bool = False) -> None:
        """Note how far the transfer has come. Time counts against the peer only if it is the `peers_turn`."""
        elapsed = min(now - self._sampled_at, SAMPLE_SECONDS_MAX)
        self._sampled_at = now
        self.throttled_s = self.throttled_s + elapsed if throttled else 0.0
        if peers_turn:
            self.silent_s += elapsed
            self.step_s += elapsed
        if position > self._position:
            self.silent_s = 0.0
            self._step_bytes += position - self._position
        if position > self._queued_position:
            self._queued_s = 0.0
        self._position = position
        if self._step_bytes >= STEP_BYTES:
            self._step_bytes = 0
            self.step_s = 0.0

    def sample_in_queue(self, now: float, position: int, read_ahead: int) -> None:
        """Sample a request that waits for memory, and whose socket may hold the peer back.

        TLS can have `read_ahead` more bytes, which it hands out later. They will be no sign of life.
        """
        self._queued_s += min(now - self._sampled_at, SAMPLE_SECONDS_MAX)
        self._queued_position = self._position
        self.sample(now, position, peers_turn=False)
        self._queued_position = position + read_ahead

    def note_activity(self, moment: float) -> None:
        """Note a sign of life that the position does not show, such as a part of a TLS record."""
        self.silent_s = min(self.silent_s, max(self._sampled_at - moment, 0.0))

    def request_stall_reason(self) -> str | None:
        """Returns why an arriving request must not keep its memory from others, or None if it may."""
        if self.silent_s > REQUEST_SILENT_SECONDS_MAX:
            return f"has stopped arriving for {self.silent_s:.0f} s"
        if self._queued_s >= REQUEST_SILENT_SECONDS_MAX and self.silent_s > RESUME_SECONDS_MAX:
            return f"has stopped arriving during {self._queued_s:.0f} s in the queue, and has not resumed"
        if self.step_s > STEP_SECONDS_MAX:
            return f"has grown by less than {STEP_BYTES} bytes in {self.step_s:.0f} s"
        if self.throttled_s > THROTTLED_SECONDS_MAX:
            return f"has been held up by the client's quota for {self.throttled_s:.0f} s"
        return None


def unread_bytes(sock: socket.socket) -> int:
    """The bytes that have arrived at a non-blocking socket and wait to be read.

    Where the system does not tell, they are counted up to `UNREAD_BYTES_WITH_ROOM`. That is enough to know
    whether the socket may hold its sender back.
    """
    unread = _queue_bytes(sock, termios.FIONREAD)
    if unread is not None:
        return unread
    try:
        # The base class, because a TLS socket refuses flags.
        return len(socket.socket.recv(sock, UNREAD_BYTES_WITH_ROOM, socket.MSG_PEEK))
    except OSError:
        return 0  # Nothing has arrived, or the connection is lost.


def undelivered_bytes(sock: socket.socket) -> int | None:
    """The bytes that were written to a socket and that the peer has not taken. None if that is unknown."""
    if sys.platform == "darwin":
        with contextlib.suppress(OSError):
            return sock.getsockopt(socket.SOL_SOCKET, _SO_NWRITE)
    return _queue_bytes(sock, termios.TIOCOUTQ)


def _queue_bytes(sock: socket.socket, request: int) -> int | None:
    try:
        return int.from_bytes(fcntl.ioctl(sock, request, bytes(4)), sys.byteorder)
    except OSError:
        return None  # A sandbox may forbid the call.
