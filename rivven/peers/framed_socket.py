"""Frames on one TLS socket between two nodes.

A frame is a `HEADER` and a body. A `FramedSocket` goes through three phases, all on the event loop:
1. `handshake` sets up TLS.
2. `receive` reads the messages of the login, one at a time. Only small frames are accepted, and nothing
   behind a message is read, so no request is served before the login has been checked.
3. `listen` hands every further frame to a callback.

`close` ends any phase, and sets `ended` to the reason. Sending never waits: frames are queued, and the owner
bounds the queue by `unsent_bytes`.

The transports are those of clients. A frame is decrypted straight into the buffer that its receiver gets.

A closed wire is freed without the garbage collector. It keeps no callback, and takes no new one. `ended` is
only ever a copy that was not raised, because a traceback would lead back to the wire.
"""

from __future__ import annotations

import asyncio
import copy
import mmap
import socket
import struct
from collections import deque
from collections.abc import Callable
from typing import Final

from rivven.cluster.peer_interfaces import Buffers
from rivven.peers.tls_setup import PeerTlsSettings
from rivven.protocol.buffers import LARGEST, SMALLEST, BufferPool
from rivven.server.socket_low_water import LowWater
from rivven.server.transport import CIPHERTEXT_BYTES, RECORD_BYTES, TlsTransport, WouldBlock, as_views
from rivven_shared.keepalive import keep_alive

HEADER: Final = struct.Struct(">IBHQ")
"""A frame's header: the size of the body, the kind of the frame, a code, and the id of a call."""

LOGIN, ALIVE, REQUEST, ANSWER, FAILED, UNSERVED, RETIRE = range(7)
"""The kinds of frames. docs/internals/formats.md describes them."""

LOGIN_FRAME_BYTES_MAX: Final = 64 << 10
"""Limit (Between nodes): frame of peer authentication, in bytes. Refusal: the connection is closed."""

GREET_FRAME_BYTES_MAX: Final = 1 << 20
"""Limit (Between nodes): frame of a non-member, in bytes. Refusal: the connection is closed."""

FRAME_BYTES_MAX: Final = 1 << 30
"""Limit (Between nodes): frame of a member, in bytes. Refusal: the connection is closed."""

TICK_S: Final = 0.25
"""The interval of the timer by which a connection counts its peer's silence. Counting ticks keeps a stall of
this node's own event loop from being blamed on the peer.
"""

ALIVE_TICKS: Final = 3
SILENT_TICKS: Final = 12

TURN_BYTES: Final = 2 << 20
"""After reading or writing this much, about 2 ms of work, a connection yields the loop."""

Receiver = Callable[[int, int, int, memoryview], None]
"""A callback for each received frame, with the frame's kind, code, call id and body."""


class BadFrame(OSError):
    """The other end broke the rules of the protocol."""


