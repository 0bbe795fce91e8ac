"""The console's routes that check and register a schema. The registry's own handlers answer them."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Any, Literal

from msgspec import json
from pydantic import Field

from rivven.api.permissions import Filter, Reach
from rivven.cluster.metadata.registry.records import in_context
from rivven.features.registry.application import handle
from rivven.features.registry.backend import RegistryBackend
from rivven.features.registry.registration_routes import check_compatibility, register
from rivven.features.registry.request import RegistryRequest
from rivven.features.registry.route_table import RegistryRoute
from rivven.http.admin.large_responses import JSON
from rivven.http.admin.routes import AdminRequest, AnyRoute, Input, Raw, Route
from rivven.http.views.responses import TEXT_LENGTH_MAX, Name, answer
from rivven.schemas.schema import REFERENCES_MAX, SCHEMA_BYTES_MAX
from rivven.types import Operation


class DraftReference(Input):
    name: Name
    subject: Name
    version: int = Field(ge=-1, lt=2**31)


class SchemaDraft(Input):
    name: str = Field(min_length=1, max_length=TEXT_LENGTH_MAX, description="The subject.")
    type: Literal["AVRO", "PROTOBUF", "JSON"]
    text: str = Field(max_length=SCHEMA_BYTES_MAX)
    references: list[DraftReference] = Field(default=[], max_length=REFERENCES_MAX)


async def _check_compatibility(request: RegistryRequest) -> Raw:
    """Checks a schema's compatibility for the console.

    The result also says what the schema was compared with, because any schema fits a mistyped subject.
    """
    request.check_name(request.subject)
    verdict = await check_compatibility(request)
    index, subject = request.locate(request.subject)
    unchecked = index is request.own and index.config(subject)["compatibilityLevel"] == "NONE"
    return answer(**verdict, versions=len(index.live(subject)), unchecked=unchecked)


async def _register(request: RegistryRequest) -> Raw:
    before = {each.version for each in request.own.live(request.subject)}
    version = (await register(request))["version"]
    return answer(name=request.subject, version=version, known=version in before, **request.with_warnings({}))


def routes(backend: Callable[[], RegistryBackend]) -> list[AnyRoute]:
    async def forward(row: RegistryRoute, call: AdminRequest[SchemaDraft]) -> Raw:
        draft = call.body
        inner: AdminRequest[Any] = replace(call, path={"subject": in_context("", draft.name)})
        request = inner.body = RegistryRequest(inner, backend(), {"verbose": ["true"]}, None)
        references = [each.model_dump() for each in draft.references]
        request.body = json.encode({"schema": draft.text, "schemaType": draft.type, "references": references})
        try:
            answered = await handle(row, inner)
        finally:
            inner.body = None  # It refers back to the call, and that cycle would keep the schema's text.
        call.made, call.outcome = f"subject:{request.subject}", inner.outcome
        return answered

    return [
        Route(
            row.method,
            row.path,
            Reach.DATA,
            Filter("the rights of the subject's topic"),
            partial(forward, row),
            summary,
            JSON,
            SchemaDraft,
            audited="schema_change" if row.changes else None,
            only_asks=not row.changes,
            names=lambda call: f"subject:{call.body.name}",
            facts=lambda call: call.outcome,
        )
        for row, summary in (
            (
                RegistryRoute("POST", "/subject/check", _check_compatibility, Operation.DESCRIBE),
                "Check a schema",
            ),
            (RegistryRoute("POST", "/subject/versions", _register, Operation.WRITE), "Register a schema"),
        )
    ]
