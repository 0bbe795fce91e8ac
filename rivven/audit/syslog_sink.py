"""The syslog sink: RFC 5424 messages over UDP (RFC 5426), TCP (RFC 6587) or TLS (RFC 5425).

This driver runs on its own thread. The message is the unchanged line, so the receiver can check the chain.
Servers need not accept more than 8,192 octets, and many truncate silently, so a longer line is sent in parts.
Each part is a JSON object with the line's short fields, ``part``, ``parts`` and ``text``. Joining the texts
gives the line. Over TCP and TLS each message begins with its length (octet counting). Syslog has no
acknowledgements, so a line counts as accepted once sent, and this sink can never be required.
"""

from __future__ import annotations

import json
import socket
import ssl
from collections.abc import Callable, Mapping, Sequence
from typing import Final, Literal

from msgspec import Struct

from rivven.audit.chain import Line
from rivven.audit.events import DENIED, FAILURE, AuditEvent
from rivven.audit.sinks import Opened, SinkFailed
from rivven.config.audit import FACILITIES
from rivven_shared.keepalive import keep_alive

CONNECT_SECONDS_MAX: Final = 5.0
SEND_SECONDS_MAX: Final = 10.0
"""The send timeout, after which the syslog server is considered unreachable."""

MESSAGE_BYTES_MAX: Final = 8_192
"""The message size that a server should accept (RFC 5425 section 4.3.1), and rsyslog's default limit."""

FIELD_BYTES_MAX: Final = 256
"""The size limit for fields repeated in every part of a split line. Longer ones are only in `text`."""

_NOTICE, _WARNING = 5, 4
_APP_NAME: Final = "rivven"

Transport = Literal["udp", "tcp", "tls"]


class SyslogServer(Struct, frozen=True):
    """Where messages go; `ca_path` says who signed its certificate (TLS; None: the system's authorities)."""

    host: str
    port: int
    transport: Transport = "udp"
    facility: str = "auth"
    ca_path: str | None = None


class SyslogSink:
    """The audit sink that sends to a syslog server.

    Every message includes `hostname` and `process_id`. `tls_context` builds a connection's context from the
    CA file, which is read again each time.
    """

    def __init__(
        self,
        server: SyslogServer,
        hostname: str,
        process_id: int,
        tls_context: Callable[[str | None], ssl.SSLContext],
    ) -> None:
        self._server = server
        self._tls_context = tls_context
        self._hostname = _header_field(hostname, 255)
        self._process_id = str(process_id)
        self._socket: socket.socket | None = None

    def open(self) -> Opened:
        self._connect()
        return Opened()

    def write(self, lines: Sequence[Line], durable: bool) -> Sequence[AuditEvent]:
        if self._socket is None or self._closed_by_peer():
            self.close()
            self._connect()
        messages = [message for line in lines for message in self._format_messages(line.data)]
        sock = self._socket
        assert sock is not None
        try:
            if self._server.transport == "udp":
                for message in messages:
                    sock.send(message)
            elif messages:
                sock.sendall(b"".join(b"%d %b" % (len(message), message) for message in messages))
        except OSError as error:
            self.close()
            raise SinkFailed(f"{self._server_description()}: {error.strerror or error}") from error
        return ()

    def close(self) -> None:
        sock, self._socket = self._socket, None
        if sock is not None:
            sock.close()

    def _closed_by_peer(self) -> bool:
        """Whether the syslog server has closed the connection, so that later writes would be lost.

        A server never sends data, so a readable socket means that it has closed.
        """
        sock = self._socket
        if self._server.transport == "udp" or sock is None:
            return False
        sock.setblocking(False)
        try:
            return sock.recv(1) == b""
        except BlockingIOError, ssl.SSLWantReadError:
            return False
        except OSError:
            return True
        finally:
            sock.settimeout(SEND_SECONDS_MAX)

    def _connect(self) -> None:
        server = self._server
        try:
            if server.transport == "udp":
                family, kind, protocol, _, address = socket.getaddrinfo(
                    server.host, server.port, type=socket.SOCK_DGRAM
                )[0]
                sock = socket.socket(family, kind, protocol)
                sock.connect(address)
            else:
                sock = socket.create_connection((server.host, server.port), CONNECT_SECONDS_MAX)
                keep_alive(sock)
                if server.transport == "tls":
                    sock = self._tls_context(server.ca_path).wrap_socket(sock, server_hostname=server.host)
            sock.settimeout(SEND_SECONDS_MAX)
        except OSError as error:
            raise SinkFailed(f"{self._server_description()}: {error.strerror or error}") from error
        self._socket = sock

    def _server_description(self) -> str:
        return f"syslog {self._server.transport} {self._server.host}:{self._server.port}"

    def _format_messages(self, data: bytes) -> list[bytes]:
        """Formats an audit line as syslog messages (RFC 5424 section 6): version 1, the event's own time, its
        type as the message id, and no structured data.
        """
        fields = json.loads(data)
        severity = _WARNING if fields.get("result") in (DENIED, FAILURE) else _NOTICE
        priority = FACILITIES.index(self._server.facility) * 8 + severity
        header = " ".join(
            (
                f"<{priority}>1",
                str(fields["timestamp"]),
                self._hostname,
                _APP_NAME,
                self._process_id,
                _header_field(str(fields["event_type"]), 32),
                "-",
            )
        )
        room = MESSAGE_BYTES_MAX - len(header) - 1
        bodies = [data] if len(data) <= room else _split_line(fields, data, room)
        return [header.encode("ascii") + b" " + body for body in bodies]


def _split_line(fields: Mapping[str, object], data: bytes, room: int) -> list[bytes]:
    """Split a line into JSON objects of at most `room` bytes each."""
    short = {
        name: value
        for name, value in fields.items()
        if not isinstance(value, dict) and len(json.dumps(value)) <= FIELD_BYTES_MAX
    }
    frame = json.dumps({**short, "part": 9_999, "parts": 9_999, "text": ""}, separators=(",", ":"))
    text, each = json.dumps(data.decode("ascii"))[1:-1], room - len(frame)
    texts = []
    while text:
        end = each
        while end < len(text) and (len(text[:end]) - len(text[:end].rstrip("\\"))) % 2:
            end -= 1  # not between a backslash and what it escapes
        texts.append(text[:end])
        text = text[end:]
    return [
        json.dumps({**short, "part": number, "parts": len(texts)}, separators=(",", ":"))[:-1].encode("ascii")
        + b',"text":"%b"}' % piece.encode("ascii")
        for number, piece in enumerate(texts, 1)
    ]


def _header_field(text: str, length: int) -> str:
    """Formats a field of the syslog header as printable ASCII without spaces, or as ``-`` if
    nothing is left.
    """
    return "".join(character for character in text if "!" <= character <= "~")[:length] or "-"
