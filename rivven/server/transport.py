"""One non-blocking socket, plain or TLS, behind the same interface.

`receive_into` and `send` never block, and return how many bytes they moved. TLS uses memory buffers instead
of the socket. On a socket, OpenSSL reads twice for each record, and clients send a record for each message,
so system calls would take half the time of a produce request.
"""

from __future__ import annotations

import contextlib
import copy
import socket
import ssl
from collections import deque
from collections.abc import Sequence
from itertools import islice

from rivven.tls.contexts import peer_chain

SEND_BUFFERS_MAX = 64
"""The most buffers in one sendmsg call: far below IOV_MAX (1,024), but enough that the cost of the call is
negligible.
"""

TLS_CHUNK_BYTES = 64 * 1024
"""Plain bytes handed to OpenSSL at once. A connection keeps the memory that its largest chunk needed."""

CIPHERTEXT_BYTES = 64 * 1024
"""Bytes read from a socket at once. The connection then keeps that much memory. More is not faster."""

CIPHERTEXT_BYTES_AT_FIRST = 17 * 1024
"""The size of a socket read (one TLS record) until a peer has sent enough data.

TLS key updates have 27 bytes, carry no data and take 25 µs each, so 64 KiB of them would block the event loop
for 60 ms.
"""

DATALESS_BYTES_MAX = 64 * 1024
"""The connection is closed after this much ciphertext that carries no data. A record has at most 16 KiB, and
clients change their keys once in millions of records, if at all.

Limit (Requests and connections): TLS traffic without application data on a connection, in bytes. Refusal: the
connection is closed.
"""

CIPHERTEXT_PER_DATA = 32
"""The ciphertext bytes allowed per byte of data. The shortest requests in the costliest records need ten, and
a TLS control message beside each byte of data would add thirty."""

UNTAKEN_BYTES_MAX = 2 * TLS_CHUNK_BYTES
"""The limit on unsent output, such as alerts and key updates, for a peer that does not read. It may include
one chunk of data."""

BYTES_PER_KEY = 1 << 38
"""The most bytes that a connection on `ssl` may send: 2^24 full records, below one AES-GCM key's limit (RFC
8446 5.5). OpenSSL does not update the key and Python cannot ask it to, so the connection ends there."""

WRITE_OVERHEAD_BYTES = 32
"""The overhead that each write adds towards `BYTES_PER_KEY`: AES's padded last block and the tag."""

RECORD_BYTES = 16 * 1024
"""The most data in one TLS record."""

TLS_JOIN_BYTES = 16 * 1024
"""Buffers smaller than one TLS record are joined up to this size: a record costs a system call."""


FIRST_BYTES = 5
"""How much of a peer's stream is kept to explain a failed handshake. OpenSSL judges by that many bytes."""

_NOTHING = memoryview(b"")

DISCARDED_BYTES = 256 * 1024
DISCARDED_READS_MAX = 16
"""The most reads that discard input before a close: 4 MiB, a client's data of one round trip."""


class WouldBlock(Exception):
    """Nothing can be read or written now. `needs_write` says which event will help.

    Always raise a new instance. A reused exception keeps every earlier traceback alive, with its frames and
    their buffers.
    """

    def __init__(self, needs_write: bool) -> None:
        super().__init__()
        self.needs_write = needs_write


