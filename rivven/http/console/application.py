"""Serves /console: the static files, the login, and under /console/api the routes that the pages call.

Only this module reads a cookie. Its routes pass the same gate as those of the Admin API.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path

from msgspec import MsgspecError, json
from starlette.requests import Request
from starlette.responses import JSONResponse, RedirectResponse, Response

from rivven.api.permissions import Reach
from rivven.cluster.metadata.tenants.realms import DEFAULT_NAMESPACE
from rivven.http.admin.application import Router, problem_response
from rivven.http.admin.authentication import BEARER, RequestAuthentication
from rivven.http.admin.dispatch import AdminDispatch
from rivven.http.admin.lazy_mount import CONSOLE_ROOT
from rivven.http.admin.problem_details import Problem, ProblemCode, not_found
from rivven.http.admin.request_checks import Receive, Scope, Send, read_body, require_json
from rivven.http.admin.routes import AdminRequest, AnyRoute
from rivven.http.admin.services import AdminServices
from rivven.http.console.logins import BrowserLogin, Logins
from rivven.http.console.sso import Returned, SingleSignOn
from rivven.http.public_urls import public_urls_in
from rivven.http.remote_endpoint import peer_in

API = f"{CONSOLE_ROOT}/api"
RETURNED_BYTES_MAX = 16_384
"""The size limit of the body that finishes a single sign-on, which is read before any login.

