"""The ASGI application of the metrics listener: /metrics and the probes, GET and HEAD only.

Answers are built from functions it is given; it reads no request body and keeps nothing between requests.
"""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable, Iterable, MutableMapping
from typing import Any

Scope = MutableMapping[str, Any]
Receive = Callable[[], Awaitable[MutableMapping[str, Any]]]
Send = Callable[[MutableMapping[str, Any]], Awaitable[None]]

ROUTES = ("/metrics", "/livez", "/healthz", "/readyz")

_JSON = "application/json"


class Application:
    """The ASGI application that serves /metrics and the health probes.

    `metrics` returns the content type and metrics for an Accept header. `health` returns facts with a
    boolean "healthy". `ready` returns whether clients are served, and `live` whether no restart is needed.
    """

    def __init__(
        self,
        metrics: Callable[[str], tuple[str, bytes]],
        health: Callable[[], dict[str, object]],
        ready: Callable[[], bool],
        live: Callable[[], bool],
    ) -> None:
        self._metrics = metrics
        self._health = health
        self._ready = ready
        self._live = live

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Serve one request (ASGI 3)."""
        if scope["type"] != "http":
            raise RuntimeError(f"the ASGI scope type {scope['type']} is not supported")
        status, content_type, body = self._answer(scope["method"], scope["path"], _accept(scope["headers"]))
        headers = [
            (b"content-type", content_type.encode()),
            (b"content-length", str(len(body)).encode()),
            (b"cache-control", b"no-store"),
            (b"vary", b"accept"),
        ]
        if status == 405:
            headers.append((b"allow", b"GET, HEAD"))
        await send({"type": "http.response.start", "status": status, "headers": headers})
        await send({"type": "http.response.body", "body": b"" if scope["method"] == "HEAD" else body})

    def _answer(self, method: str, path: str, accept: str) -> tuple[int, str, bytes]:
        if path not in ROUTES:
            return 404, _JSON, _json({"error": "no such page", "pages": list(ROUTES)})
        if method not in ("GET", "HEAD"):
            return 405, _JSON, _json({"error": "GET only"})
        if path == "/metrics":
            return 200, *self._metrics(accept)
        if path == "/healthz":
            facts = self._health()
            return (200 if facts.get("healthy", True) else 503), _JSON, _json(facts)
        word, holds = ("live", self._live()) if path == "/livez" else ("ready", self._ready())
        return (200 if holds else 503), _JSON, _json({word: holds})


def _accept(headers: Iterable[tuple[bytes, bytes]]) -> str:
    return ",".join(value.decode("latin-1") for name, value in headers if name == b"accept")


def _json(value: object) -> bytes:
    return json.dumps(value).encode() + b"\n"
