"""DescribeClientQuotas (48) and AlterClientQuotas (49), KIP-546."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping

from rivven.api.permissions import Require, denial_text
from rivven.api.request_context import RequestContext
from rivven.cluster.metadata.quotas import ENTITY_TYPES, AlterQuotas, QuotaAlteration, QuotaFamily
from rivven.cluster.metadata.service import MetadataService
from rivven.core.time_slices import current_time_slice
from rivven.errors import ErrorCode, InvalidRequest, RivvenError
from rivven.protocol import messages as m
from rivven.types import Operation, QuotaEntity, ResourceType

_Described = m.DescribeClientQuotasResponse
_Altered = m.AlterClientQuotasResponse


ENTITIES_AT_ONCE = 100
"""The most entities whose quotas one metadata command changes, because a command blocks the event loop."""


def _describe_failed(_request: m.DescribeClientQuotasRequest, _version: int, code: ErrorCode) -> _Described:
    return _Described(error_code=code, error_message=denial_text(code), entries=None)


def _alter_failed(request: m.AlterClientQuotasRequest, _version: int, code: ErrorCode) -> _Altered:
    return _Altered(entries=[_alteration_result(entry, code, denial_text(code)) for entry in request.entries])


DESCRIBE_CLIENT_QUOTAS_RULES = (
    Require(Operation.DESCRIBE_CONFIGS, ResourceType.CLUSTER, denied=_describe_failed),
)
ALTER_CLIENT_QUOTAS_RULES = (Require(Operation.ALTER_CONFIGS, ResourceType.CLUSTER, denied=_alter_failed),)


class QuotaHandlers:
    """Handles DescribeClientQuotas 0-1 and AlterClientQuotas 0-1."""

    def __init__(self, metadata: MetadataService) -> None:
        self._metadata = metadata

    async def describe_client_quotas(
        self, context: RequestContext, request: m.DescribeClientQuotasRequest
    ) -> _Described:
        """Returns the quotas of the entities that match the filter, or of all if the filter is empty."""
        components = request.components[: len(ENTITY_TYPES) + 1]  # Any more must include an invalid one.
        wanted = {component.entity_type: component for component in components}
        if len(wanted) != len(components):
            raise InvalidRequest("an entity type is named twice in the quota filter")
        if unknown := wanted.keys() - ENTITY_TYPES:
            raise RivvenError(f"there is no quota entity type {min(unknown)}", ErrorCode.UNSUPPORTED_VERSION)
        matches = {kind: _entity_name_matcher(component) for kind, component in wanted.items()}
        stored = self._metadata.image.of(QuotaFamily).values
        entries: list[_Described.EntryData] = []
        async for some in current_time_slice().slices(list(stored.items())):
            entries += [
                _Described.EntryData(
                    entity=[
                        _Described.EntityData(entity_type=kind, entity_name=name) for kind, name in entity
                    ],
                    values=[
                        _Described.ValueData(key=key, value=values[key]) for key in _sort_like_kafka(values)
                    ],
                )
                for entity, values in some
                if _entity_matches(entity, matches, request.strict)
            ]
        return _Described(error_message=None, entries=entries)

    async def alter_client_quotas(
        self, context: RequestContext, request: m.AlterClientQuotasRequest
    ) -> _Altered:
        """Set and remove quotas; one result per entity."""
        turn = current_time_slice()
        answers: list[_Altered.EntryData] = []
        alterations: list[tuple[int, QuotaAlteration]] = []
        for entry in request.entries:
            try:
                alterations.append((len(answers), _decode_alteration(entry)))
                answers.append(_alteration_result(entry, ErrorCode.NONE, None))
            except InvalidRequest as refused:
                answers.append(_alteration_result(entry, refused.code, refused.message))
            if turn.over():
                await turn.next()
        for start in range(0, max(1, len(alterations)), ENTITIES_AT_ONCE):
            some = alterations[start : start + ENTITIES_AT_ONCE]
            command = AlterQuotas(tuple(entry for _, entry in some), request.validate_only)
            replies = await self._metadata.submit(command)
            for (index, _), error in zip(some, replies, strict=True):
                if error is not None:
                    answers[index] = _alteration_result(request.entries[index], error.code, error.message)
            if turn.over():
                await turn.next()
        await turn.release(alterations)
        return _Altered(entries=answers)


def _sort_like_kafka(keys: Collection[str]) -> list[str]:
    """Sort quota keys as Kafka's hash table does (it grows at four keys). Clients' tests compare it."""
    last = "producer_byte_rate" if len(keys) < 4 else "request_percentage"
    first = "consumer_byte_rate" if len(keys) < 4 else "producer_byte_rate"
    return sorted(keys, key=lambda key: (key != first, key == last, key))


def _entity_name_matcher(
    component: m.DescribeClientQuotasRequest.ComponentData,
) -> Callable[[str | None], bool]:
    match component.match_type:
        case 0:
            if component.match is None:
                raise InvalidRequest("a quota filter with an exact match needs a name")
            return lambda name: name == component.match
        case 1:
            return lambda name: name is None
        case 2:
            return lambda name: True
        case _:
            raise InvalidRequest(f"the quota filter has the unknown match type {component.match_type}")


def _entity_matches(
    entity: QuotaEntity, matches: Mapping[str, Callable[[str | None], bool]], strict: bool
) -> bool:
    named = dict(entity)
    if strict and named.keys() != matches.keys():
        return False
    return all(kind in named and matches[kind](named[kind]) for kind in matches)


def _decode_alteration(entry: m.AlterClientQuotasRequest.EntryData) -> QuotaAlteration:
    entity = tuple(sorted((component.entity_type, component.entity_name) for component in entry.entity))
    if len({kind for kind, _ in entity}) != len(entity):
        raise InvalidRequest("an entity type is named twice in one quota entity")
    keys = [operation.key for operation in entry.ops]
    if len(set(keys)) != len(keys):
        raise InvalidRequest("a quota is named twice for the same entity")
    return QuotaAlteration(
        entity,
        tuple((operation.key, None if operation.remove else operation.value) for operation in entry.ops),
    )


def _alteration_result(
    entry: m.AlterClientQuotasRequest.EntryData, code: ErrorCode, message: str | None
) -> _Altered.EntryData:
    return _Altered.EntryData(
        error_code=code,
        error_message=message,
        entity=[
            _Altered.EntityData(entity_type=component.entity_type, entity_name=component.entity_name)
            for component in sorted(
                entry.entity, key=lambda component: component.entity_type
            )  # Kafka's order: clients compare
        ],
    )