class PlainTransport:
    """TCP without TLS."""

    __slots__ = ("socket",)
    tls = False
    engine = ""
    first_bytes = b""
    read_turn_bytes = 1 << 20
    """Most bytes read in one turn of the loop, so that a fast sender cannot hold up the others: 0.3 ms."""
    read_least_bytes = 0
    """The fewest bytes that one read counts for against the limit per event loop iteration,
    `read_turn_bytes`.
    """

    def __init__(self, sock: socket.socket) -> None:
        self.socket = sock

    def handshake(self) -> None:
        """Does nothing, because a connection without TLS has no handshake."""

    def receive_into(self, buffer: memoryview) -> int:
        """Bytes read (0 = end of stream). Raises WouldBlock or OSError."""
        try:
            return self.socket.recv_into(buffer)
        except BlockingIOError, InterruptedError:
            raise WouldBlock(needs_write=False) from None

    def send(self, buffers: deque[memoryview]) -> int:
        """Send from the front of `buffers` and remove what was sent. Returns the number of bytes."""
        try:
            if len(buffers) == 1:
                sent = self.socket.send(buffers[0])
            else:
                sent = self.socket.sendmsg(list(islice(buffers, SEND_BUFFERS_MAX)))
        except BlockingIOError, InterruptedError:
            raise WouldBlock(needs_write=True) from None
        drop_sent_bytes(buffers, sent)
        return sent

    def server_name(self) -> str:
        return ""

    def peer_chain(self) -> tuple[bytes, ...]:
        """Returns no client certificates, because the connection has no TLS."""
        return ()

    def pending(self) -> int:
        """Returns 0, because a transport without TLS buffers no decrypted bytes."""
        return 0

    def held(self) -> int:
        """Returns 0, because a transport without TLS holds back no bytes that it has read from the socket."""
        return 0

    def discard_input(self) -> None:
        """Discard unread input, so that closing does not reset the connection."""
        _discard_input(self.socket)

    def close(self) -> None:
        self.socket.close()


