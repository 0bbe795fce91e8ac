"""Decides which pages of other sites may use the routes (CORS).

A browser adds a remembered Basic login or a client certificate to any page's request, and an insecure broker
needs neither. A page may also POST text or a form without asking first, and one route stores any body. So
the content type protects nothing here, and these three rules do:

1. Every POST of a page names its origin, and `RequestChecks` accepts only this port's own and listed ones.
2. A listed origin must send a Bearer token. A browser never adds that by itself, and it wins over a
   certificate.
3. A GET for an image, a script or a frame names no origin. `Sec-Fetch-Site` shows it, and it is refused.

Cookies log nobody in here.
"""

from __future__ import annotations

from collections.abc import Collection

from rivven.features.rest.errors import DENIED, NOT_LOGGED_IN, refusal
from rivven.http.admin.request_checks import AsgiApplication, Message, Receive, Scope, Send, header_values

PREFLIGHT_HEADERS = (
    ("access-control-allow-methods", "GET, POST"),
    ("access-control-allow-headers", "authorization, content-type"),
    ("access-control-max-age", "600"),
)

FOREIGN_PAGE = "pages of other sites need the port of rest.bind, and rest.allowed_origins"

_NOT_FOREIGN: tuple[list[str], ...] = ([], ["same-origin"], ["none"])
"""`Sec-Fetch-Site` of a program, of the port's own page, and of an address that the user has typed."""


def is_from_listed_origin(scope: Scope, origins: Collection[str]) -> bool:
    return bool(origins) and ",".join(header_values(scope["headers"], b"origin")) in origins


def check_page(scope: Scope, origins: Collection[str]) -> None:
    """Applies the rules 2 and 3 above. Raises the 401 or 403 problem."""
    headers = scope["headers"]
    if is_from_listed_origin(scope, origins):
        if not "".join(header_values(headers, b"authorization")).lower().startswith("bearer "):
            challenge = ("WWW-Authenticate", 'Bearer realm="rivven"')
            raise refusal(NOT_LOGGED_IN, "a page of another site must send a Bearer token", [challenge])
    elif header_values(headers, b"sec-fetch-site") not in _NOT_FOREIGN:
        raise refusal(DENIED, FOREIGN_PAGE)


def readable_by(origins: Collection[str], application: AsgiApplication) -> AsgiApplication:
    """Wraps an application, so that pages of these origins may read its answers, including the refusals."""

    async def serve(scope: Scope, receive: Receive, send: Send) -> None:
        async def send_readable(message: Message) -> None:
            if message["type"] == "http.response.start":
                message["headers"] = [
                    *message["headers"],
                    (b"access-control-allow-origin", header_values(scope["headers"], b"origin")[0].encode()),
                    (b"access-control-expose-headers", b"retry-after, x-request-id"),
                    (b"vary", b"origin"),
                ]
            await send(message)

        await application(scope, receive, send_readable if is_from_listed_origin(scope, origins) else send)

    return serve if origins else application
