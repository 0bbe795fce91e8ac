"""One HTTP/1.1 connection: a driver between the broker's transport, h11 and an ASGI application.

It must not parse HTTP itself or know a route. It reads only when it needs more bytes, answers one request at
a time, and has a deadline for every wait. A handler runs to its end even if its connection closes, so that a
change is not left half done.

A closed connection is freed, without the garbage collector, once its handler has ended. So nothing that it
owns may refer back to it, except the deadline's timer and the socket's reader, which `close` cancels.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections import deque
from collections.abc import Callable, MutableMapping
from email.utils import formatdate
from http import HTTPStatus
from typing import Any
from urllib.parse import unquote

import h11

from rivven.core.tasks import Tasks
from rivven.http.remote_endpoint import SCOPE_KEY, HttpPeer
from rivven.server.stalled_transfers import STEP_BYTES, TransferProgress, undelivered_bytes
from rivven.server.transport import PlainTransport, TlsTransport, Transport, WouldBlock, as_views
from rivven.telemetry import get_logger

HEAD_BYTES_MAX = 32_768
"""Size limit of the request line and the headers. A bearer token alone may have 16 KiB.

Limit (Admin API): headers and path of a request, in bytes. Refusal: 431.
"""

HEAD_SECONDS_MAX = 10.0
"""Time limit from a request's first byte, or from the handshake, to the end of its headers.

Limit (Admin API): time for the headers of a request, in seconds. Refusal: the connection is closed.
"""

REQUEST_SECONDS_MAX = 120.0
"""Time limit from the headers to the last byte of the answer.

It covers the back-off of a failed login and a long answer to a slow reader. It begins anew with each
`STEP_BYTES` of the request's body, whose size the application limits.

Limit (Admin API): time until the end of an answer, in seconds. Refusal: the connection is closed.
"""

UNREAD_SECONDS_MAX = 5.0
"""After this time, a connection whose client reads nothing gives its slot to a new one that needs it.

Limit (Admin API): time for which an answer is not read while no connection is free, in seconds. Refusal: the
connection is closed.
"""

SAMPLE_INTERVAL_S = 0.5
"""How often a connection with a full socket looks whether its client reads."""

LINGER_SECONDS_MAX = 0.5
"""How long to read the rest of a body that was answered early.

A client that is still sending could miss the answer if the connection closed at once.
"""

TLS_SHUTDOWN_SECONDS_MAX = 2.0
"""How long to wait for the client's answer to close_notify.

