"""The Admin API as an ASGI application: finds a request's route, and validates it against the models.

This module makes no access decision: `request_checks` runs before it, and `dispatch` before any body is read.

A row is a `Route`: one entry of the route table. A problem is an HTTP error response (`problem_details`).
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from functools import partial
from urllib.parse import unquote

from starlette.requests import Request
from starlette.responses import Response

from rivven.api.permissions import Open
from rivven.http.admin.dispatch import AdminDispatch
from rivven.http.admin.lazy_mount import CONSOLE_ROOT, LateMount
from rivven.http.admin.oauth import check_request_headers, read_form, to_oauth_problem
from rivven.http.admin.openapi_route import PATH, OpenApiDocument
from rivven.http.admin.problem_details import MEDIA_TYPE, Problem, ProblemCode
from rivven.http.admin.quorum_check import NODE_HEADER, QUORUM_HEADER, UNHEARD_FIELD, UNHEARD_HEADER
from rivven.http.admin.realm_routing import realm_paths, split_realm_path
from rivven.http.admin.reauthentication import AdmittedBody
from rivven.http.admin.request_checks import (
    AsgiApplication,
    Receive,
    RequestChecks,
    Scope,
    Send,
    read_body,
    require_json,
    unquote_path,
)
from rivven.http.admin.routes import DRY_RUN_ROOT, UNSAFE, AdminRequest, AnyRoute, Media, Raw
from rivven.http.admin.validation import answer_json, validate_request
from rivven.http.remote_endpoint import peer_in
from rivven.text import escape_json
from rivven_shared.realms import KAFKA_REALM_HEADER

INVITATION_HEADER = "x-felix-bootstrap-token"
"""The header in which programs written for Felix send a tenant's invitation token."""

Admit = Callable[[AnyRoute, Request, Mapping[str, str]], Awaitable[AdminRequest]]
"""Identifies and authorises the caller of a route, given the parameters of its path."""

Answered = Callable[[str, int, float], None]
"""A callback that gets the route, the status and the duration in seconds of each request."""


def build_application(
    rows: Sequence[AnyRoute],
    dispatch: AdminDispatch,
    document: OpenApiDocument,
    names: Collection[str],
    version: str,
    build_console: Callable[[], AsgiApplication] | None = None,
    answered: Answered | None = None,
) -> AsgiApplication:
    """Returns the ASGI application that serves the routes `rows` under the host `names`."""

    def admit(row: AnyRoute, request: Request, parameters: Mapping[str, str]) -> Awaitable[AdminRequest]:
        dispatch.isolation.require_node(request.headers.get(NODE_HEADER))
        if request.headers.get(QUORUM_HEADER) == "required":
            dispatch.isolation.require_quorum()
        authorization, agent = request.headers.getlist("authorization"), request.headers.get("user-agent", "")
        if row.invited and not authorization:
            authorization = [f"Bearer {token}" for token in request.headers.getlist(INVITATION_HEADER)]
        kafka_realm = request.headers.get(KAFKA_REALM_HEADER)
        return dispatch.admit(row, peer_in(request.scope), parameters, authorization, agent, kafka_realm)

    app = Router(rows, dispatch, admit, answered)
    document.describe(rows, version)
    probes = [row.path for row in rows if isinstance(row.permission, Open)]
    return RequestChecks(
        LateMount(app, CONSOLE_ROOT, build_console or (lambda: _refuse_console)), names, probes
    )


async def _refuse_console(scope: Scope, receive: Receive, send: Send) -> None:
    """The ASGI application in place of a console that is off."""
    detail = "the console is off; to serve it, set admin.console to true and restart the broker"
    await problem_response(Problem(404, detail, code=ProblemCode.NO_SUCH_ROUTE))(scope, receive, send)


