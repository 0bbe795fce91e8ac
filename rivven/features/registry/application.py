"""The schema registry as an ASGI application: routing, media types, and the format of its errors.

Requests go through the Admin API's dispatch, so logins, realms and the audit trail work the same way.
"""

from __future__ import annotations

import json
import re
from collections.abc import Collection, Mapping, Sequence
from functools import partial
from typing import Any
from urllib.parse import parse_qs

from rivven.api.permissions import Filter, Reach
from rivven.cluster.metadata.registry.records import (
    RegistryRefusal,
    in_context,
    split_subject,
)
from rivven.errors import ErrorCode
from rivven.features.registry.backend import RegistryBackend
from rivven.features.registry.request import RegistryRequest
from rivven.features.registry.route_table import ROUTES, RegistryRoute
from rivven.http.admin.dispatch import AdminDispatch
from rivven.http.admin.lazy_mount import REGISTRY_ROOT
from rivven.http.admin.problem_details import Problem
from rivven.http.admin.reauthentication import AdmittedBody
from rivven.http.admin.request_checks import (
    AsgiApplication,
    Receive,
    RequestChecks,
    Scope,
    Send,
    header_values,
    send_response,
    unquote_path,
)
from rivven.http.admin.routes import DRY_RUN_ROOT, AdminRequest, AnyRoute, Media, Raw, Route
from rivven.http.remote_endpoint import peer_in
from rivven.types import Operation, ResourceType
from rivven_shared.realms import KAFKA_REALM_HEADER

MEDIA_TYPES = (
    "application/vnd.schemaregistry.v1+json",
    "application/vnd.schemaregistry+json",
    "application/json",
)

_MESSAGE_SHOWN = 16_000
_IN_CONTEXT = re.compile(r"/contexts/([^/]+)(/.*)")
_CODES: Mapping[int | str | None, int] = {
    403: 40301,
    413: 42209,
    429: 42901,
    500: 50001,
    503: 50003,
    ErrorCode.POLICY_VIOLATION.name: 42209,
    ErrorCode.UNSUPPORTED_VERSION.name: 42205,
}
"""Maps an Admin API problem to a registry error code, by Kafka error name or else by HTTP status."""


def build_registry(
    dispatch: AdminDispatch, backend: RegistryBackend, names: Collection[str]
) -> AsgiApplication:
    """Builds the registry's application, served under `/registry` and `/` for the host `names`."""
    return RequestChecks(RegistryApplication(dispatch, backend), names, (), _send_error)


class RegistryApplication:
    def __init__(self, dispatch: AdminDispatch, backend: RegistryBackend) -> None:
        self._dispatch, self._backend = dispatch, backend
        self._routes = [
            (re.compile(re.sub(r"\{(\w+)\}", r"(?P<\1>[^/]+)", row.path) + "/?"), row, _as_admin_route(row))
            for row in ROUTES
        ]

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        try:
            media_type = _negotiate_media_type(header_values(scope["headers"], b"accept"))
            answer, request_id = await self._handle_request(scope, receive)
        except Problem as problem:
            await _send_error(problem, send)
        else:
            await send_response(
                send, 200 if answer.body else 204, answer.body, media_type, [("x-request-id", request_id)]
            )

    async def _handle_request(self, scope: Scope, receive: Receive) -> tuple[Raw, str]:
        header = partial(header_values, scope["headers"])
        path = scope["path"].removeprefix(REGISTRY_ROOT + DRY_RUN_ROOT)
        row, route, parameters, context = self._match_route(scope["method"], path)
        if dry_run := path != scope["path"]:
            route = route.as_dry_run()
        agent = "".join(header(b"user-agent")[:1])
        kafka_realm = next(iter(header(KAFKA_REALM_HEADER.lower().encode())), None)
        admit = partial(
            self._dispatch.admit,
            route,
            peer_in(scope),
            parameters,
            header(b"authorization"),
            agent,
            kafka_realm,
        )
        call = await admit()
        call.dry_run = dry_run
        query = parse_qs(scope["query_string"].decode("ascii", "replace"), keep_blank_values=True)
        request = call.body = RegistryRequest(call, self._backend, query, context)

        async def reauthorize() -> AdminRequest:
            again = await admit()
            _authorize(row, RegistryRequest(again, self._backend, query, context))
            return again

        try:
            _authorize(row, request)
            if row.method in ("POST", "PUT"):
                _check_content_type(header(b"content-type"), header(b"content-encoding"))
            body = await AdmittedBody(receive, call, reauthorize).read()
            request.body = _as_utf8(body, header(b"content-type"))
            answer = await self._dispatch.perform(route, call)
        finally:
            call.body = None  # It refers back to the call, and that cycle would keep the schema's text.
        assert isinstance(answer, Raw)
        return answer, call.request_id

    def _match_route(
        self, method: str, path: str
    ) -> tuple[RegistryRoute, AnyRoute, dict[str, str], str | None]:
        """Returns the matching route, its path parameters, and the schema context if the path names one."""
        path, context = re.sub("//+", "/", path), None
        if f"{path}/".startswith(f"{REGISTRY_ROOT}/"):
            path = path.removeprefix(REGISTRY_ROOT)
        if within := _IN_CONTEXT.fullmatch(path):
            context, path = _normalize_context(unquote_path(within[1])), within[2]
        for pattern, row, route in self._routes:
            if row.method == method and (found := pattern.fullmatch(path)):
                parameters = {name: unquote_path(value) for name, value in found.groupdict().items()}
                if "context" in parameters:
                    context = _normalize_context(parameters["context"])
                if "subject" in parameters:
                    parameters["subject"] = in_context(context or "", parameters["subject"])
                return row, route, parameters, context
        if allowed := sorted(row.method for pattern, row, _ in self._routes if pattern.fullmatch(path)):
            raise Problem(405, "HTTP 405 Method Not Allowed", headers=[("Allow", ", ".join(allowed))])
        raise Problem(404, "HTTP 404 Not Found")


