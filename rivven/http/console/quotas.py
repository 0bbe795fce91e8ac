"""The console's routes about quotas. They use Kafka's requests, which also serve a namespace."""

from __future__ import annotations

from typing import Any

from pydantic import Field

from rivven.api.permissions import Reach
from rivven.config.units import to_plain_number
from rivven.http.admin.large_responses import JSON
from rivven.http.admin.problem_details import Problem
from rivven.http.admin.resource_name_listing import NameSource, names_visible_to_caller
from rivven.http.admin.routes import AdminRequest, AnyRoute, Input, Raw, Route
from rivven.http.relay.in_process_client import RELAYED, InProcessClient, raise_on_error
from rivven.http.views.responses import ListQuery, Name, answer, paginate
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey

_Alter = m.AlterClientQuotasRequest


class NewQuotas(Input):
    """The quotas to set for one entity. A null name means the default entity of its type.

    A value may have a unit, and null removes the quota.
    """

    entity: dict[Name, Name | None] = Field(min_length=1, max_length=2)
    values: dict[Name, Name | None] = Field(max_length=8)


def _entity(entry: Any) -> dict[str, str | None]:
    return {part.entity_type: part.entity_name for part in entry.entity}


def _sort_key(entry: Any) -> str:
    """Returns an entity's sort key. Brackets tell a user named "default" from the default entity."""
    return " ".join(
        f"{kind} default" if name is None else f"{kind} [{name}]" for kind, name in _entity(entry).items()
    )


def _alter_operation(key: str, text: str | None) -> _Alter.OpData:
    try:
        return _Alter.OpData(key=key, value=float(to_plain_number(key, text or "0")), remove=not text)
    except ValueError:
        raise Problem(422, f"the quota {key} takes a number, or for bytes a size such as 10MiB") from None


def routes(kafka: InProcessClient, names: NameSource) -> list[AnyRoute]:

    async def listing(call: AdminRequest[object, ListQuery]) -> Raw:
        request = m.DescribeClientQuotasRequest()
        found = raise_on_error(await kafka.send(call, ApiKey.DESCRIBE_CLIENT_QUOTAS, request)).entries
        entries, position = await paginate(found, _sort_key, call.query)
        items = [
            {"entity": _entity(entry), "values": {each.key: each.value for each in entry.values}}
            for entry in entries
        ]
        return answer(items=items, **position)

    async def alter(call: AdminRequest[NewQuotas]) -> Raw:
        entry = _Alter.EntryData(
            entity=[
                _Alter.EntityData(entity_type=kind, entity_name=name)
                for kind, name in call.body.entity.items()
            ],
            ops=[_alter_operation(key, text) for key, text in call.body.values.items()],
        )
        raise_on_error(
            (await kafka.send(call, ApiKey.ALTER_CLIENT_QUOTAS, _Alter(entries=[entry]))).entries[0]
        )
        entity = call.body.entity if any(call.body.values.values()) else {}
        return answer(unmatched=names_visible_to_caller(call, names).quota_warnings(entity))

    return [
        Route("GET", "/quotas", Reach.NAMESPACE, RELAYED, listing, "Quotas", JSON, query=ListQuery),
        Route(
            "PATCH",
            "/quotas",
            Reach.NAMESPACE,
            RELAYED,
            alter,
            "Set and remove the quotas of one entity",
            JSON,
            request=NewQuotas,
            relayed=True,
        ),
    ]