class FramedSocket:
    """A framed TLS connection to a peer. Its owner must call `tick` every TICK_S seconds."""

    def __init__(self, transport: TlsTransport, host: str, pool: BufferPool) -> None:
        self.host = host
        self.frame_bytes_max = LOGIN_FRAME_BYTES_MAX
        self.silent_ticks_max = SILENT_TICKS
        self.unsent_bytes = 0
        self.ended: OSError | None = None
        self.on_close: list[Callable[[], None]] = []
        self._transport = transport
        self._descriptor = transport.socket.fileno()
        self._pool = pool
        self._loop = asyncio.get_running_loop()
        self._low_water = LowWater(transport.socket, self._loop)
        self._unsent: deque[memoryview] = deque()
        self._blocked = False
        """Whether unsent bytes wait for the socket to become writable."""
        self._header = memoryview(bytearray(HEADER.size))
        self._arriving = self._header
        self._filled = 0
        self._receiver: Receiver | None = None
        self._reading_on: asyncio.Handle | None = None
        self._woken = asyncio.Event()
        self._logged_in = False
        self._silent_ticks = 0
        self._idle_ticks = 0

    async def handshake(self) -> bytes:
        """Set up TLS, and return the verified certificate (DER) of the other end. Raises OSError."""
        self._transport.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        keep_alive(self._transport.socket)
        while self.ended is None:
            try:
                self._transport.handshake()
                return next(iter(self._transport.peer_chain()), b"")
            except WouldBlock as blocked:
                watch = self._loop.add_writer if blocked.needs_write else self._loop.add_reader
                watch(self._descriptor, self._woken.set)
            self._woken.clear()
            await self._woken.wait()
            self._silent_ticks = 0
            self._unwatch()
        raise copy.copy(self.ended)

    async def receive(self) -> bytes:
        """Returns the next message of the login, without reading anything that follows it. Raises OSError."""
        messages = []

        def take(kind: int, code: int, call_id: int, body: memoryview) -> None:
            if kind != LOGIN:
                raise BadFrame("the peer sent a frame before its login")
            messages.append(bytes(body))
            self._receiver = None
            self._loop.remove_reader(self._descriptor)
            self._woken.set()

        self._start_reading(take)
        while not messages:
            if self.ended is not None:
                raise copy.copy(self.ended)
            self._woken.clear()
            await self._woken.wait()
        return messages[0]

    def listen(self, receiver: Receiver) -> None:
        """Ends the login phase of the connection, and passes every further frame to `receiver`."""
        self._logged_in = True
        self._start_reading(receiver)

    def when_closed(self, callback: Callable[[], None]) -> None:
        """Call `callback` when the connection closes, or now if it has."""
        if self.ended is None:
            self.on_close.append(callback)
        else:
            callback()

    def send(self, kind: int, code: int = 0, call_id: int = 0, body: Buffers = ()) -> bool:
        """Queues a frame, whose buffers must stay unchanged. Returns False if the frame is too large or the
        connection is closed.
        """
        size = sum(map(len, body))
        if size > self.frame_bytes_max or self.ended is not None:
            return False
        header = HEADER.pack(size, kind, code, call_id)
        if size < RECORD_BYTES:
            self._unsent.append(memoryview(b"".join((header, *body))))
        else:
            self._unsent.extend(as_views((header, *body)))
        self.unsent_bytes += HEADER.size + size
        self._idle_ticks = 0
        if not self._blocked:
            self._write()
        return True

    def tick(self) -> None:
        """Close the connection if the peer is silent too long, and send a keepalive if this end is idle."""
        self._silent_ticks += 1
        self._idle_ticks += 1
        if self._silent_ticks > self.silent_ticks_max:
            self.close(TimeoutError("the peer does not answer"))
        elif self._idle_ticks >= ALIVE_TICKS and self._logged_in and not self._unsent:
            self.send(ALIVE)

    def close(self, reason: OSError | str) -> None:
        """Close at once. What is unsent is lost."""
        if self.ended is not None:
            return
        self._unwatch()
        self.ended = ConnectionError(reason) if isinstance(reason, str) else copy.copy(reason)
        self._receiver = None
        self._arriving = self._header
        self._unsent.clear()
        self._low_water.cancel()
        self._transport.close()
        self._woken.set()
        while self.on_close:
            self.on_close.pop()()

    def _unwatch(self) -> None:
        if self.ended is None:  # After a close, another socket may reuse the descriptor.
            self._loop.remove_reader(self._descriptor)
            self._loop.remove_writer(self._descriptor)

    def _start_reading(self, receiver: Receiver) -> None:
        if self.ended is None:
            self._receiver = receiver
            self._loop.add_reader(self._descriptor, self._read)
            self._schedule_read()

    def _schedule_read(self) -> None:
        """Schedule a read, because no socket event announces data that TLS has already buffered."""
        if self._reading_on is None:
            self._reading_on = self._loop.call_soon(self._read)

    def _read(self) -> None:
        """Reads frames from the peer's socket, up to TURN_BYTES.

        `_arriving` is the buffer being filled: a frame's header or its body.
        """
        transport, budget = self._transport, TURN_BYTES
        if self._reading_on is not None:  # An event may have come first, and one budget is enough.
            self._reading_on.cancel()
            self._reading_on = None
        if self._logged_in:
            # A part of a TLS record is a sign of life too. On a narrow link, a whole one can take seconds.
            self._silent_ticks = 0
        try:
            while self._receiver is not None:
                if self._filled < len(self._arriving):
                    if budget <= 0:
                        self._schedule_read()
                        break
                    got = transport.receive_into(self._arriving[self._filled :])
                    if not got:
                        raise ConnectionError("the peer closed the connection")
                    self._filled += got
                    self._silent_ticks = 0
                    budget -= max(got, RECORD_BYTES)
                    continue
                size, kind, code, call_id = HEADER.unpack(self._header)
                self._filled = 0
                if self._arriving is self._header:
                    self._arriving = self._frame_buffer(size)
                    continue
                body, self._arriving = self._arriving, self._header
                self._receiver(kind, code, call_id, body)
                if not transport.pending():
                    break  # The socket is most likely empty, and the loop reports it if it is not.
        except WouldBlock:
            pass
        except OSError as error:
            self.close(error)
        if self._logged_in:
            self._low_water.expect(len(self._arriving) - self._filled - transport.held())

    def _frame_buffer(self, size: int) -> memoryview:
        if size > self.frame_bytes_max:
            raise BadFrame(f"the peer sent a frame of more than {self.frame_bytes_max} bytes")
        if size < SMALLEST:
            return memoryview(bytearray(size))
        if size > LARGEST:  # These pages cost memory and time only when their bytes arrive.
            return memoryview(mmap.mmap(-1, size, mmap.MAP_PRIVATE))
        buffer = self._pool.take(size)
        self._pool.give_back(buffer)  # The pool reuses it only after its last view is gone.
        return memoryview(buffer)[:size]

    def _write(self) -> None:
        unsent, written = self._unsent, 0
        try:
            while unsent and written < TURN_BYTES:
                written += self._transport.send(unsent)
        except WouldBlock:
            pass
        except OSError as error:
            self.close(error)
            return
        self.unsent_bytes -= written
        if unsent and not self._blocked:
            self._loop.add_writer(self._descriptor, self._write)
        elif self._blocked and not unsent:
            self._loop.remove_writer(self._descriptor)
        self._blocked = bool(unsent)


class Wires:
    """All connections of a node, with their common timer and buffers."""

    def __init__(self) -> None:
        self._open: set[FramedSocket] = set()
        self._pool = BufferPool()
        self._scratch = bytearray(CIPHERTEXT_BYTES)
        self._timer = asyncio.get_running_loop().call_later(TICK_S, self._tick)

    def wrap(self, sock: socket.socket, host: str, securing: PeerTlsSettings) -> FramedSocket:
        """Take over a connected socket. Raises OSError."""
        try:
            if self._timer.cancelled():
                raise ConnectionError("this node is stopping")
            sock.setblocking(False)
            wire = FramedSocket(securing.transport(sock, self._scratch), host, self._pool)
        except OSError:
            sock.close()
            raise
        self._open.add(wire)
        wire.on_close.append(lambda: self._open.remove(wire))
        return wire

    def close(self) -> None:
        """Close all connections, and refuse new ones."""
        self._timer.cancel()
        for wire in list(self._open):
            wire.close("this node is stopping")

    def _tick(self) -> None:
        self._timer = asyncio.get_running_loop().call_later(TICK_S, self._tick)
        for wire in list(self._open):
            wire.tick()
