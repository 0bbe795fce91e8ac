"""Checks every HTTP request before it is routed, and adds the headers that every answer carries.

This ASGI application wraps the real one. On all routes, it refuses cross-site requests, DNS rebinding, and
requests that two programs could parse differently.
"""

from __future__ import annotations

import asyncio
import contextlib
import re
from collections.abc import Awaitable, Callable, Collection, MutableMapping, Sequence
from typing import Any
from urllib.parse import unquote

from rivven.http.admin.problem_details import MEDIA_TYPE, Problem
from rivven.http.connection import HEAD_BYTES_MAX
from rivven.http.public_urls import public_urls_in
from rivven.server.stalled_transfers import STEP_BYTES

BODY_BYTES_MAX = 1 << 20
"""The largest body: a hundred times a large policy.

Limit (Admin API): body of a request, in bytes. Refusal: 413.
"""

UPLOAD_BYTES_MAX = (16 << 20) + 2_048
"""The body of the one route that takes more: a Wasm module with its signatures.

Limit (Admin API): body of a request that imports a module, in bytes. Refusal: 413.
"""
_UPLOAD = re.compile("/v1(?:/tenants/[^/]+(?:/namespaces/[^/]+)?)?/wasm/modules")

DROP_BYTES_MAX, DROP_SECONDS_MAX = 4 << 20, 2.0
"""How much of an oversized body is read and discarded, and for how long."""

BODY_SECONDS_MAX = 20.0
"""The time in which the next `STEP_BYTES` of a body must arrive, or its end. So a slow link carries a large
body, and one that stops or trickles gives its memory back.

Limit (Admin API): time for each 8 KiB of the body of a request, in seconds. Refusal: 408.
"""

HEADERS_MAX = 64
"""The most headers in a request. Browsers send about twenty.

Limit (Admin API): headers of a request. Refusal: 431.
"""

RESPONSE_HEADERS = (
    (b"cache-control", b"no-store"),
    (b"x-content-type-options", b"nosniff"),
    (b"content-security-policy", b"default-src 'none'; frame-ancestors 'none'"),
)

WRONG_HOST = "this is not a name of the Admin API; names are set with admin.names"
WRONG_ORIGIN = "pages of other sites may not use the Admin API; behind a proxy, set admin.public_url"

Scope = MutableMapping[str, Any]
Message = MutableMapping[str, Any]
Receive = Callable[[], Awaitable[Message]]
Send = Callable[[Message], Awaitable[None]]
AsgiApplication = Callable[[Scope, Receive, Send], Awaitable[None]]


