"""Requests that ask for as much as one request may: every API that takes a list, with that list full.

Built from the declarations of the messages, so that an API that is added later is in it by itself. Elements
are numbered, since many APIs refuse what is named twice.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final
from uuid import UUID

from rivven.protocol.api import APIS, ApiKey
from rivven.protocol.messages import REQUESTS
from rivven.protocol.schema import Field, Message, Struct, fields_of

ELEMENTS: Final = 190_000
"""Of all lists of a request together; a broker may refuse more than 200,000."""

_INNER: Final = frozenset({"partitions", "partition_data", "partition_indexes"})
"""Lists that are filled in every element; of one partition for each topic."""

_WHOLE: Final[dict[ApiKey, dict[str, Any]]] = {ApiKey.PRODUCE: {"acks": -1, "timeout_ms": 30_000}}
"""Values of a request beside its list, without which it would have no answer."""

_SENSIBLE: Final[dict[ApiKey, dict[str, Any]]] = {
    ApiKey.CREATE_TOPICS: {"num_partitions": 1, "replication_factor": -1},
    ApiKey.CREATE_PARTITIONS: {"count": 2},
    ApiKey.DESCRIBE_CONFIGS: {"resource_type": 2},
    ApiKey.ALTER_CONFIGS: {"resource_type": 2},
    ApiKey.INCREMENTAL_ALTER_CONFIGS: {"resource_type": 2},
    ApiKey.CREATE_ACLS: {
        "resource_type": 2,
        "resource_pattern_type": 3,
        "principal": "User:nobody",
        "host": "*",
        "operation": 3,
        "permission_type": 3,
    },
    ApiKey.DELETE_ACLS: {
        "resource_type_filter": 2,
        "pattern_type_filter": 3,
        "operation": 3,
        "permission_type": 3,
        "principal_filter": "User:nobody",
        "host_filter": "*",
    },
    ApiKey.ALTER_USER_SCRAM_CREDENTIALS: {
        "mechanism": 1,
        "iterations": 4096,
        "salt": b"s" * 16,
        "salted_password": b"p" * 32,
    },
}
"""Values with which an element gets past the first check of its API."""


def wide_requests(elements: int = ELEMENTS) -> Iterator[tuple[ApiKey, str, int, Message]]:
    """(API, which list is full, version, request) for every list of every API that is offered."""
    for key, api in APIS.items():
        declared = REQUESTS[key]
        for field in fields_of(declared, api.max):
            if field.kind == "array":
                yield key, field.name, api.max, wide_request(key, field, api.max, elements)


def wide_request(key: ApiKey, field: Field, version: int, elements: int) -> Message:
    """The API's request in which one list holds so many elements, those of lists inside them counted."""
    declared = REQUESTS[key]
    nested: type[Struct] | None = getattr(declared, field.element or "", None)
    if nested is None:
        values = [_numbered(field.element or "", number) for number in range(elements)]
    else:
        each = 1 + sum(inner.name in _INNER for inner in fields_of(nested, version))
        values = [_filled(key, declared, nested, version, number) for number in range(elements // each)]
    return declared(**{field.name: values}, **_WHOLE.get(key, {}))


def _filled(key: ApiKey, declared: type[Message], struct: type[Struct], version: int, number: int) -> Struct:
    sensible = _SENSIBLE.get(key, {})
    values: dict[str, Any] = {}
    for field in fields_of(struct, version):
        if field.name in sensible:
            values[field.name] = sensible[field.name]
        elif field.kind == "string":
            values[field.name] = _numbered("string", number)
        elif field.kind == "uuid":
            values[field.name] = UUID(int=number + 1)
        elif field.kind == "array" and field.name in _INNER:
            inner: type[Struct] | None = getattr(declared, field.element or "", None)
            values[field.name] = [0 if inner is None else _filled(key, declared, inner, version, 0)]
    return struct(**values)


def _numbered(kind: str, number: int) -> Any:
    return f"wide-{number:06d}" if kind == "string" else number % 100
