"""One HTTP request over urllib3's pool of connections. It repeats nothing, and follows no redirect.

A change may be sent again only if it cannot have arrived. So a failure says how far the request has come:
`NotConnected` before its first byte, and `Interrupted` after it. urllib3 replaces a kept connection that the
other end has closed, before it sends anything.
"""

from __future__ import annotations

import http.client
import io
import socket
import ssl
import time
from collections.abc import Mapping
from typing import Any, NamedTuple
from urllib.parse import SplitResult

from urllib3 import BaseHTTPResponse, HTTPConnectionPool, HTTPSConnectionPool, Retry, Timeout
from urllib3.connection import HTTPConnection, HTTPSConnection
from urllib3.exceptions import HTTPError, InvalidHeader, ReadTimeoutError

from rivven_shared.keepalive import keep_alive

POOL_SIZE = 128
"""As many connections as a broker takes from one address. Only concurrent calls open more than one."""

READ_IDLE_S = 50.0
"""A read takes no connection that was idle for longer. The broker closes it after 65 seconds."""

CHANGE_IDLE_S = 4.0
"""The same for a change, whose outcome is unknown if it crosses a close. Some proxies close after 5 s."""

BLOCK_BYTES = 8192
"""A slow link carries large bodies: each block that is sent has its own timeout, and each block that is
received earns another second."""

STALL_S = 3.0
"""After its deadline, a response may pause for this long, however much time it has earned."""

_ERRORS = (OSError, http.client.HTTPException, HTTPError)


class TransportFailed(Exception):
    """A request got no whole response. `error` is the socket's own error, if there is one."""

    def __init__(self, error: Exception) -> None:
        self.error = _underlying_error(error)


class NotConnected(TransportFailed):
    """Nothing of the request was sent."""


class Interrupted(TransportFailed):
    """The request may have arrived."""


class HttpReply(NamedTuple):
    status: int
    headers: Mapping[str, str]
    body: bytes

    @property
    def retry_after_s(self) -> float:
        """How long the server asks the client to wait, or 0."""
        try:
            return Retry().parse_retry_after(self.headers.get("Retry-After", "0"))
        except InvalidHeader, ValueError, OverflowError:
            return 0.0


class _DeadlineReader(io.RawIOBase):
    """Applies a socket's timeout to a whole response. The socket itself starts it anew with every read."""

    def __init__(self, sock: socket.socket) -> None:
        self._socket = sock
        self._stream = sock.makefile("rb", buffering=0)
        self._first_deadline = time.monotonic() + (sock.gettimeout() or 0.0)
        self._received = 0

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int | None:
        left_s = self._first_deadline - time.monotonic()
        with_earned_s = left_s + self._received // BLOCK_BYTES
        wait_s = max(left_s, min(with_earned_s, STALL_S))
        if wait_s <= 0:
            raise TimeoutError
        self._socket.settimeout(wait_s)
        size = self._stream.readinto(buffer)
        self._received += size or 0
        return size

    def close(self) -> None:
        self._stream.close()
        super().close()


class _DeadlineResponse(http.client.HTTPResponse):
    def __init__(self, sock: socket.socket, *given: Any, **named: Any) -> None:
        super().__init__(sock, *given, **named)
        self.fp.close()  # The socket stays open.
        self.fp = io.BufferedReader(_DeadlineReader(sock))


class _KeptConnection(HTTPConnection):
    response_class = _DeadlineResponse
    _used_at = 0.0

    def connect(self) -> None:
        try:
            super().connect()
            keep_alive(self.sock)  # A response may take minutes.
        except _ERRORS as error:
            raise NotConnected(error) from None
        self._used_at = time.monotonic()

    def request(self, method: str, *given: Any, **named: Any) -> None:
        idle_s = READ_IDLE_S if method == "GET" else CHANGE_IDLE_S
        if time.monotonic() - self._used_at > idle_s:
            self.close()
            self.connect()
        self._used_at = time.monotonic()
        super().request(method, *given, **named)


class _KeptTlsConnection(_KeptConnection, HTTPSConnection):
    pass


def open_pool(url: SplitResult, context: ssl.SSLContext | None) -> HTTPConnectionPool:
    """Returns an empty pool for a URL's host and port. Its sockets are closed when it is collected."""
    host = url.hostname or ""
    options: dict[str, Any] = {"maxsize": POOL_SIZE, "blocksize": BLOCK_BYTES, "retries": False}
    if context is None:
        pool = HTTPConnectionPool(host, url.port or http.client.HTTP_PORT, **options)
        pool.ConnectionCls = _KeptConnection
        return pool
    if not context.check_hostname:
        options["assert_hostname"] = False
    pool = HTTPSConnectionPool(host, url.port or http.client.HTTPS_PORT, ssl_context=context, **options)
    pool.ConnectionCls = _KeptTlsConnection
    return pool


def exchange(
    pool: HTTPConnectionPool,
    method: str,
    target: str,
    headers: Mapping[str, str],
    content: bytes | None,
    *,
    connect_s: float,
    deadline: float,
    bytes_max: int,
) -> HttpReply:
    """Sends a request, and reads at most `bytes_max` of the response's body. Raises TransportFailed."""
    left_s = deadline - time.monotonic()
    if min(left_s, connect_s) <= 0:
        raise NotConnected(TimeoutError())
    is_large = content is not None and len(content) > BLOCK_BYTES
    timeout = Timeout(connect=connect_s, read=left_s, total=None if is_large else left_s)
    try:
        response = pool.urlopen(
            method,
            target,
            None if content is None else io.BytesIO(content),
            headers,
            redirect=False,
            assert_same_host=False,
            timeout=timeout,
            preload_content=False,
            decode_content=False,
        )
        try:
            return HttpReply(response.status, response.headers, _body(response, bytes_max))
        finally:
            response.close()  # After a whole body, the connection is back in the pool and stays open.
            response.release_conn()
    except _ERRORS as error:
        raise Interrupted(error) from None


def _body(response: BaseHTTPResponse, bytes_max: int) -> bytes:
    body = bytearray()
    while len(body) < bytes_max and (part := response.read1(min(bytes_max - len(body), 8 * BLOCK_BYTES))):
        body += part
    return bytes(body)


def _underlying_error(error: Exception) -> Exception:
    if isinstance(error, ReadTimeoutError):
        return TimeoutError()
    candidates = (error, *error.args, error.__cause__)
    return next((each for each in candidates if isinstance(each, OSError)), error)
