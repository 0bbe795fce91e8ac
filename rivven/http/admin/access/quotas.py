"""Routes about quotas: of users, clients, addresses, topics. Kafka's APIs 48 and 49 manage the same ones."""

from __future__ import annotations

from pydantic import BaseModel, Field

from rivven.api.permissions import Permission, Reach
from rivven.cluster.metadata.quotas import ENTITY_TYPES, AlterQuotas, QuotaAlteration, QuotaFamily
from rivven.cluster.metadata.service import MetadataService
from rivven.errors import RivvenError
from rivven.http.admin.pagination import Listing, PageQuery, page
from rivven.http.admin.problem_details import Problem
from rivven.http.admin.resource_name_listing import NameSource, names_visible_to_caller
from rivven.http.admin.routes import AdminRequest, AnyRoute, Input, Route
from rivven.types import Operation, QuotaEntity


class QuotaInfo(BaseModel):
    """The quotas of one entity, such as a user, a client id, an address or a topic."""

    key: str = Field(description="The entity in one line, such as client-id=x,user=<default>.")
    entity: dict[str, str | None] = Field(description="Names by entity type; null is the default.")
    values: dict[str, float] = Field(description="The quotas that hold.")
    warnings: list[str] = Field(
        default=[],
        description="After a change: why the entity matches nothing, if that is so.",
        exclude_if=lambda value: not value,
    )


class QuotaChange(Input):
    """Changes to the quotas of one entity, such as a user. A null value removes that quota."""

    entity: dict[str, str | None] = Field(
        min_length=1,
        max_length=2,
        description=f"Names by entity type ({', '.join(sorted(ENTITY_TYPES))}); null is the default.",
    )
    values: dict[str, float | None] = Field(
        min_length=1, max_length=8, description="Quotas by Kafka's names, bytes or events a second, percent."
    )


def routes(metadata: MetadataService, names: NameSource) -> list[AnyRoute]:

    async def listing(call: AdminRequest[object, PageQuery]) -> Listing[QuotaInfo]:
        stored = metadata.image.of(QuotaFamily).values
        return page(stored, entity_key, lambda entity: _quota_info(metadata, entity), call.query)

    async def alter(call: AdminRequest[QuotaChange]) -> QuotaInfo:
        entity: QuotaEntity = tuple(sorted(call.body.entity.items()))
        alteration = QuotaAlteration(entity, tuple(call.body.values.items()))
        [error] = await call.submit(metadata, AlterQuotas((alteration,)))
        if error is not None:
            raise _as_problem(error)
        shown = _quota_info(metadata, entity)
        if any(value is not None for value in call.body.values.values()):
            shown.warnings = names_visible_to_caller(call, names).quota_warnings(call.body.entity)
        return shown

    return [
        Route(
            "GET",
            "/v1/quotas",
            Reach.NAMESPACE,
            Permission(Operation.DESCRIBE_CONFIGS),
            listing,
            "Quotas of users, clients, addresses and topics",
            Listing[QuotaInfo],
            query=PageQuery,
            for_tenant="default",
        ),
        Route(
            "POST",
            "/v1/quotas",
            Reach.NAMESPACE,
            Permission(Operation.ALTER_CONFIGS),
            alter,
            "Set and remove quotas of one entity",
            QuotaInfo,
            request=QuotaChange,
            for_tenant="default",
            audited="quota_change",
            names=lambda call: f"quota:{entity_key(tuple(sorted(call.body.entity.items())))}",
            facts=lambda call: {
                "quotas": [
                    f"{name}={'removed' if value is None else value}"
                    for name, value in call.body.values.items()
                ]
            },
            has_dry_run=True,
        ),
    ]


def entity_key(entity: QuotaEntity) -> str:
    return ",".join(f"{kind}={'<default>' if name is None else name}" for kind, name in entity)


def _quota_info(metadata: MetadataService, entity: QuotaEntity) -> QuotaInfo:
    values = metadata.image.of(QuotaFamily).values.get(entity, {})
    return QuotaInfo(key=entity_key(entity), entity=dict(entity), values=dict(sorted(values.items())))


def _as_problem(error: RivvenError) -> Problem:
    return Problem(400, error.message)
