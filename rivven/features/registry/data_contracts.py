"""A schema's `metadata` and `ruleSet`. The registry stores and merges them, and clients run the rules."""

from __future__ import annotations

import json
from typing import Any

from msgspec import Struct, to_builtins

from rivven.cluster.metadata.registry.records import RegistryRefusal

VERSION_PROPERTY = "confluent:version"
"""The metadata property that holds a version's number, which makes that version's schema unique."""


class Metadata(Struct, omit_defaults=True):
    tags: dict[str, list[str]] | None = None
    properties: dict[str, str] | None = None
    sensitive: list[str] | None = None


ClientRule = dict[str, str | bool | list[str] | dict[str, str] | None]


class RuleSet(Struct, omit_defaults=True, rename="camel"):
    migration_rules: list[ClientRule] | None = None
    domain_rules: list[ClientRule] | None = None
    encoding_rules: list[ClientRule] | None = None
    enable_at: str | None = None

    def __post_init__(self) -> None:
        for rules in (self.migration_rules, self.domain_rules, self.encoding_rules):
            names = [rule.get("name") for rule in rules or ()]
            if not all(name and isinstance(name, str) for name in names) or len(set(names)) < len(names):
                raise RegistryRefusal(42210, "Each rule of a rule set must have a unique name")


def merge_contracts(*layers: Metadata | RuleSet | dict[str, Any] | None) -> str:
    """Merges metadata or rule sets into JSON, or "" if empty. Later keys and rules override by name."""
    whole: dict[str, Any] = {}
    for layer in layers:
        for member, value in to_builtins(layer or {}).items():
            if isinstance(value, dict):
                whole[member] = whole.get(member, {}) | value
            # `sensitive` is a list of names. Every other list has rules.
            elif member == "sensitive":
                whole[member] = sorted({*whole.get(member, ()), *value})
            elif isinstance(value, list):
                names = {str(rule.get("name")) for rule in value}
                kept = [rule for rule in whole.get(member, ()) if str(rule.get("name")) not in names]
                whole[member] = kept + [{k: v for k, v in rule.items() if v is not None} for rule in value]
            else:
                whole[member] = value
    whole = {member: value for member, value in whole.items() if value}
    return json.dumps(whole, sort_keys=True, separators=(",", ":"), ensure_ascii=False) if whole else ""


def metadata_property(metadata: str, name: str) -> str | None:
    found: str | None = json.loads(metadata or "{}").get("properties", {}).get(name)
    return found


def with_version_property(metadata: str, number: int | None) -> str:
    """Returns the metadata JSON with its version property set to `number`, or removed if None."""
    whole = json.loads(metadata or "{}")
    whole.setdefault("properties", {}).pop(VERSION_PROPERTY, None)
    return merge_contracts(whole, None if number is None else {"properties": {VERSION_PROPERTY: str(number)}})


def reserved_fields(metadata: str) -> set[str]:
    return {name.strip() for name in (metadata_property(metadata, "confluent:reserved") or "").split(",")} - {
        ""
    }