class RequestChecks:
    """ASGI middleware that refuses unsafe or malformed requests, and adds security headers to responses.

    `names` are the host names that callers may use, in lower case and without a port. `probes` are the
    paths that answer under any name, because a probe knows only an address. `refuse` sends an error in
    another format than the Admin API's. `large_body_bytes` replaces `BODY_BYTES_MAX`. Pages of `origins`
    pass as this port's own do. `wrong_host` and `wrong_origin` are the texts of those refusals.
    """

    def __init__(
        self,
        application: AsgiApplication,
        names: Collection[str],
        probes: Collection[str],
        refuse: Callable[[Problem, Send], Awaitable[None]] | None = None,
        *,
        large_body_bytes: int = 0,
        origins: Collection[str] = (),
        wrong_host: str = WRONG_HOST,
        wrong_origin: str = WRONG_ORIGIN,
    ) -> None:
        self._wrong_host = wrong_host
        self._wrong_origin = wrong_origin
        self._body_bytes_max = large_body_bytes or BODY_BYTES_MAX
        self._origins = origins
        self._refuse = refuse or send_problem
        self._application = application
        self._names = frozenset(names)
        self._probes = frozenset(probes)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Serve one request (ASGI 3)."""
        if scope["type"] != "http":
            raise RuntimeError(f"the ASGI scope type {scope['type']} is not supported")
        # The raw path: %2F in a name must not become a separator. Parameters are decoded after routing.
        scope["path"] = scope.get("raw_path", b"").decode("ascii", errors="replace") or scope["path"]
        headers = scope["headers"]
        upload = scope["method"] == "POST" and _UPLOAD.fullmatch(scope["path"]) is not None
        body = _Body(receive, _has_body(headers), UPLOAD_BYTES_MAX if upload else self._body_bytes_max)
        is_large = upload or self._body_bytes_max > BODY_BYTES_MAX
        problem = self._check_headers(scope, headers, upload)
        started, refused = False, problem is not None

        async def answer(message: Message) -> None:
            nonlocal started
            if message["type"] == "http.response.start":
                started = True
                own = dict(message.get("headers", ()))
                extra = [header for header in RESPONSE_HEADERS if header[0] not in own]
                if body.unread or refused:  # The rest could be read as a request, or be endless.
                    extra.append((b"connection", b"close"))
                message["headers"] = [*message.get("headers", ()), *extra]
            await send(message)

        if problem is not None:
            await self._refuse(
                problem, body.drain_after_response(answer) if problem.status == 413 else answer
            )
            return
        try:
            await self._application(
                scope, body.receive, body.drain_after_response(answer) if is_large else answer
            )
        except asyncio.CancelledError:  # the listener is stopping, and ends with this request
            if started:
                raise
            await self._refuse(Problem(503, "the broker is stopping"), answer)

    def _check_headers(
        self, scope: Scope, headers: list[tuple[bytes, bytes]], upload: bool
    ) -> Problem | None:
        """Check a request before its body is read. Returns the problem to refuse it with, or None."""
        if scope["http_version"] not in ("1.1", "1.0"):
            return Problem(505, "the Admin API supports only HTTP/1.1 and HTTP/1.0")
        size = sum(len(name) + len(value) for name, value in headers) + len(scope["raw_path"])
        if len(headers) > HEADERS_MAX or size > HEAD_BYTES_MAX:
            return Problem(431, f"at most {HEADERS_MAX} headers and {HEAD_BYTES_MAX} bytes of them")
        hosts = header_values(headers, b"host")
        # Known host names only, against DNS rebinding. Probes are exempt, as they come by IP address.
        if scope["path"] not in self._probes and (len(hosts) != 1 or host_name(hosts[0]) not in self._names):
            return Problem(421, self._wrong_host)
        lengths, codings = (
            header_values(headers, b"content-length"),
            header_values(headers, b"transfer-encoding"),
        )
        # With both, a proxy and this server could disagree on where the body ends (request smuggling).
        if codings and lengths:
            return Problem(400, "a request cannot have Content-Length beside Transfer-Encoding")
        if lengths and (not lengths[0].isdigit() or (int(lengths[0]) > self._body_bytes_max and not upload)):
            return Problem(413, f"the request body may have at most {self._body_bytes_max} bytes")
        origins = header_values(headers, b"origin")
        own = [f"{scope['scheme']}://{host}" for host in hosts[:1]]
        own += [url.origin for url in public_urls_in(scope)]
        if len(origins) > 1 or (origins and origins[0] not in own and origins[0] not in self._origins):
            return Problem(403, self._wrong_origin)
        return None


def require_json(types: Sequence[str], codings: Sequence[str]) -> None:
    """Require uncompressed JSON for changes: a cross-site form cannot send JSON, and a compressed body has an
    unknown size. `types` is Content-Type and `codings` is Content-Encoding. Raises the 415 problem."""
    if not _is_json(types):
        raise Problem(415, "requests that change something must be sent as application/json")
    if codings:
        raise Problem(415, "request bodies must be sent without Content-Encoding")


class _Body:
    """The request's body as it arrives: bounded in bytes and time."""

    def __init__(self, receive: Receive, expected: bool, bytes_max: int) -> None:
        self._bytes_max = bytes_max
        self._receive = receive
        self._bytes = 0
        self._deadline: float | None = None
        self.unread = expected

    async def receive(self) -> Message:
        """The next message. Raises Problem for a body that is too large or too slow."""
        if not self.unread:
            return await self._receive()  # only waits for the end of the connection
        loop = asyncio.get_running_loop()
        if self._deadline is None:
            self._deadline = loop.time() + BODY_SECONDS_MAX
        try:
            async with asyncio.timeout_at(self._deadline):
                message = await self._receive()
        except TimeoutError:
            reason = f"the body has grown by less than {STEP_BYTES} bytes in {BODY_SECONDS_MAX:g} s"
            raise Problem(408, reason) from None
        steps_before = self._bytes // STEP_BYTES
        self._bytes += len(message.get("body", b""))
        if self._bytes // STEP_BYTES > steps_before:
            self._deadline = None
        if not message.get("more_body", False):
            self.unread = False
        if self._bytes > self._bytes_max:
            raise Problem(413, f"the request body may have at most {self._bytes_max} bytes")
        return message

    def drain_after_response(self, send: Send) -> Send:
        """After the answer, read the rest of an oversized body, within limits, before closing. Otherwise a
        client that is still sending would not see the answer."""

        async def answer(message: Message) -> None:
            if message["type"] != "http.response.body" or not self.unread:
                await send(message)
                return
            await send({**message, "more_body": True})
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(DROP_SECONDS_MAX):
                    while self.unread and self._bytes < max(DROP_BYTES_MAX, 2 * self._bytes_max):
                        dropped = await self._receive()
                        self._bytes += len(dropped.get("body", b""))
                        self.unread = bool(dropped.get("more_body", False))
            await send({"type": "http.response.body", "body": b""})

        return answer


