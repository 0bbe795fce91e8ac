"""One Kafka connection without I/O: bytes in, frames out, responses back in request order.

    int32 size | size bytes of frame        both ways, sizes big-endian

The driver reads into `get_buffer()`, reports with `bytes_received(n)` and sends what `complete()` returns.
A frame owns its bytes: small ones are copied out of the scratch buffer, the rest of a larger one is
received straight into its own buffer. That buffer grows with the bytes that really arrive, so a peer that
announces 100 MB and sends nothing costs nothing. This module must not parse a header, know an API or decide
when to stop reading.
"""

from __future__ import annotations

from collections.abc import Sequence
from struct import Struct
from typing import Final, NamedTuple

from rivven.protocol.buffers import BufferPool
from rivven.protocol.exceptions import (
    FrameTooLarge,
    HttpOnKafkaPort,
    MalformedFrameSize,
    ProtocolError,
    TlsOnPlaintext,
    UnexpectedProxyHeader,
)
from rivven.protocol.primitives import Buffer

MAX_FRAME_BYTES_UNAUTHENTICATED: Final = 512 * 1024
"""The largest frame before login: Kafka's `sasl.server.max.receive.size`. No handshake token is larger."""

MAX_FRAME_BYTES: Final = 100 * 1024 * 1024
"""The largest request frame by default: Kafka's `socket.request.max.bytes`."""

MAX_PIPELINED_UNAUTHENTICATED: Final = 16
"""Most requests in flight before authentication. Clients then wait for each response, so this is ample."""

SCRATCH_BYTES: Final = 64 * 1024
"""The size of the scratch buffer into which small requests are read."""

FIRST_ALLOCATION_UNAUTHENTICATED: Final = 16 * 1024
"""The first allocation for a frame before authentication. The buffer then doubles as bytes arrive."""

FIRST_ALLOCATION: Final = 1024 * 1024 + 64 * 1024
"""The first allocation for a frame after authentication. A Produce of the usual `max.message.bytes` fits."""

_SIZE: Final = Struct(">i")
_TLS_HANDSHAKE: Final = b"\x16\x03"
_HTTP: Final = frozenset({b"GET ", b"POST", b"HEAD", b"PUT ", b"OPTI", b"DELE", b"CONN", b"PATC", b"PRI "})

PROXY_HEADER_STARTS: Final = (b"PROX", b"\r\n\r\n")
"""The first four bytes of a header of the PROXY protocol, in version 1 and 2."""

UNEXPECTED_PROXY_HEADER: Final = (
    "unexpected PROXY header: a listener takes one, and only from a peer in its trusted_proxies"
)


class Frame(NamedTuple):
    """One received request: its sequence number on the connection, and its writable bytes without the size
    prefix.
    """

    sequence: int
    data: memoryview