def _normalize_context(written: str) -> str:
    """Normalizes a schema context's name, which clients write with or without its dot and colons."""
    name = written.strip(":").removeprefix(".")
    return name and f".{name}"


def _as_admin_route(row: RegistryRoute) -> AnyRoute:
    return Route(
        row.method,
        REGISTRY_ROOT + row.path,
        Reach.DATA,
        Filter("the rights of the subject's topic"),
        partial(handle, row),
        "",
        Media(MEDIA_TYPES[0]),
        audited="schema_change" if row.changes else None,
        only_asks=row.method == "POST" and not row.changes,
        names=lambda call: f"subject:{_subject_to_authorize(row, call.body) or '*'}",
        facts=lambda call: call.outcome,
        in_realms=True,
        has_dry_run=row.has_dry_run,
    )


def _subject_to_authorize(row: RegistryRoute, request: RegistryRequest) -> str:
    """Returns the subject that a request is authorized on. If it names an alias, that is the alias itself on
    the config and mode routes, and otherwise the alias's target.
    """
    return request.named if row.path.startswith(("/config", "/mode")) else request.subject


def _authorize(row: RegistryRoute, request: RegistryRequest) -> None:
    target = _subject_to_authorize(row, request)
    if row.needs is not None and split_subject(target)[1]:
        # A request is checked again after each catch-up, but the audit trail must count it once.
        if target != request.authorized_for or not request.sees(target, row.needs):
            request.require(row.needs, target)
        request.authorized_for = target
    elif row.needs is not None and row.changes:
        request.call.require(Operation.ALTER_CONFIGS, ResourceType.CLUSTER)
    else:
        request.call.access.mark_self_service()


async def handle(row: RegistryRoute, call: AdminRequest[RegistryRequest]) -> Raw:
    """Authorizes and answers the `RegistryRequest` in `call.body`."""
    try:
        answer = await _run_after_catch_up(row, call.body)
    except RegistryRefusal as refusal:
        raise refusal_to_problem(refusal) from None
    return answer if isinstance(answer, Raw) else Raw(_encode_json(answer))


def refusal_to_problem(refusal: RegistryRefusal) -> Problem:
    return Problem(int(str(refusal.code)[:3]), refusal.message, error=str(refusal.code))


async def _run_after_catch_up(row: RegistryRoute, request: RegistryRequest) -> Any:
    """Runs a handler after a metadata catch-up; lookups by id catch up only on a miss, as ids never change.

    Without a quorum, a miss is a 50003 error instead of "not found".
    """
    backend, by_id = request.backend, row.path.endswith(("{id}", "{id}/schema", "{guid}"))
    current = not by_id and await backend.try_to_catch_up()
    _authorize(row, request)  # An alias may have changed meanwhile.
    try:
        return await row.handler(request)
    except RegistryRefusal as refusal:
        if current or refusal.code >= 50000:
            raise
    await backend.catch_up()
    _authorize(row, request)
    return await row.handler(request)


def _negotiate_media_type(accept: Sequence[str]) -> str:
    """Returns the supported media type that the `Accept` header prefers. Raises a 406 if none fits."""
    liked = []
    for entry in (",".join(accept) or "*/*").lower().split(","):
        kind, _, parameters = (part.strip() for part in entry.partition(";"))
        weight = re.search(r"q=([01](\.[0-9]*)?)", parameters)
        if kind in (*MEDIA_TYPES, "application/*") or kind.partition("/")[0] == "*":
            liked.append((float(weight[1]) if weight else 1.0, kind in MEDIA_TYPES, kind))
    if not liked:
        raise Problem(406, "HTTP 406 Not Acceptable")
    _, exact, kind = max(liked)
    return kind if exact else MEDIA_TYPES[0]


def _check_content_type(types: Sequence[str], codings: Sequence[str]) -> None:
    """Raises a 415 for other content types. That prevents CSRF: HTML forms cannot send the accepted ones."""
    kinds = {kind.partition(";")[0].strip().lower() for kind in types}
    if codings or not kinds <= {*MEDIA_TYPES, "application/octet-stream"}:
        raise Problem(415, "HTTP 415 Unsupported Media Type")


def _as_utf8(body: bytes, types: Sequence[str]) -> bytes:
    """Converts a UTF-16, UTF-32 or Latin-1 body to UTF-8. Other codecs can be very slow, so are ignored."""
    named = re.search(r'charset="?(utf-16(?:[bl]e)?|utf-32(?:[bl]e)?|iso-8859-1)\b', "".join(types).lower())
    try:
        return body.decode(named[1]).encode() if named else body
    except UnicodeError:
        raise Problem(400, "The body is not in the character set that it names") from None


def _encode_json(value: Any) -> bytes:
    return json.dumps(value, separators=(",", ":")).encode()


async def _send_error(problem: Problem, send: Send) -> None:
    code = _CODES.get(problem.error) or _CODES.get(problem.status, problem.status)
    code = int(problem.error) if problem.error and problem.error.isdigit() else code
    body = _encode_json({"error_code": code, "message": problem.detail[:_MESSAGE_SHOWN]})
    await send_response(send, int(str(code)[:3]), body, MEDIA_TYPES[0], problem.headers)
