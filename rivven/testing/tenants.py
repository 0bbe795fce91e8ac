"""Normalizes the `tenants` argument of the test `Broker`. Only the default password is random."""

from __future__ import annotations

import secrets
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any

GivenTenants = Iterable[str] | Mapping[str, Iterable[str] | Mapping[str, Any]]

DEFAULT_USER = "admin"
_OPTIONS = ("namespaces", "users", "topics", "queues", "quotas")


@dataclass
class WantedTenant:
    """A tenant of a test broker. Its users have all rights in it, and each namespace gets the topics."""

    namespaces: list[str] = field(default_factory=lambda: ["default"])
    users: dict[str, str] = field(default_factory=dict)
    topics: dict[str, int] = field(default_factory=dict)
    queues: dict[str, str] = field(default_factory=dict)
    quotas: dict[str, float | str] = field(default_factory=dict)


def as_name_list(names: Iterable[str]) -> list[str]:
    """Returns the names as a list. A single string counts as one name."""
    return [names] if isinstance(names, str) else list(names)


def with_partitions(topics: Iterable[str] | Mapping[str, int]) -> dict[str, int]:
    return dict(topics) if isinstance(topics, Mapping) else dict.fromkeys(as_name_list(topics), 1)


def with_groups(queues: Iterable[str] | Mapping[str, str]) -> dict[str, str]:
    return dict(queues) if isinstance(queues, Mapping) else {name: name for name in as_name_list(queues)}


def normalize_tenants(given: GivenTenants) -> dict[str, WantedTenant]:
    """Normalizes the `tenants` argument. Raises ValueError for an unknown option, but checks no names."""
    found: dict[str, WantedTenant] = {}
    for name, value in (
        given if isinstance(given, Mapping) else dict.fromkeys(as_name_list(given), ())
    ).items():
        options: Mapping[str, Any] = value if isinstance(value, Mapping) else {"namespaces": value}
        if unknown := options.keys() - set(_OPTIONS):
            raise ValueError(
                f"tenant {name}: the option {min(unknown)!r} is not one of {', '.join(_OPTIONS)}"
            )
        own, slash, namespace = name.partition("/")
        tenant = found.setdefault(own, WantedTenant())
        more = [*([namespace] if slash else []), *as_name_list(options.get("namespaces", ()))]
        tenant.namespaces = list(dict.fromkeys([*tenant.namespaces, *more]))
        tenant.users |= options.get("users", {})
        tenant.topics |= with_partitions(options.get("topics", ()))
        tenant.queues |= with_groups(options.get("queues", ()))
        tenant.quotas |= options.get("quotas", {})
    for tenant in found.values():
        tenant.users = tenant.users or {DEFAULT_USER: secrets.token_urlsafe()}
    return found
