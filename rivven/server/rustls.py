"""A TLS transport on rustls, which the compiled wheel brings.

rustls serves connections that begin with an ordinary TLS 1.3 ClientHello. Every other connection goes to
Python's `ssl` before a byte is answered. So `ssl` alone decides on TLS 1.2, resumption, rare groups and
peers that do not speak TLS.
"""

from __future__ import annotations

import fcntl
import re
import socket
import ssl
import sys
import termios
from collections import deque
from collections.abc import Callable, Iterator

from rivven_raft import TlsSession, TlsSettings

from rivven.server.transport import (
    CIPHERTEXT_BYTES_AT_FIRST,
    CIPHERTEXT_PER_DATA,
    DATALESS_BYTES_MAX,
    FIRST_BYTES,
    RECORD_BYTES,
    TlsTransport,
    WouldBlock,
    drop_sent_bytes,
    tls_error,
)

SEND_BYTES = 256 * 1024
"""The most plaintext bytes that are encrypted in one call, unless the socket has room for more.

A peer that does not read makes its connection hold that much.
"""

_HEADER_BYTES = 5
_HELLO_RECORDS = (b"\x16\x03\x01", b"\x16\x03\x03")
_SERVER_NAME = 0
_LEFT_TO_SSL = frozenset((1, 41, 42))
"""The ClientHello extensions for which Python's `ssl` serves the connection instead of rustls:
max_fragment_length (rustls ignores it), pre_shared_key and early_data.
"""
_HOST = re.compile(rb"[\w.-]{1,253}")


class RustlsTransport(TlsTransport):
    """A TLS transport on rustls. Most fields of `TlsTransport` are set only after a fallback to `ssl`."""

    __slots__ = ("_choices", "_hello", "_name", "_session")

    def __init__(
        self,
        sock: socket.socket,
        context: ssl.SSLContext,
        settings_for: Callable[[str], TlsSettings],
        scratch: bytearray | None = None,
    ) -> None:
        """Wraps a socket.

        `settings_for` returns the TLS settings for the host name that the client asks for, which may be "".
        The other arguments are those of `TlsTransport`.
        """
        self.socket = sock
        self.first_bytes = b""
        self._choices: tuple[ssl.SSLContext, Callable[[str], TlsSettings], bytearray | None] | None
        self._choices = (context, settings_for, scratch)
        self._hello = bytearray()
        self._name = ""
        self._session: TlsSession | None = None
        if context.protocol == ssl.PROTOCOL_TLS_CLIENT:  # This node connects to another.
            self._session, self._choices = new_session(sock, settings_for("")), None

    @property
    def engine(self) -> str:
        """What serves this connection: "rustls" or "ssl", and "" until its hello has arrived."""
        return "rustls" if self._session else "" if self._choices else "ssl"

    def handshake(self) -> None:
        if self._choices:
            self._read_hello()
            self._choose_engine(*self._choices)
        if self._session is None:
            super().handshake()
        elif not self._session.handshake():
            raise WouldBlock(needs_write=self._session.wants_write())

    def _read_hello(self) -> None:
        """Read the first TLS record, or enough to see that it is no ClientHello.

        Raises WouldBlock, OSError and ssl.SSLError.
        """
        while lacking := _first_record_bytes(self._hello) - len(self._hello):
            try:
                arrived = self.socket.recv(lacking)
            except BlockingIOError, InterruptedError:
                raise WouldBlock(needs_write=False) from None
            if not arrived and not self._hello:  # A health check needs no TLS state.
                raise tls_error("UNEXPECTED_EOF_WHILE_READING", ssl.SSLEOFError)
            if not arrived:
                return
            self._hello += arrived

    def _choose_engine(
        self, context: ssl.SSLContext, settings_for: Callable[[str], TlsSettings], scratch: bytearray | None
    ) -> None:
        hello = bytes(self._hello)
        if (name := _parse_server_name(hello)) is not None:
            session = new_session(self.socket, settings_for(name))
            if session.accepts(hello):
                self._session, self._name = session, name
        if self._session is None:
            super().__init__(self.socket, context, scratch)
            self._incoming.write(hello)
        self.first_bytes = hello[:FIRST_BYTES]
        self._choices = None
        self._hello.clear()

    def receive_into(self, buffer: memoryview) -> int:
        if self._session is None:
            return super().receive_into(buffer)
        if (size := self._session.receive_into(buffer, self.read_turn_bytes)) < 0:
            raise WouldBlock(needs_write=False)
        return size

    def send(self, buffers: deque[memoryview]) -> int:
        if self._session is None:
            return super().send(buffers)
        # Large batches follow their header. One write for both costs less than several.
        large = len(buffers) > 1 and len(buffers[1]) > SEND_BYTES
        most = max(SEND_BYTES, _free_send_buffer_bytes(self.socket)) if large else SEND_BYTES
        if (sent := self._session.send(buffers, most)) < 0:
            raise WouldBlock(needs_write=True)
        drop_sent_bytes(buffers, sent)
        return sent

    def server_name(self) -> str:
        return super().server_name() if self.engine == "ssl" else self._name

    def peer_chain(self) -> tuple[bytes, ...]:
        if self._session:
            return tuple(self._session.peer_chain())
        return () if self._choices else super().peer_chain()

    def pending(self) -> int:
        if self._session:
            return self._session.pending()
        return 0 if self._choices else super().pending()

    def held(self) -> int:
        if self._session:
            return self._session.held()
        return 0 if self._choices else super().held()

    def notify_close(self) -> None:
        if self._session:
            self._session.notify_close()
        elif not self._choices:
            super().notify_close()