async def read_body(receive: Receive) -> bytes:
    """The whole body. Raises Problem, also when the caller has gone."""
    parts: list[bytes] = []
    while True:
        message = await receive()
        if message["type"] != "http.request":
            raise Problem(400, "the client disconnected before it had sent the whole body")
        parts.append(message.get("body", b""))
        if not message.get("more_body", False):
            return b"".join(parts)


async def send_problem(problem: Problem, send: Send) -> None:
    """Answer with a problem document."""
    await send_response(send, problem.status, problem.body(), MEDIA_TYPE, problem.headers)


async def send_response(
    send: Send, status: int, body: bytes, media_type: str, more: Sequence[tuple[str, str]]
) -> None:
    """Send a whole response. `more` are further headers."""
    content = [("content-type", media_type), ("content-length", str(len(body)))]
    headers = [*content, *more] if body else more
    encoded = [(name.lower().encode(), value.encode()) for name, value in headers]
    await send({"type": "http.response.start", "status": status, "headers": encoded})
    await send({"type": "http.response.body", "body": body})


def unquote_path(text: str) -> str:
    """Decode a name in a request's path. Raises the 400 problem."""
    try:
        return unquote(text, errors="strict")
    except UnicodeDecodeError:
        raise Problem(400, "a name in the path is not UTF-8") from None


def host_name(header: str) -> str:
    """The name in a Host header: lower case, without port, an IPv6 address without its brackets."""
    host = header.lower()
    if host.startswith("["):
        return host[1:].partition("]")[0]
    return host.partition(":")[0]


def header_values(headers: list[tuple[bytes, bytes]], name: bytes) -> list[str]:
    return [value.decode("latin-1").strip() for key, value in headers if key == name]


def _has_body(headers: list[tuple[bytes, bytes]]) -> bool:
    lengths = header_values(headers, b"content-length")
    return bool(header_values(headers, b"transfer-encoding")) or any(length.strip("0") for length in lengths)


def _is_json(types: Sequence[str]) -> bool:
    if len(types) != 1:
        return False
    kind, _, parameters = types[0].lower().partition(";")
    return kind.strip() == "application/json" and parameters.strip() in (
        "",
        "charset=utf-8",
        'charset="utf-8"',
    )