class TlsTransport:
    """A TLS connection on Python's `ssl`, through memory buffers.

    It buffers at most one outgoing chunk and `CIPHERTEXT_BYTES` of input.
    """

    __slots__ = (
        "_chunk_bytes",
        "_chunk_bytes_max",
        "_dataless_bytes",
        "_earned_bytes",
        "_ended",
        "_failure",
        "_incoming",
        "_outgoing",
        "_scratch",
        "_sent_bytes",
        "_tls",
        "_unsent",
        "first_bytes",
        "socket",
    )
    tls = True
    read_turn_bytes = 256 * 1024
    """The most bytes that a connection reads in one iteration of the event loop.

    In TLS records of 2 KiB this takes about 0.3 ms.
    """
    read_least_bytes = 64 * 1024
    """The fewest bytes that one read counts for against `read_turn_bytes`.

    It limits a connection to four reads per event loop iteration, even if they yield no data.
    """

    def __init__(
        self,
        sock: socket.socket,
        context: ssl.SSLContext,
        scratch: bytearray | None = None,
        chunk_bytes_max: int = TLS_CHUNK_BYTES,
    ) -> None:
        """Wrap a socket. `scratch` keeps nothing between calls, so one loop's transports may share it."""
        self.socket = sock
        self._scratch = memoryview(bytearray(CIPHERTEXT_BYTES) if scratch is None else scratch)
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        server_side = context.protocol != ssl.PROTOCOL_TLS_CLIENT  # A node also connects to others.
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_side)
        self.first_bytes = b""
        """Up to `FIRST_BYTES` of what the peer has sent. It is empty if the peer has sent nothing."""
        self._ended = False
        self._failure: ssl.SSLError | None = None
        """A TLS error that occurred after some data was decrypted.

        The next read raises it, since OpenSSL would report only EOF.
        """
        self._unsent = _NOTHING
        self._chunk_bytes_max = chunk_bytes_max
        self._chunk_bytes = 0
        """Plain bytes of the chunk that is encrypted and not wholly sent."""
        self._sent_bytes = 0
        self._dataless_bytes = 0
        """The received ciphertext bytes beyond what the decrypted data accounts for."""
        self._earned_bytes = 0
        """The allowed size of the next socket read.

        Each decrypted byte of data adds two, and reading uses it up.
        """

    @property
    def engine(self) -> str:
        """The library that serves this connection."""
        return "ssl"

    def handshake(self) -> None:
        """Advance the handshake. Raises WouldBlock until it is done, ssl.SSLError when it fails."""
        while True:
            try:
                self._tls.do_handshake()
            except ssl.SSLWantReadError:
                self._send_ciphertext()
                size = self._receive_ciphertext()
                self.first_bytes += self._scratch[: min(size, FIRST_BYTES - len(self.first_bytes))]
                continue
            except ssl.SSLError:
                self._try_send_ciphertext()  # the alert that tells the client why
                raise
            self._send_ciphertext()
            self._dataless_bytes = 0
            return

    def receive_into(self, buffer: memoryview) -> int:
        """Decrypt as many records as are available and fit. C clients send records of 1 KiB, and returning
        one per call would cut the speed to a third. The socket is read only once, because a peer could send
        endless messages without data.

        Raises WouldBlock, OSError or ssl.SSLError.
        """
        if self._failure is not None:
            raise copy.copy(self._failure)  # The stored one must not keep this frame and its buffer alive.
        filled, read, incoming, room = 0, self._tls.read, self._incoming, len(buffer)
        size = min(room, self.read_turn_bytes)
        # OpenSSL is asked only while it has input, because its "nothing yet" costs more than a small record.
        if asked := not self.pending():
            self._check_dataless()
            self._receive_ciphertext()
        while filled < size:
            try:
                got: int = read(room - filled, buffer[filled:])  # type: ignore[assignment]
            except ssl.SSLWantReadError:
                if filled:
                    break
                self._send_protocol_replies()
                self._check_dataless()
                if asked:
                    raise WouldBlock(needs_write=False) from None
                self._receive_ciphertext()
                asked = True
                continue
            except ssl.SSLZeroReturnError, ssl.SSLEOFError:
                got = 0
            except ssl.SSLError as error:
                self._try_send_ciphertext()
                if not filled:
                    raise
                got, self._failure = 0, error.with_traceback(None)
            if not got:
                self._ended = True
                break
            filled += got
            if not incoming.pending:
                break
        self._send_protocol_replies()
        self._dataless_bytes = max(self._dataless_bytes - CIPHERTEXT_PER_DATA * filled, 0)
        self._earned_bytes = min(self._earned_bytes + 2 * filled, CIPHERTEXT_BYTES)
        return filled

    def send(self, buffers: deque[memoryview]) -> int:
        """Send one chunk. After WouldBlock its plain bytes stay in `buffers` until all of it has left."""
        if not self._chunk_bytes:
            if self._sent_bytes >= BYTES_PER_KEY:
                raise tls_error("the connection has sent the most data that one TLS key may safely encrypt")
            self._chunk_bytes = self._tls.write(_next_chunk(buffers, self._chunk_bytes_max))
            self._sent_bytes += self._chunk_bytes + WRITE_OVERHEAD_BYTES
        self._send_ciphertext()
        sent, self._chunk_bytes = self._chunk_bytes, 0
        drop_sent_bytes(buffers, sent)
        return sent

    def _check_dataless(self) -> None:
        if self._dataless_bytes > DATALESS_BYTES_MAX:
            raise tls_error("the peer sends messages without data") from None

    def _send_protocol_replies(self) -> None:
        """Send the replies that TLS itself owes, as after a key update. Raises ssl.SSLError."""
        if self._outgoing.pending:
            self._try_send_ciphertext()
            if self._outgoing.pending > UNTAKEN_BYTES_MAX:
                raise tls_error("the peer sends TLS control messages, but does not read the replies")

    def _receive_ciphertext(self) -> int:
        """Read the socket's encrypted bytes, and return how many. Raises WouldBlock and OSError."""
        most = max(self._earned_bytes, CIPHERTEXT_BYTES_AT_FIRST)
        try:
            size = self.socket.recv_into(self._scratch, most)
        except BlockingIOError, InterruptedError:
            raise WouldBlock(needs_write=False) from None
        if not size:
            self._incoming.write_eof()
            return 0
        self._incoming.write(self._scratch[:size])
        self._dataless_bytes += size
        self._earned_bytes = max(self._earned_bytes - size, 0)
        return size

    def _send_ciphertext(self) -> None:
        """Send all pending encrypted bytes. Raises WouldBlock and OSError."""
        while self._unsent or self._outgoing.pending:
            if not self._unsent:
                self._unsent = memoryview(self._outgoing.read())
            try:
                sent = self.socket.send(self._unsent)
            except BlockingIOError, InterruptedError:
                raise WouldBlock(needs_write=True) from None
            # An empty view would keep its underlying buffer alive.
            self._unsent = self._unsent[sent:] if sent < len(self._unsent) else _NOTHING

    def _try_send_ciphertext(self) -> None:
        with contextlib.suppress(OSError, WouldBlock):
            self._send_ciphertext()

    def server_name(self) -> str:
        """The host that the client has asked for (SNI), if the context has `note_server_name`."""
        return getattr(self._tls, "asked_for", "")

    def peer_chain(self) -> tuple[bytes, ...]:
        """The certificates the client sent (DER), its own first; empty when it showed none."""
        return peer_chain(self._tls)

    def pending(self) -> int:
        """Returns the buffered bytes that no socket event will announce. EOF counts as one byte."""
        return self._tls.pending() + self._incoming.pending + self._ended

    def held(self) -> int:
        """The most data that bytes already taken from the socket can still yield. OpenSSL does not tell how
        much of a partial record it has, so a whole one counts."""
        return self.pending() + RECORD_BYTES

    def discard_input(self) -> None:
        """Discard unread input, so that closing does not reset the connection."""
        _discard_input(self.socket)

    def notify_close(self) -> None:
        """Send close_notify if the socket takes it now."""
        if not self._unsent:  # Otherwise the client would read close_notify as part of the unsent data.
            with contextlib.suppress(OSError, ValueError):
                self._tls.unwrap()
            self._try_send_ciphertext()

    def close(self) -> None:
        self.notify_close()
        self.socket.close()


