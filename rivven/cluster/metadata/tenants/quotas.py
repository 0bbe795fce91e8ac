"""Parses the quota values of tenants and namespaces, including byte sizes with units. Pure."""

from __future__ import annotations

from collections.abc import Mapping

from rivven.cluster.metadata.tenants.realms import QuotaChanges
from rivven.config.units import to_plain_number
from rivven.errors import InvalidRequest

_IN_BYTES = ("storage", "cache_memory", "schema_bytes", "producer_byte_rate", "consumer_byte_rate")


def quota_changes(given: Mapping[str, float | str | None]) -> QuotaChanges:
    """Parses quota values. Raises InvalidRequest for a malformed one. `Realms` checks names and ranges."""
    if {"acls", "rules"} <= given.keys():
        raise InvalidRequest("acls and rules are the same quota: give only acls")
    changes = []
    for name, value in given.items():
        try:
            plain = to_plain_number("bytes", value) if isinstance(value, str) and name in _IN_BYTES else value
            changes.append(("rules" if name == "acls" else name, None if plain is None else float(plain)))
        except ValueError, OverflowError:
            raise InvalidRequest(f"the value of the quota {name} is not a valid number or size") from None
    return tuple(changes)
