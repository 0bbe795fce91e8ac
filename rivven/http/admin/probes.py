"""The probes of the Admin API. They need no framework, so they are answered before that has been imported."""

from __future__ import annotations

import json
from collections.abc import Callable

from rivven.http.admin.problem_details import Problem
from rivven.http.admin.request_checks import (
    AsgiApplication,
    Receive,
    RequestChecks,
    Scope,
    Send,
    send_problem,
)
from rivven.http.admin.services import BrokerView

PATHS = ("/livez", "/healthz", "/readyz", "/syncedz")


def probe_result(broker: BrokerView, path: str) -> dict[str, bool]:
    """Returns the response body of the health probe at `path`. Raises the 503 problem if the probe fails."""
    if path == "/livez":
        return _require_condition("live", broker.live)
    if path == "/healthz":
        return _require_condition("healthy", broker.healthy)
    if path == "/syncedz":
        _require_condition("synced", broker.synced)
    return _require_condition("ready", broker.ready)


def _require_condition(word: str, condition: Callable[[], bool]) -> dict[str, bool]:
    if not condition():
        raise Problem(503, f"the broker is not {word}")
    return {word: True}


def probe_applications(broker: BrokerView) -> dict[bytes, AsgiApplication]:
    """Returns an ASGI application for each probe's path, for use until the Admin API has been built."""

    async def answer(scope: Scope, _receive: Receive, send: Send) -> None:
        try:
            body = json.dumps(probe_result(broker, scope["path"]), separators=(",", ":")).encode()
        except Problem as problem:
            await send_problem(problem, send)
            return
        headers = [(b"content-type", b"application/json"), (b"content-length", b"%d" % len(body))]
        await send({"type": "http.response.start", "status": 200, "headers": headers})
        await send({"type": "http.response.body", "body": body})

    return dict.fromkeys(map(str.encode, PATHS), RequestChecks(answer, (), PATHS))
