"""Quotas limit what a user, a client, an address or a topic may use (KIP-13, 124, 546, 599, 612).

Pure. It checks and stores; `rights.quotas` decides which quota applies to a request, and throttles. Beyond
Kafka there are quotas of topics, with the same keys as those of users.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping
from typing import Any, ClassVar

from msgspec import Struct

from rivven.cluster.metadata.interfaces import EventCodec, Image
from rivven.errors import InvalidRequest, RivvenError
from rivven.machine.command import Command
from rivven.text import is_address
from rivven.types import QuotaEntity

ENTITIES_MAX = 10_000
"""The limit on entities with quotas. Each adds a line to every listing of the quotas.

Pool (Metadata): entities with quotas, in the root or in one tenant. Refusal: `INVALID_REQUEST` (42); 422.
Share: none: only administrators add to it.
"""

NAME_CHARACTERS_MAX = 256
"""The longest name of a quota entity. It equals the limit for user names and topic names.

Limit (Users, ACLs and quotas): name of an entity with quotas, in characters. Refusal: `INVALID_REQUEST` (42);
422.
"""

_CLIENT_KEYS = frozenset(
    {"producer_byte_rate", "consumer_byte_rate", "request_percentage", "controller_mutation_rate"}
)
KEYS_OF: Mapping[tuple[str, ...], frozenset[str]] = {
    ("user",): _CLIENT_KEYS,
    ("client-id",): _CLIENT_KEYS,
    ("client-id", "user"): _CLIENT_KEYS,
    ("ip",): frozenset({"connection_creation_rate"}),
    ("topic",): frozenset({"producer_byte_rate", "consumer_byte_rate"}),
}
"""The valid quota keys for each sorted combination of entity types."""

ENTITY_TYPES = frozenset(kind for kinds in KEYS_OF for kind in kinds)

_WHOLE = frozenset({"producer_byte_rate", "consumer_byte_rate", "connection_creation_rate"})


class QuotasChanged(Struct, frozen=True):
    """Event: all quotas of one entity after a change. `values` is empty if none is left."""

    entity: QuotaEntity
    values: Mapping[str, float]


class QuotaAlteration(Struct, frozen=True):
    """Changes of one entity: `operations` are (key, value), a value of None removes the quota."""

    entity: QuotaEntity
    operations: tuple[tuple[str, float | None], ...]


class AlterQuotas(Command[list[RivvenError | None]], frozen=True):
    """Change quotas. Reply: for each alteration a RivvenError or None; a refused one changes nothing."""

    alterations: tuple[QuotaAlteration, ...]
    validate_only: bool = False


class QuotaFamily:
    """The part of the metadata that holds client quotas. Implements `metadata.interfaces.Family`."""

    codecs: ClassVar[tuple[EventCodec, ...]] = (
        EventCodec(
            QuotasChanged,
            "quotas",
            lambda event: "/".join(f"{kind}={name}" for kind, name in event.entity),
            lambda event: {"entity": [list(pair) for pair in event.entity], "values": dict(event.values)},
            lambda document: QuotasChanged(
                tuple((kind, name) for kind, name in document["entity"]),
                {str(key): float(value) for key, value in document["values"].items()},
            ),
        ),
    )
    commands: ClassVar[tuple[type, ...]] = (AlterQuotas,)

    def __init__(self) -> None:
        self.version = 0
        self._values: dict[QuotaEntity, Mapping[str, float]] = {}

    @property
    def values(self) -> Mapping[QuotaEntity, Mapping[str, float]]:
        """Quotas by entity; treat as read only."""
        return self._values

    def decide(
        self, command: Any, image: Image, now_ms: int
    ) -> tuple[tuple[Any, ...], list[RivvenError | None]]:
        """Decides `AlterQuotas`: each entity's changes succeed or fail together."""
        wanted = dict(self._values)
        touched: dict[QuotaEntity, None] = {}
        replies: list[RivvenError | None] = []
        for alteration in command.alterations:
            try:
                wanted[alteration.entity] = self.altered(wanted, alteration)
                touched[alteration.entity] = None
                replies.append(None)
            except RivvenError as error:
                replies.append(error.with_traceback(None))  # A traceback would form a cycle.
        if command.validate_only:
            return (), replies
        events = tuple(
            QuotasChanged(entity, wanted[entity])
            for entity in touched
            if wanted[entity] != self._values.get(entity, {})
        )
        return events, replies

    def apply(self, event: Any, version: int) -> None:
        self.version = version
        if event.values:
            self._values[event.entity] = event.values
        else:
            self._values.pop(event.entity, None)

    def events(self) -> Iterator[Any]:
        return (QuotasChanged(entity, values) for entity, values in self._values.copy().items())

    def altered(
        self, wanted: Mapping[QuotaEntity, Mapping[str, float]], alteration: QuotaAlteration
    ) -> Mapping[str, float]:
        keys = _check_entity(alteration.entity)
        values = dict(wanted.get(alteration.entity, {}))
        for key, value in alteration.operations:
            if key not in keys:
                kinds = " and ".join(kind for kind, _ in alteration.entity)
                raise InvalidRequest(
                    f"{key} is not a quota for the entity type {kinds}; the valid ones are"
                    f" {', '.join(sorted(keys))}"
                )
            if value is None:
                values.pop(key, None)
            else:
                values[key] = _check_value(key, value)
        if values and alteration.entity not in wanted and len(wanted) >= ENTITIES_MAX:
            raise InvalidRequest(f"there can be at most {ENTITIES_MAX} entities with quotas")
        return values


def _check_entity(entity: QuotaEntity) -> frozenset[str]:
    """Validates an entity, and returns the quota keys that it may have. Raises InvalidRequest."""
    keys = KEYS_OF.get(tuple(kind for kind, _ in entity))
    if keys is None:
        raise InvalidRequest(
            "a quota's entity type must be user, client-id, user and client-id, ip, or topic"
        )
    for kind, name in entity:
        if name is None:
            continue
        if not 0 < len(name) <= NAME_CHARACTERS_MAX:
            raise InvalidRequest(
                f"the {kind} name of a quota must have 1 to {NAME_CHARACTERS_MAX} characters"
            )
        if kind == "ip":
            _check_address(name)
    return keys


def _check_address(name: str) -> None:
    if not is_address(name):
        raise InvalidRequest(f"{name!r} is not an IP address")


def _check_value(key: str, value: float) -> float:
    if not math.isfinite(value) or value < 0 or (value == 0 and key != "connection_creation_rate"):
        raise InvalidRequest(f"{key} must be a number above zero")
    if key in _WHOLE and value != int(value):
        raise InvalidRequest(f"{key} must be a whole number")
    return float(value)
