"""The routes for records as an ASGI application: finds the route, admits the caller, and reads the body.

Requests go through the Admin API's dispatch, so logins, tenants and the audit trail work the same way. No
byte of a body is kept before its sender has logged in, may write to the topic, and has room in `bodies`.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Collection, Sequence
from contextlib import ExitStack
from functools import partial
from urllib.parse import parse_qsl

from rivven.app.services import Services
from rivven.core.fair_share import Ledger
from rivven.features.rest.answer import Answer
from rivven.features.rest.bodies import BODY_BYTES_MAX, CountedBody
from rivven.features.rest.browsers import (
    FOREIGN_PAGE,
    PREFLIGHT_HEADERS,
    check_page,
    is_from_listed_origin,
    readable_by,
)
from rivven.features.rest.errors import BAD_PAYLOAD, error_answer, refusal
from rivven.features.rest.read_pools import ReadPools
from rivven.features.rest.request import RestRequest
from rivven.features.rest.routes import ROUTES, RestRoute
from rivven.features.rest.run_history import Run
from rivven.features.rest.topics import TopicFinder
from rivven.http.admin.dispatch import AdminDispatch
from rivven.http.admin.lazy_mount import REST_ROOT
from rivven.http.admin.problem_details import Problem
from rivven.http.admin.reauthentication import AdmittedBody
from rivven.http.admin.request_checks import (
    WRONG_HOST,
    AsgiApplication,
    Receive,
    RequestChecks,
    Scope,
    Send,
    header_values,
    send_response,
    unquote_path,
)
from rivven.http.admin.routes import AdminRequest
from rivven.http.remote_endpoint import peer_in

_REALM_PREFIX = "(?:/tenants/(?P<tenant>[^/]+)(?:/namespaces/(?P<namespace>[^/]+))?)?"


def build_rest(
    s: Services,
    dispatch: AdminDispatch,
    body_bytes: Ledger,
    reads: ReadPools,
    runs: Sequence[Run],
    names: Collection[str],
    *,
    own_port: bool,
) -> AsgiApplication:
    """Builds the application for the host `names`: under `/` of its own port, or else under `REST_ROOT`."""
    origins = frozenset(s.config.rest.allowed_origins if own_port else ())
    application: AsgiApplication = _refuse_as_off
    if own_port or s.config.serves_rest_with_admin:
        root = "" if own_port else REST_ROOT
        application = RestApplication(s, dispatch, body_bytes, reads, runs, root, origins)
    checked = RequestChecks(
        application,
        names,
        (),
        _send_error,
        large_body_bytes=BODY_BYTES_MAX,
        origins=origins,
        wrong_host="this is not a name of this port; names are set with rest.names"
        if own_port
        else WRONG_HOST,
        wrong_origin=FOREIGN_PAGE,
    )
    return readable_by(origins, checked)


class RestApplication:
    """Serves `ROUTES` under the path `root`. It must be wrapped in `RequestChecks`."""

    def __init__(
        self,
        s: Services,
        dispatch: AdminDispatch,
        body_bytes: Ledger,
        reads: ReadPools,
        runs: Sequence[Run],
        root: str,
        origins: Collection[str],
    ) -> None:
        self._s = s
        self._dispatch = dispatch
        self._body_bytes = body_bytes
        self._topics = TopicFinder(s.metadata)
        self._reads = reads
        self._runs = runs
        self._root = root
        self._origins = origins
        self._routes = [(_path_pattern(root, route), route) for route in ROUTES]

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["method"] == "OPTIONS" and is_from_listed_origin(scope, self._origins):
            await send_response(send, 204, b"", "", PREFLIGHT_HEADERS)
            return
        now = asyncio.get_running_loop().time
        label, began = "other", now()
        headers: list[tuple[str, str]] = []
        until_sent = ExitStack()
        try:
            route, parameters = self._find(scope["method"], scope["path"])
            label = f"{route.row.method} {route.row.path}"
            answer, call = await self._serve(route, parameters, scope, receive)
            headers.append(("x-request-id", call.request_id))
            if route.row.method == "GET":  # A slow client keeps its answer in memory.
                until_sent.enter_context(self._reads.holding(call.subject.principal, len(answer.body)))
        except Problem as problem:
            answer = error_answer(problem)
        with until_sent:
            self._s.metrics.admin_answered(label, answer.status, now() - began)
            await send_response(
                send, answer.status, answer.body, answer.media_type, [*answer.headers, *headers]
            )

    def _find(self, method: str, path: str) -> tuple[RestRoute, dict[str, str]]:
        """Returns the route and the names in its path. Raises the 404 or 405 problem."""
        allowed = []
        for pattern, route in self._routes:
            if found := pattern.fullmatch(path):
                if route.row.method == method:
                    return route, {key: unquote_path(name) for key, name in found.groupdict().items() if name}
                allowed.append(route.row.method)
        if allowed:
            raise refusal(405, "not with this method", [("Allow", ", ".join(sorted(allowed)))])
        topic = f"{self._root}/topics/TOPIC"
        raise refusal(404, f"there is no such route; use POST {topic}, or POST or GET {topic}/records")

    async def _serve(
        self, route: RestRoute, parameters: dict[str, str], scope: Scope, receive: Receive
    ) -> tuple[Answer, AdminRequest]:
        """Returns the answer, and the admitted request. Raises Problem."""
        check_page(scope, self._origins)
        header = partial(header_values, scope["headers"])
        peer = peer_in(scope)
        peer.carries_records = True
        agent = "".join(header(b"user-agent")[:1])
        admit = partial(self._dispatch.admit, route.row, peer, parameters, header(b"authorization"), agent)
        call = await admit()
        query = _parse_query(scope["query_string"], route.parameters)
        counted = CountedBody(self._body_bytes, call.subject.principal, receive)
        admitted = AdmittedBody(counted.receive, call, admit)
        try:
            body = b""
            if route.row.method == "POST":
                if any(coding.lower() != "identity" for coding in header(b"content-encoding")):
                    raise refusal(415, "request bodies must be sent without Content-Encoding")
                counted.reserve(int("".join(header(b"content-length")[:1]) or 0))
                body = await admitted.read()
            kind = ",".join(header(b"content-type")).partition(";")[0].strip().lower()
            call.body = RestRequest(
                call,
                self._s,
                parameters["topic"],
                query,
                kind,
                body,
                admitted,
                self._topics,
                self._reads,
                self._runs,
            )
            answer = await self._dispatch.perform(route.row, call)
        finally:
            call.body = None  # It refers back to the call, and that cycle would keep the body.
            counted.release()
        assert isinstance(answer, Answer)
        return answer, call


def _path_pattern(root: str, route: RestRoute) -> re.Pattern[str]:
    path = route.row.path.removeprefix(REST_ROOT).replace("{topic}", "(?P<topic>[^/]+)")
    return re.compile(f"{root}{_REALM_PREFIX}{path}/?")


def _parse_query(sent: bytes, known: Collection[str]) -> dict[str, bytes]:
    """Returns the query's parameters. An unknown or repeated one is refused, because it would be ignored."""
    query: dict[str, bytes] = {}
    # Latin-1 maps each byte to one character and back, so a value keeps its bytes.
    for name, value in parse_qsl(sent.decode("latin-1"), keep_blank_values=True, encoding="latin-1"):
        if name not in known:
            raise refusal(BAD_PAYLOAD, f"query.{name[:64]}: this route takes only {', '.join(known)}")
        if name in query:
            raise refusal(BAD_PAYLOAD, f"query.{name}: is given twice")
        query[name] = value.encode("latin-1")
    return query


async def _refuse_as_off(_scope: Scope, _receive: Receive, send: Send) -> None:
    message = "records over HTTP are off; to serve them, set rest.enabled to true and restart the broker"
    await _send_error(refusal(404, message), send)


async def _send_error(problem: Problem, send: Send) -> None:
    answer = error_answer(problem)
    await send_response(send, answer.status, answer.body, answer.media_type, answer.headers)