class Router:
    """The ASGI application that serves the routes `rows` to callers that `admit` accepts.

    It must be wrapped in `RequestChecks`.
    """

    def __init__(
        self,
        rows: Sequence[AnyRoute],
        dispatch: AdminDispatch,
        admit: Admit,
        answered: Answered | None = None,
    ) -> None:
        self._rows = [(row, row.path.split("/"), bool(realm_paths(row))) for row in rows]
        self._dispatch = dispatch
        self._admit = admit
        self._answered = answered

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        now = asyncio.get_running_loop().time
        route, began = "other", now()
        try:
            path = scope["path"].removeprefix(DRY_RUN_ROOT)
            row, scope["path_params"] = self._find(scope["method"], path)
            if path != scope["path"]:
                row = row.as_dry_run()
            route = f"{row.method} {row.path}"
            serve = self._serve_form if row.oauth_form else self._serve
            answer = await serve(row, Request(scope, receive))
        except Problem as problem:
            answer = problem_response(problem)
        if self._answered is not None:
            self._answered(route, answer.status_code, now() - began)
        await answer(scope, receive, send)

    def _find(self, method: str, path: str) -> tuple[AnyRoute, dict[str, str]]:
        """Returns the first matching route and its undecoded parameters. Raises the 404 or 405 problem."""
        plain, realm_parameters = split_realm_path(path)
        whole, within, allowed = path.split("/"), plain.split("/"), set[str]()
        for row, pattern, also_in_realms in self._rows:
            parameters = _match_path(pattern, within if also_in_realms else whole)
            if parameters is not None:
                if row.method == method:
                    return row, realm_parameters | parameters if also_in_realms else parameters
                allowed.add(row.method)
        if allowed:
            headers = [("Allow", ", ".join(sorted(allowed)))]
            raise Problem(405, "not with this method", code=ProblemCode.METHOD_NOT_ALLOWED, headers=headers)
        raise Problem(404, f"there is no such page; {PATH} lists them", code=ProblemCode.NO_SUCH_ROUTE)

    async def _serve(self, row: AnyRoute, request: Request) -> Response:
        admit = partial(_admit_request, row, self._admit, request)
        call = await admit()
        arriving = AdmittedBody(request.receive, call, admit)
        call.dry_run = request.scope["path"].startswith(DRY_RUN_ROOT)
        body = await arriving.read() if row.method in UNSAFE and not row.reads_body else b""
        if row.raw_body:
            call.body = arriving.read if row.reads_body else body
        elif row.request is None and body.strip() not in (b"", b"{}"):
            raise Problem(422, "this route takes no body")
        try:
            answer = await self._perform(row, call, request, body)
        finally:
            if row.reads_body:
                call.body = None  # The reader refers back to the call, and holds the connection.
        if call.unheard:
            _add_unconfirmed_nodes(answer, call.unheard)
        return answer if isinstance(row.response, Media) else _escape_control_characters(answer)

    async def _serve_form(self, row: AnyRoute, request: Request) -> Response:
        """Serve an OAuth token request. The form is read before the login, as it holds the credential."""
        headers, form = request.headers, None
        try:
            length = headers.get("content-length", "")
            check_request_headers(
                headers.getlist("content-type"), headers.getlist("content-encoding"), length
            )
            tenant = unquote(request.path_params["tenant"])
            form = read_form(await read_body(request.receive), headers.getlist("authorization"), tenant)
            sent = [header for header in request.scope["headers"] if header[0] != b"authorization"]
            request = Request(
                {**request.scope, "headers": [*sent, (b"authorization", form.authorization.encode())]}
            )
            call = await self._admit(row, request, {"tenant": tenant})
            call.body = form
            return await self._perform(row, call, request, b"")
        except Problem as problem:
            error = to_oauth_problem(problem, form)
            return Response(error.oauth_body(), error.status, dict(error.headers), "application/json")

    async def _perform(self, row: AnyRoute, call: AdminRequest, request: Request, body: bytes) -> Response:
        given = validate_request(row, request.scope["query_string"], body)
        call.query, call.body = given.get("query"), given.get("body", call.body)
        call.if_match = _joined_header(request, "if-match")
        call.if_none_match = _joined_header(request, "if-none-match")
        result = await self._dispatch.perform(row, call)
        if result is None or (call.dry_run and not row.dry_run_answers):
            answer = Response(status_code=row.status)
        elif isinstance(result, Raw):
            kind = row.response.content_type if isinstance(row.response, Media) else "application/json"
            answer = Response(result.body, result.status, {"content-type": kind})
        else:
            assert isinstance(row.response, type)
            answer = Response(answer_json(row.response, result), row.status, media_type="application/json")
        answer.headers["x-request-id"] = call.request_id
        if call.etag is not None:
            answer.headers["etag"] = call.etag
        if call.warning:
            answer.headers["rivven-warning"] = call.warning
        return answer


def _joined_header(request: Request, name: str) -> str | None:
    """Returns a header that holds a list, which may be spread over several lines. None if it is absent."""
    values = request.headers.getlist(name)
    return ", ".join(values) if values else None


def _match_path(pattern: list[str], segments: list[str]) -> dict[str, str] | None:
    """Match a request's path against a route's template. Returns the path parameters, or None."""
    if len(pattern) != len(segments):
        return None
    parameters = {}
    for wanted, segment in zip(pattern, segments, strict=True):
        if segment and wanted.startswith("{"):
            parameters[wanted[1:-1]] = segment
        elif segment != wanted:
            return None
    return parameters


def _add_unconfirmed_nodes(answer: Response, nodes: Sequence[int]) -> None:
    """Adds to an HTTP response the nodes that have not yet confirmed a revocation: in a header, and in the
    body if there is one.
    """
    answer.headers[UNHEARD_HEADER] = ", ".join(map(str, nodes))
    if answer.body:
        content = json.loads(bytes(answer.body)) | {UNHEARD_FIELD: nodes}
        answer.body = json.dumps(content, ensure_ascii=False, separators=(",", ":")).encode()
        answer.headers["content-length"] = str(len(answer.body))


def _escape_control_characters(answer: Response) -> Response:
    """Returns the response with control characters escaped, so that its JSON cannot drive a terminal."""
    body = escape_json(bytes(answer.body).decode()).encode()
    if body != answer.body:
        answer.body = body
        answer.headers["content-length"] = str(len(body))
    return answer


async def _admit_request(row: AnyRoute, admit: Admit, request: Request) -> AdminRequest:
    headers = request.headers
    if row.method in UNSAFE:
        untyped = row.raw_body or _may_omit_content_type(row, request)
        types = ["application/json"] if untyped else headers.getlist("content-type")
        require_json(types, headers.getlist("content-encoding"))
    parameters = {name: unquote_path(value) for name, value in request.path_params.items()}
    return await admit(row, request, parameters)


def _may_omit_content_type(row: AnyRoute, request: Request) -> bool:
    """Whether a request may omit Content-Type: it has no body, is for a tenant, and no
    HTML form can send it.
    """
    headers = request.headers
    empty = headers.get("content-length", "0") == "0" and "transfer-encoding" not in headers
    no_form = row.method == "DELETE" or headers.get("authorization", "").lower().startswith("bearer ")
    return empty and no_form and request.scope["path"].startswith("/v1/tenants/")


def problem_response(problem: Problem) -> Response:
    """Returns the HTTP error response (RFC 9457) for a `Problem`."""
    response = Response(problem.body(), status_code=problem.status, media_type=MEDIA_TYPE)
    for name, value in problem.headers:
        response.headers.append(name, value)
    return response