Clients on uvloop drop what they have not decrypted yet when the TCP connection ends.
"""

READ_BYTES = 64 * 1024

PARSES_PER_TURN = 4
"""A client that always has more to send gives way after so many steps of h11. A small request needs three."""

_PROXY_HEADER_STARTS = (b"PROXY ", b"\r\n\r\n\0\r\nQUIT\n")
"""How versions 1 and 2 of the PROXY protocol begin."""

_CLOSE = (b"connection", b"close")

_log = get_logger("rivven.http")


class HttpConnection:
    """One HTTP/1.1 connection on the event loop. `closed(self)` is called exactly once."""

    def __init__(self, transport: Transport, host: str, closed: Callable[[HttpConnection], None]) -> None:
        self.peer = HttpPeer(host, transport.tls)
        self.answering = False
        self.is_crowded: Callable[[HttpConnection], bool] = lambda _: False
        """Whether slots are short, so that this connection must not stay open and idle."""
        self._transport = transport
        self._closed = closed
        self._open = True
        self._stopping = False
        self._head_only = False
        self._start_checked = False
        self._step_bytes = 0
        """The bytes of the request's body that have come since its time limit last began."""
        self._parses = 0
        """The steps of h11 since the request began, or since this connection last gave way."""
        self._unsent_head = b""
        """An answer's head waits for the body, so that both leave in one TLS record and one packet."""
        self._reader_added = False
        self._http = h11.Connection(h11.SERVER, HEAD_BYTES_MAX)
        self._loop = asyncio.get_running_loop()
        self._descriptor = transport.socket.fileno()
        self._readable, self._writable, self._answered = asyncio.Event(), asyncio.Event(), asyncio.Event()
        self._deadline: asyncio.TimerHandle | None = None
        self._sending: TransferProgress | None = None
        """The progress of an answer that waits for room in the socket."""

    async def handshake(self, seconds: float) -> tuple[bytes, ...]:
        """Finish the TLS handshake, if there is one, and return the client's certificates. Raises OSError."""
        self._set_deadline(seconds)
        if self._transport.tls:
            await self._refuse_proxy_header()
        await self._retry_until_ready(self._transport.handshake)
        return self._transport.peer_chain()

    async def serve(self, application: Any, requests: Tasks, keep_alive_s: float) -> None:
        """Answer requests until the connection must be closed. Raises OSError."""
        http = self._http
        while True:
            self._set_deadline(HEAD_SECONDS_MAX)
            await self._refuse_proxy_header()
            request = await self._next_event()
            if not isinstance(request, h11.Request):
                break
            self._set_deadline(REQUEST_SECONDS_MAX)
            self._step_bytes = self._parses = 0
            self.answering, self._head_only = True, request.method == b"HEAD"
            self._answered.clear()
            # In a task of its own, a request does not inherit the audit context of the one before it.
            answer = application(self._asgi_scope(request), self._receive, self._send)
            await asyncio.wait([requests.spawn(answer, "HTTP request")])
            await self._refuse(500, b"Internal Server Error")
            self.answering = self._head_only = False
            if http.their_state is h11.SEND_BODY:
                self._set_deadline(LINGER_SECONDS_MAX)
            while http.their_state is h11.SEND_BODY:
                await self._next_event()
            if self._stopping or http.our_state is not h11.DONE or http.their_state is not h11.DONE:
                break
            http.start_next_cycle()
            if not http.trailing_data[0]:
                self._set_deadline(keep_alive_s)
                await self._retry_until_ready(self._read)
        self._check_open()
        if isinstance(self._transport, TlsTransport) and not self._stopping:
            self._transport.notify_close()
            self._set_deadline(TLS_SHUTDOWN_SECONDS_MAX)
            await self._retry_until_ready(lambda: self._transport.receive_into(memoryview(bytearray(1))))
        self._transport.discard_input()

    def is_stalled(self) -> bool:
        """Whether the client has taken nothing of its answer for `UNREAD_SECONDS_MAX`."""
        return self._sending is not None and self._sending.silent_s > UNREAD_SECONDS_MAX

    def stop(self, seconds: float) -> None:
        """Close after the current answer, or after `seconds` at the latest."""
        self._stopping = True
        if self.answering:
            self._set_deadline(seconds)
        else:
            self.close()

    def close(self) -> None:
        """Close at once, and wake whatever waits for the socket."""
        if not self._open:
            return
        self._open = False
        if self._deadline is not None:
            self._deadline.cancel()
        self._loop.remove_reader(self._descriptor)
        self._loop.remove_writer(self._descriptor)
        self._transport.close()
        self._transport = PlainTransport(self._transport.socket)  # A handler must not keep the TLS state.
        for event in (self._readable, self._writable, self._answered):
            event.set()
        self._closed(self)

    async def _refuse_proxy_header(self) -> None:
        """Name a PROXY header at the start, which would otherwise pass for bad TLS or bad HTTP.

        A proxy writes it in one piece, so one look at the first bytes is enough. Raises OSError.
        """
        if self._start_checked:
            return
        self._start_checked = True
        start = await self._retry_until_ready(self._peek)
        if start.startswith(_PROXY_HEADER_STARTS):
            _log.warning(
                "unexpected PROXY protocol header on an HTTP port: turn that protocol off at the proxy. The"
                " Admin API reads X-Forwarded-For from admin.trusted_proxies instead",
                host=self.peer.host,
                port=self._transport.socket.getsockname()[1],
            )
            raise ConnectionAbortedError("the connection began with a PROXY protocol header")

    def _peek(self) -> bytes:
        try:
            return self._transport.socket.recv(max(map(len, _PROXY_HEADER_STARTS)), socket.MSG_PEEK)
        except BlockingIOError, InterruptedError:
            raise WouldBlock(needs_write=False) from None

    def _asgi_scope(self, request: h11.Request) -> dict[str, Any]:
        path, _, query = request.target.partition(b"?")
        return {
            "type": "http",
            "asgi": {"version": "3.0", "spec_version": "2.3"},
            "http_version": request.http_version.decode(),
            "scheme": "https" if self.peer.tls else "http",
            "method": request.method.decode(),
            "path": unquote(path),
            "raw_path": path,
            "query_string": query,
            "headers": list(request.headers),
            SCOPE_KEY: self.peer,
        }

    async def _receive(self) -> dict[str, Any]:
        if self._http.their_state is not h11.SEND_BODY:
            await self._answered.wait()
            return {"type": "http.disconnect"}
        if self._http.they_are_waiting_for_100_continue:
            go_on = h11.InformationalResponse(status_code=100, headers=[], reason="Continue")
            await self._write([self._encode(go_on)])
        with contextlib.suppress(OSError):
            event = await self._next_event()
            if isinstance(event, h11.Data):
                self._extend_body_deadline(len(event.data))
                return {"type": "http.request", "body": bytes(event.data), "more_body": True}
            if isinstance(event, h11.EndOfMessage):
                return {"type": "http.request", "body": b"", "more_body": False}
        self.close()
        return {"type": "http.disconnect"}

    def _extend_body_deadline(self, size: int) -> None:
        """Give a request whose body keeps arriving more time, unless the server is stopping."""
        self._step_bytes += size
        if self._step_bytes >= STEP_BYTES and not self._stopping:
            self._step_bytes = 0
            self._set_deadline(REQUEST_SECONDS_MAX)

    async def _send(self, message: MutableMapping[str, Any]) -> None:
        if message["type"] == "http.response.start":
            status = HTTPStatus(message["status"])
            headers = [(b"date", formatdate(usegmt=True).encode()), *message.get("headers", ())]
            is_last = self._stopping or self.is_crowded(self)
            if is_last and _CLOSE not in headers:  # Otherwise the next request could cross the close.
                headers.append(_CLOSE)
            head = h11.Response(status_code=status, headers=headers, reason=status.phrase)
            self._unsent_head = self._encode(head)
            return
        parts, self._unsent_head = [self._unsent_head], b""
        if message.get("body") and not self._head_only:
            parts.append(self._encode(h11.Data(message["body"])))
        if not message.get("more_body"):
            parts.append(self._encode(h11.EndOfMessage()))
        await self._write(parts)
        if not message.get("more_body"):
            self._answered.set()

    async def _refuse(self, status: int, text: bytes) -> None:
        """Answer with an error, unless an answer has already begun."""
        if self._http.our_state in (h11.IDLE, h11.SEND_RESPONSE):
            headers = [
                (b"content-type", b"text/plain; charset=utf-8"),
                (b"content-length", b"%d" % len(text)),
                _CLOSE,
            ]
            await self._send({"type": "http.response.start", "status": status, "headers": headers})
            await self._send({"type": "http.response.body", "body": text})

    async def _next_event(self) -> object:
        """The next part of a request, or None after bytes that are not HTTP."""
        while True:
            self._parses += 1
            if self._parses > PARSES_PER_TURN:
                self._parses = 0
                await asyncio.sleep(0)
            self._check_open()
            try:
                event = self._http.next_event()
            except h11.RemoteProtocolError as error:
                error.with_traceback(None)  # h11 leaves it in a reference cycle, which would hold this frame.
                await self._refuse(400, b"Invalid HTTP request received.")
                return None
            if event is not h11.NEED_DATA:
                return event
            await self._retry_until_ready(self._read)

    def _read(self) -> None:
        buffer = memoryview(bytearray(READ_BYTES))
        self._http.receive_data(bytes(buffer[: self._transport.receive_into(buffer)]))

    def _encode(self, event: h11.Event) -> bytes:
        """The bytes of a part of an answer, or none if the client has gone."""
        return (self._http.send(event) or b"") if self._open else b""

    async def _write(self, parts: list[bytes]) -> None:
        """Send parts of an answer. They are dropped if the client has gone."""
        try:
            self._check_open()
            unsent = deque(as_views(parts))
            while unsent:
                await self._retry_until_ready(lambda: self._transport.send(unsent))
        except OSError:
            self.close()

    async def _retry_until_ready[T](self, attempt: Callable[[], T]) -> T:
        """Repeat an operation of the transport until it does not block."""
        while True:
            self._check_open()
            try:
                return attempt()
            except WouldBlock as blocked:
                writing = blocked.needs_write
            await (self._wait_until_writable() if writing else self._wait_until_readable())

    async def _wait_until_readable(self) -> None:
        """The reader stays for the next request, which spares two system calls."""
        self._readable.clear()
        if not self._reader_added:
            self._reader_added = True
            self._loop.add_reader(self._descriptor, self._on_readable)
        await self._readable.wait()

    def _on_readable(self) -> None:
        if self._readable.is_set():  # Nobody waits, and unread bytes would keep the loop spinning.
            self._reader_added = False
            self._loop.remove_reader(self._descriptor)
        self._readable.set()

    async def _wait_until_writable(self) -> None:
        """Wait until the socket is writable, and note meanwhile whether the client reads at all."""
        self._writable.clear()
        self._loop.add_writer(self._descriptor, self._writable.set)
        try:
            while not self._writable.is_set():
                now, undelivered = self._loop.time(), undelivered_bytes(self._transport.socket)
                position = -(undelivered or 0)
                if self._sending is None:
                    self._sending = TransferProgress(now, position)
                self._sending.sample(now, position, peers_turn=undelivered != 0)
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(SAMPLE_INTERVAL_S):
                        await self._writable.wait()
        finally:
            self._sending = None
            if self._open:  # Otherwise the descriptor may already belong to another connection.
                self._loop.remove_writer(self._descriptor)

    def _check_open(self) -> None:
        if not self._open:
            raise ConnectionAbortedError("the broker closed the connection")

    def _set_deadline(self, seconds: float) -> None:
        self._check_open()
        if self._deadline is not None:
            self._deadline.cancel()
        self._deadline = self._loop.call_later(seconds, self.close)