def new_session(sock: socket.socket, settings: TlsSettings) -> TlsSession:
    """Create a rustls session with the same limits that `TlsTransport` has with the `ssl` module."""
    return TlsSession(
        sock,
        settings,
        first_read_bytes=CIPHERTEXT_BYTES_AT_FIRST,
        dataless_bytes_max=DATALESS_BYTES_MAX,
        ciphertext_per_data=CIPHERTEXT_PER_DATA,
    )


def _free_send_buffer_bytes(sock: socket.socket) -> int:
    """The bytes that a socket should take at once, or 0 if the system does not tell. Raises OSError."""
    if sys.platform != "linux":
        return 0
    queued = int.from_bytes(fcntl.ioctl(sock, termios.TIOCOUTQ, bytes(4)), sys.byteorder)
    # Linux counts its own bookkeeping against the buffer, and allows half of the size for that.
    return sock.getsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF) // 2 - queued


def _first_record_bytes(start: bytearray) -> int:
    """Returns how many of a connection's first bytes are needed to choose the TLS library: the record header,
    plus the record if it may be a ClientHello.
    """
    size = int.from_bytes(start[3:_HEADER_BYTES])
    if len(start) >= _HEADER_BYTES and start.startswith(_HELLO_RECORDS) and size <= RECORD_BYTES:
        return _HEADER_BYTES + size
    return _HEADER_BYTES


def _parse_server_name(record: bytes) -> str | None:
    """Returns a ClientHello's SNI name or "", or None if `ssl` must serve it. rustls checks the rest."""
    name = b""
    try:
        for kind, content in _extensions(record):
            if kind in _LEFT_TO_SSL:
                return None
            if kind == _SERVER_NAME:
                name = content[5:]
                sizes = (len(name) + 3).to_bytes(2) + b"\0" + len(name).to_bytes(2)
                if not content.startswith(sizes) or not _HOST.fullmatch(name):
                    return None
    except ValueError:
        return None
    return name.decode()


def _extensions(record: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield the extensions of a record's single ClientHello (RFC 8446 4.1.2). Raises ValueError."""
    _, end = _read_prefixed_field(record, 6, 3)
    if end != len(record) or record[5:6] != b"\x01" or record[9:11] != b"\x03\x03":
        raise ValueError("the TLS record is not one complete ClientHello")
    at = 43  # Behind the random bytes come the session's id, the suites and the compression methods.
    for width in (1, 2, 1):
        _, at = _read_prefixed_field(record, at, width)
    at += 2
    while at < end:
        kind = int.from_bytes(record[at : at + 2])
        content, at = _read_prefixed_field(record, at + 2, 2)
        yield kind, content


def _read_prefixed_field(record: bytes, at: int, width: int) -> tuple[bytes, int]:
    """Read a length-prefixed field of a ClientHello. Returns its content and its end. Raises ValueError."""
    end = at + width + int.from_bytes(record[at : at + width])
    if end > len(record):
        raise ValueError("a field of the TLS ClientHello is cut off")
    return record[at + width : end], end