Transport = PlainTransport | TlsTransport


def _discard_input(sock: socket.socket) -> None:
    """Discard the bytes that have already arrived. Closing a socket with unread bytes sends a reset, which
    makes the peer's system drop answers that it has not read yet."""
    with contextlib.suppress(OSError):
        for _ in range(DISCARDED_READS_MAX):
            if not sock.recv(DISCARDED_BYTES):
                return


def _next_chunk(buffers: deque[memoryview], most: int = TLS_CHUNK_BYTES) -> memoryview:
    first = buffers[0]
    if len(first) >= TLS_JOIN_BYTES or len(buffers) == 1:
        return first[:most]
    parts: list[memoryview] = []
    size = 0
    for buffer in buffers:
        part = buffer[: TLS_JOIN_BYTES - size]
        parts.append(part)
        size += len(part)
        if size >= TLS_JOIN_BYTES:
            break
    return memoryview(b"".join(parts))


def drop_sent_bytes(buffers: deque[memoryview], sent: int) -> None:
    while sent:
        first = buffers[0]
        size = len(first)
        if size > sent:
            buffers[0] = first[sent:]
            return
        buffers.popleft()
        sent -= size


def tls_error(reason: str, kind: type[ssl.SSLError] = ssl.SSLError) -> ssl.SSLError:
    """An error with a `reason`, like those that OpenSSL raises."""
    error = kind(reason)
    error.reason = reason
    return error


def is_certificate_error(error: ssl.SSLError) -> bool:
    """Whether a handshake failed because the client's certificate was bad or missing."""
    return isinstance(error, ssl.SSLCertVerificationError) or (
        error.reason == "PEER_DID_NOT_RETURN_A_CERTIFICATE"
    )


def tls_reason(error: ssl.SSLError) -> str:
    """Describes a TLS error in one line for the log.

    Common mistakes are explained, and other errors keep OpenSSL's text.
    """
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"the client certificate: {error.verify_message}"
    reason = error.reason or str(error)
    if reason == "HTTP_REQUEST":
        return "the peer speaks HTTP, this port speaks Kafka over TLS"
    if reason in ("WRONG_VERSION_NUMBER", "UNKNOWN_PROTOCOL", "RECORD_LAYER_FAILURE"):
        return "the peer does not speak TLS (a plaintext client on a TLS port?)"
    return reason.replace("_", " ").lower()


def as_views(buffers: Sequence[bytes | bytearray | memoryview]) -> list[memoryview]:
    """Byte views of the non-empty buffers."""
    return [memoryview(buffer) for buffer in buffers if len(buffer)]