class ProtocolCore:
    """The framing and ordering state of one connection. Any exception it raises ends the connection."""

    __slots__ = (
        "_allocation",
        "_buffer",
        "_filled",
        "_frame",
        "_held",
        "_held_bytes",
        "_limit",
        "_max_frame_bytes",
        "_max_pipelined",
        "_next_answer",
        "_next_sequence",
        "_owned",
        "_pool",
        "_prefix",
        "_scratch",
        "expected_bytes",
        "failure",
        "pending",
    )

    def __init__(
        self,
        max_frame_bytes_unauthenticated: int = MAX_FRAME_BYTES_UNAUTHENTICATED,
        max_frame_bytes: int = MAX_FRAME_BYTES,
        scratch: bytearray | None = None,
        pool: BufferPool | None = None,
    ) -> None:
        """Creates the framing state of one connection.

        `pool` lends the buffers of large frames; they go back when the frame is answered. `scratch` may be
        shared by connections whose driver calls `get_buffer`, reads, and calls `bytes_received` without
        another connection in between; without it each connection has its own.
        """
        self._limit = max_frame_bytes_unauthenticated
        self._max_frame_bytes = max_frame_bytes
        self._max_pipelined: int | None = MAX_PIPELINED_UNAUTHENTICATED
        self._allocation = FIRST_ALLOCATION_UNAUTHENTICATED
        self._scratch = memoryview(bytearray(SCRATCH_BYTES) if scratch is None else scratch)
        self._prefix = b""
        self._pool = BufferPool(0) if pool is None else pool
        self._owned: dict[int, bytearray] = {}
        """Buffers of large frames that are not answered yet."""
        self._buffer: bytearray | None = None
        self._frame: memoryview | None = None
        self._filled = 0
        self.expected_bytes = 0
        """The announced size of the incoming frame, or 0 between frames. The driver reserves memory by it."""
        self.pending = 0
        """The number of received requests whose responses have not been released for sending yet."""
        self._next_sequence = 0
        self._next_answer = 0
        self._held: dict[int, Sequence[Buffer] | None] = {}
        self._held_bytes = 0
        self.failure: ProtocolError | None = None
        """A protocol error that followed the complete frames of the last read.

        The connection starts those requests, and then closes.
        """

    @property
    def missing_bytes(self) -> int:
        """Bytes that the incoming frame still lacks; 0 while its size is unknown."""
        return 0 if self._frame is None else self.expected_bytes - self._filled

    @property
    def first_unanswered(self) -> int:
        """The sequence number of the request whose response is sent next."""
        return self._next_answer

    @property
    def held_bytes(self) -> int:
        """The bytes of finished responses that wait for an earlier response, because responses are sent in
        request order.
        """
        return self._held_bytes

    def authenticated(self) -> None:
        """Allow frames up to `max_frame_bytes` after a login. From now on the driver limits pipelining."""
        self._limit = self._max_frame_bytes
        self._max_pipelined = None
        self._allocation = FIRST_ALLOCATION

    def get_buffer(self) -> memoryview:
        """Returns the non-empty buffer to receive the next bytes into. It is valid until `bytes_received`."""
        return self._scratch if self._frame is None else self._frame[self._filled :]

    def bytes_received(self, count: int) -> list[Frame]:
        """Report that `count` bytes are in the buffer. Returns the requests that they complete, in order.

        Raises TlsOnPlaintext, HttpOnKafkaPort, MalformedFrameSize, FrameTooLarge or ProtocolError. If the
        same read had complete frames first, the error is stored in `failure` instead, so that they are
        answered.
        """
        if self._frame is None:
            size, scratch = count - 4, self._scratch
            whole = _SIZE.unpack_from(scratch)[0] == size  # The read is exactly one frame.
            if whole and self._next_sequence and not self._prefix and 0 <= size <= self._limit:
                return [self._number_frame(memoryview(bytearray(scratch[4:count])))]
            frames: list[Frame] = []
            try:
                self._split_frames(scratch[:count], frames)
            except ProtocolError as error:
                if not frames:
                    raise
                self.failure = error.with_traceback(None)  # Its frames would keep this object alive.
            return frames
        self._filled += count
        if self._filled < len(self._frame):
            return []
        if self._filled < self.expected_bytes:
            self._move_frame(min(self.expected_bytes, max(self._allocation, 2 * self._filled)))
            return []
        frame, self._frame, self.expected_bytes = self._frame, None, 0
        assert self._buffer is not None
        self._owned[self._next_sequence] = self._buffer
        self._buffer = None
        return [self._number_frame(frame)]

    def shrink_unfinished_frame(self) -> None:
        """Free the unfilled part of the incoming frame's buffer, because the frame must wait for memory."""
        if self._frame is not None and len(self._frame) > self._filled + 1:
            self._move_frame(self._filled + 1)

    def drop_unfinished_frame(self) -> None:
        """Free the buffer of a partly received frame, because the connection has closed."""
        self._frame = self._buffer = None
        self.expected_bytes = 0

    def complete(self, sequence: int, buffers: Sequence[Buffer] | None) -> list[Buffer]:
        """Record a request's response (None for Produce with acks=0); returns the buffers to send now.

        Raises ValueError for a sequence that was not handed out or is already answered.
        """
        if self.pending == 1 and sequence == self._next_answer and not self._owned:
            self._next_answer, self.pending = sequence + 1, 0
            return [*buffers] if buffers else []
        if sequence in self._held or not self._next_answer <= sequence < self._next_sequence:
            raise ValueError(f"request {sequence} is not waiting for an answer")
        if self._owned:
            owned = self._owned.pop(sequence, None)
            if owned is not None:
                self._pool.give_back(owned)
        if sequence != self._next_answer:
            self._held[sequence] = buffers
            self._held_bytes += _size(buffers)
            return []
        self._next_answer += 1
        ready: list[Buffer] = list(buffers or ())
        while self._next_answer in self._held:
            released = self._held.pop(self._next_answer)
            self._held_bytes -= _size(released)
            ready += released or ()
            self._next_answer += 1
        self.pending = self._next_sequence - self._next_answer
        return ready

    def _split_frames(self, data: memoryview, frames: list[Frame]) -> None:
        """Cut frames out of the scratch buffer. The remaining bytes start the next frame."""
        pos, end = 0, len(data)
        if self._prefix:
            missing = 4 - len(self._prefix)
            self._prefix += bytes(data[:missing])
            if len(self._prefix) < 4:
                return
            prefix, self._prefix, pos = self._prefix, b"", missing
            pos = self._start_frame(self._checked_size(prefix), data, pos, frames)
        while end - pos >= 4:
            pos = self._start_frame(self._checked_size(data[pos : pos + 4]), data, pos + 4, frames)
        if pos < end:
            self._prefix = bytes(data[pos:])

    def _start_frame(self, size: int, data: memoryview, pos: int, frames: list[Frame]) -> int:
        """Handles a frame of `size` bytes that starts at `pos` of the scratch buffer: copies it out if it is
        complete, or else begins a buffer for it.
        """
        end = len(data)
        if end - pos >= size:
            frames.append(self._number_frame(memoryview(bytearray(data[pos : pos + size]))))
            return pos + size
        self._filled = end - pos
        self.expected_bytes = size
        self._allocate(min(size, max(self._allocation, 2 * self._filled)))
        assert self._frame is not None
        self._frame[: self._filled] = data[pos:]
        return end

    def _move_frame(self, size: int) -> None:
        """Move to a buffer of another size. The old one cannot be resized while a view of it exists."""
        old = self._frame
        assert old is not None
        self._allocate(size)
        assert self._frame is not None
        self._frame[: self._filled] = old[: self._filled]

    def _allocate(self, size: int) -> None:
        self._buffer = self._pool.take(size)
        self._frame = memoryview(self._buffer)[:size]

    def _number_frame(self, data: memoryview) -> Frame:
        # Frame's own constructor is Python code, and slower.
        frame = tuple.__new__(Frame, (self._next_sequence, data))
        self.pending += 1
        self._next_sequence += 1
        if self._max_pipelined is not None and self.pending > self._max_pipelined:
            raise ProtocolError(
                f"the client sent more than {self._max_pipelined} requests at once before authentication"
            )
        return frame

    def _checked_size(self, prefix: Buffer) -> int:
        if self._next_sequence == 0:
            _detect_other_protocol(bytes(prefix))
        size: int = _SIZE.unpack(prefix)[0]
        if 0 <= size <= self._limit:
            return size
        if size < 0:
            raise MalformedFrameSize(f"frame size {size} is negative: this is not the Kafka protocol")
        raise FrameTooLarge(f"a frame of {size} bytes is too large: this connection may send {self._limit}")


def _size(buffers: Sequence[Buffer] | None) -> int:
    return sum(map(len, buffers or ()))


def _detect_other_protocol(start: bytes) -> None:
    """Detect TLS, HTTP or the PROXY protocol in the first four bytes of a connection."""
    if start.startswith(_TLS_HANDSHAKE):
        raise TlsOnPlaintext(
            "TLS handshake on a plaintext listener: the client must use the TLS port, or no TLS"
        )
    if start in _HTTP:
        raise HttpOnKafkaPort("HTTP request on a Kafka listener")
    if start in PROXY_HEADER_STARTS:
        raise UnexpectedProxyHeader(UNEXPECTED_PROXY_HEADER)