Limit (Console): an identity provider's response that finishes a single sign-on, in bytes. Refusal: 413.
"""

PAGE_HEADERS = {
    # Without a policy for trusted types, the browser refuses every way of turning text into markup or code.
    "content-security-policy": (
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; "
        "base-uri 'none'; form-action 'none'; frame-ancestors 'none'; "
        "require-trusted-types-for 'script'; trusted-types 'none'"
    ),
    "cross-origin-opener-policy": "same-origin",
    "cross-origin-resource-policy": "same-origin",
    "referrer-policy": "same-origin",
}

_PAGE_URL = re.compile(rf"https?://[^/?#]+((?:/[\w.~-]+)*){CONSOLE_ROOT}/(?:\?.*)?", re.ASCII)

_MEDIA_TYPES = {".html": "text/html", ".css": "text/css", ".js": "text/javascript", ".svg": "image/svg+xml"}


class Console:
    """The console's ASGI application, behind `RequestChecks`. It reads files, so build it on a thread."""

    def __init__(
        self,
        rows: Sequence[AnyRoute],
        services: AdminServices,
        authentication: RequestAuthentication,
        dispatch: AdminDispatch,
        sso: SingleSignOn | None,
    ) -> None:
        self._sso = sso
        self._authentication = authentication
        self._dispatch = dispatch
        self._logins = Logins(services.sessions, services.clock, services.entropy)
        self._routes = Router(rows, dispatch, self._admit)
        # Brokers on one host share their cookies, so each needs a name of its own.
        node = f"{services.broker.cluster_id} {services.broker.node_id}"
        self._name = f"rivven-{hashlib.sha256(node.encode()).hexdigest()[:12]}"
        static = Path(__file__).with_name("static")
        self._files = {
            f"{CONSOLE_ROOT}/{path.relative_to(static)}".removesuffix("index.html"): (
                path.read_bytes(),
                media_type,
            )
            for path in static.rglob("*")
            if (media_type := _MEDIA_TYPES.get(path.suffix))
        }

    def close(self) -> None:
        self._logins.close()

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        try:
            self._dispatch.isolation.check()
            request = Request(scope, receive)
            if scope["path"].startswith(f"{API}/"):
                if change_id := request.headers.get("x-change-id"):
                    self._login_of(request).admit_once(change_id)
                await self._routes({**scope, "path": scope["path"].removeprefix(API)}, receive, send)
                return
            response = await self._handle_request(request)
        except Problem as problem:
            response = problem_response(problem)
        await response(scope, receive, send)

    async def _handle_request(self, request: Request) -> Response:
        method, path = request.method, request.scope["path"]
        if path == CONSOLE_ROOT:
            # A relative address keeps whichever sub-path the browser has used.
            return RedirectResponse(
                f".{CONSOLE_ROOT}/" if public_urls_in(request.scope) else f"{CONSOLE_ROOT}/"
            )
        if path in self._files and method in ("GET", "HEAD"):
            content, media_type = self._files[path]
            return Response(content, headers=PAGE_HEADERS, media_type=media_type)
        serve = {
            ("POST", f"{CONSOLE_ROOT}/session"): self._log_in,
            ("DELETE", f"{CONSOLE_ROOT}/session"): self._log_out,
            ("GET", f"{CONSOLE_ROOT}/sso"): self._offer_sso,
            ("POST", f"{CONSOLE_ROOT}/sso"): self._begin_sso,
            ("POST", f"{CONSOLE_ROOT}/sso/session"): self._finish_sso,
        }.get((method, path))
        if serve is None:
            raise Problem(404, "there is no such page", code=ProblemCode.NO_SUCH_ROUTE)
        if method != "GET":
            require_json(request.headers.getlist("content-type"), request.headers.getlist("content-encoding"))
        return await serve(request)

    async def _log_out(self, request: Request) -> Response:
        login = self._login_of(request)
        login.session.end("logged out")
        answer = JSONResponse({"logout_url": login.logout_url}) if login.logout_url else Response(None, 204)
        return self._set_session_cookie(request, answer, "")

    async def _log_in(self, request: Request) -> Response:
        peer, authorization = peer_in(request.scope), request.headers.getlist("authorization")
        try:
            identity, mechanism = await self._authentication.authenticate(authorization, peer)
        except Problem as problem:
            if problem.status == 401:
                raise Problem(401, "the broker does not accept this login") from None
            raise
        cookie, token = self._logins.begin(identity, mechanism, peer)
        return self._set_session_cookie(request, JSONResponse({"csrf_token": token}, 201), cookie)

    async def _offer_sso(self, _request: Request) -> Response:
        config = self._sso and self._sso.config
        return JSONResponse(config and {"label": config.label, "address": config.redirect_url})

    async def _begin_sso(self, request: Request) -> Response:
        return JSONResponse(await self._configured_sso().begin(peer_in(request.scope)))

    async def _finish_sso(self, request: Request) -> Response:
        sso, peer = self._configured_sso(), peer_in(request.scope)
        if not 0 < int(request.headers.get("content-length", 0)) <= RETURNED_BYTES_MAX:
            raise Problem(413, f"this body needs a Content-Length of at most {RETURNED_BYTES_MAX}")
        try:
            returned = json.decode(await read_body(request.receive), type=Returned)
        except MsgspecError, UnicodeDecodeError:
            raise Problem(422, "the provider's answer lacks its code or its state") from None
        identity, logout_url = await sso.finish(returned, peer)
        cookie, token = self._logins.begin(identity, BEARER, peer, logout_url)
        answer = JSONResponse({"csrf_token": token, "logout_url": logout_url}, 201)
        return self._set_session_cookie(request, answer, cookie)

    def _configured_sso(self) -> SingleSignOn:
        if self._sso is None:
            raise not_found("this broker has no single sign-on; see admin.sso")
        return self._sso

    async def _admit(self, row: AnyRoute, request: Request, parameters: Mapping[str, str]) -> AdminRequest:
        login = self._login_of(request)
        subject, realm = login.subject, login.subject.principal.realm
        if realm and "/" not in realm and row.reach is not Reach.TENANT:
            # As in a login to Kafka, a tenant stands for its namespace `default`.
            subject = replace(
                subject, principal=replace(subject.principal, realm=f"{realm}/{DEFAULT_NAMESPACE}")
            )
        call = self._dispatch.authorize(row, subject, login.identity, parameters)
        call.session = login.session
        return call

    def _login_of(self, request: Request) -> BrowserLogin:
        return self._logins.find(
            request.cookies.get(self._cookie_name(request), ""),
            request.headers.get("x-csrf-token", ""),
            peer_in(request.scope),
            active="x-refresh" not in request.headers,
        )

    def _cookie_name(self, request: Request) -> str:
        return f"__Secure-{self._name}" if peer_in(request.scope).tls else self._name

    def _set_session_cookie(self, request: Request, response: Response, value: str) -> Response:
        """Set or clear the session cookie. Without TLS it cannot be Secure, but all are anonymous then."""
        path = _sub_path(request) + CONSOLE_ROOT
        cookie = f"{self._cookie_name(request)}={value}; Path={path}; HttpOnly; SameSite=Strict"
        secure = "; Secure" if peer_in(request.scope).tls else ""
        response.headers["set-cookie"] = cookie + secure + ("" if value else "; Max-Age=0")
        return response


def _sub_path(request: Request) -> str:
    """Returns what stands before /console in the browser's address, for the path of its cookie.

    A proxy may have taken that off the request. The page's own address knows it best, and needs no trust: it
    decides only where the sender's own cookie is sent.
    """
    if page := _PAGE_URL.fullmatch(request.headers.get("referer", "")):
        return page[1]
    for url in public_urls_in(request.scope):
        if peer_in(request.scope).proxied or request.headers.get("origin") == url.origin:
            return url.path
    return ""
