"""Makes the OpenAPI document of the Admin API. FastAPI describes the parameters and models of the rows.

This module adds how to log in, what each route needs, and the one shape of every error.
"""

from __future__ import annotations

import inspect
import json
from collections.abc import Callable, Sequence
from typing import Annotated, Any

from fastapi import Body, FastAPI, Path, Query

from rivven.api.permissions import Open
from rivven.http.admin.conditional_requests import RESOURCES, OneResource
from rivven.http.admin.oauth import FORM, FORM_SCHEMA
from rivven.http.admin.problem_details import MEDIA_TYPE, ProblemDocument
from rivven.http.admin.quorum_check import UNHEARD_FIELD, UNHEARD_HEADER
from rivven.http.admin.realm_routing import realm_paths
from rivven.http.admin.routes import UNSAFE, AnyRoute, Media

_ERRORS: dict[int | str, dict[str, Any]] = {
    "default": {
        "description": "A problem document (RFC 9457)",
        "content": {MEDIA_TYPE: {"schema": {"$ref": "#/components/schemas/ProblemDocument"}}},
    }
}
"""The OpenAPI description of every route's error responses."""

_SCHEMES = {
    "basic": {"type": "http", "scheme": "basic"},
    "bearer": {"type": "http", "scheme": "bearer"},
    "certificate": {"type": "mutualTLS"},
}
_UNHEARD = "The nodes that have not heard of this revocation. It is left out if there are none."
_ETAG = "Stands for the resource's present settings. Send it as If-Match with a change."
_PRECONDITIONS = {
    "If-Match": "The ETag that was read. If the resource has changed since, nothing is changed.",
    "If-None-Match": "With *, nothing is changed if the resource exists.",
}


def document_text(rows: Sequence[AnyRoute], version: str) -> bytes:
    """Returns the OpenAPI document as JSON. Call this on a thread, because it takes half a second."""
    app = FastAPI(title="Rivven Admin API", version=version, description="Administers a cluster over HTTPS.")
    for row in rows:
        app.router.add_api_route(
            row.path,
            _placeholder_endpoint(row),
            methods=[row.method],
            summary=row.summary,
            description=f"Needs: {row.permission}.",
            operation_id=_operation_id(row),
            response_model=None if isinstance(row.response, Media) else row.response,
            status_code=row.status,
            responses=dict(_ERRORS),
        )
    document = app.openapi()
    _complete_document(document, rows)
    _add_unheard_field(document["components"]["schemas"], rows)
    return json.dumps(document, ensure_ascii=False, separators=(",", ":")).encode()


def _placeholder_endpoint(row: AnyRoute) -> Callable[..., Any]:
    """Returns a dummy function with a route's signature, from which FastAPI reads the parameters."""

    def endpoint() -> None: ...

    keyword = inspect.Parameter.KEYWORD_ONLY
    parameters = [
        inspect.Parameter(name, keyword, annotation=Annotated[str, Path()]) for name in row.parameters
    ]
    if row.query is not None:
        parameters.append(inspect.Parameter("query", keyword, annotation=Annotated[row.query, Query()]))
    if row.request is not None:
        default = None if row.optional_body else inspect.Parameter.empty
        body = Annotated[row.request, Body()]  # type: ignore[name-defined]
        parameters.append(inspect.Parameter("body", keyword, annotation=body, default=default))
    endpoint.__signature__ = inspect.Signature(parameters)  # type: ignore[attr-defined]
    return endpoint


def _operation_id(row: AnyRoute) -> str:
    words = [word.strip("{}").replace(".", "-") for word in row.path.split("/") if word not in ("", "v1")]
    return "-".join([row.method.lower(), *words])


def _add_unheard_field(schemas: dict[str, Any], routes: Sequence[AnyRoute]) -> None:
    """Adds the field to the responses of revocations, and to the models that share a described base with one.

    The published document has it on all of these, so generated clients know it there.
    """

    def lineage(route: AnyRoute) -> set[str]:
        models = route.response.__mro__ if isinstance(route.response, type) else ()
        return schemas.keys() & {model.__name__ for model in models}

    of_revocations = {name for route in routes if route.revokes for name in lineage(route)}
    nodes = {"description": _UNHEARD, "type": "array", "items": {"type": "integer"}}
    for names in map(lineage, routes):
        if names & of_revocations:
            for name in names:
                schemas[name]["properties"][UNHEARD_FIELD] = nodes


def _describe_preconditions(operation: dict[str, Any], route: AnyRoute) -> None:
    resource = RESOURCES.get((route.method, route.path))
    if resource is None:
        return
    text = {"type": "string"}
    if route.method == "GET":
        operation["x-rivven-etag"] = True
        if isinstance(resource, OneResource):
            operation["responses"]["200"]["headers"] = {"ETag": {"description": _ETAG, "schema": text}}
        return
    operation["x-rivven-if-match"] = True
    operation.setdefault("parameters", []).extend(
        {"name": name, "in": "header", "required": False, "description": meaning, "schema": text}
        for name, meaning in _PRECONDITIONS.items()
    )
    operation["responses"]["412"] = _ERRORS["default"] | {"description": "A precondition does not hold"}


def _complete_document(document: dict[str, Any], routes: Sequence[AnyRoute]) -> None:
    schemas = document.setdefault("components", {}).setdefault("schemas", {})
    schema = ProblemDocument.model_json_schema(ref_template="#/components/schemas/{model}")
    schemas.update(schema.pop("$defs", {}))
    schemas["ProblemDocument"] = schema
    document["components"]["securitySchemes"] = _SCHEMES
    for route in routes:
        operation = document["paths"][route.path][route.method.lower()]
        operation["x-rivven-permission"] = str(route.permission)
        operation["x-rivven-tenants"] = route.in_realms
        if paths := realm_paths(route):
            operation["x-rivven-other-paths"] = paths
            operation["description"] += f" Tenants also have it as {' and '.join(paths)}."
        if route.operator is not None:
            operation["x-rivven-operator"] = str(route.operator)
            operation["description"] += f" The operator needs {route.operator} of the root."
        logged_in: list[dict[str, list[str]]] = [{name: []} for name in _SCHEMES]
        operation["security"] = [] if isinstance(route.permission, Open) else logged_in
        if route.invited:
            operation["security"] = [{"bearer": []}]
        if route.oauth_form:
            operation["requestBody"] = {"required": True, "content": {FORM: {"schema": FORM_SCHEMA}}}
            operation["responses"]["default"] = {"description": "An error of OAuth (RFC 6749 5.2)"}
        if route.method in UNSAFE:
            operation["x-rivven-audited"] = route.audited
        _describe_preconditions(operation, route)
        if route.has_dry_run:
            operation["x-rivven-dry-run"] = True
        if isinstance(route.response, Media):
            answer = operation["responses"][str(route.status)]
            answer["content"] = {route.response.content_type: {"schema": {"type": "string"}}}
        if route.revokes:
            answer = operation["responses"][str(route.status)]
            answer["headers"] = {UNHEARD_HEADER: {"description": _UNHEARD, "schema": {"type": "string"}}}
