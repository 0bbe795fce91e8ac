"""Exported events against OCSF's own schema: `ocsf-1.5.0.json` has the classes and objects we use, as
schema.ocsf.io describes them, without what is deprecated."""

from __future__ import annotations

import ipaddress
import itertools
import json
from pathlib import Path
from typing import Any

import pytest

from rivven.audit.chain import Chain, Head
from rivven.audit.events import EVENT_TYPES, AuditEvent
from rivven.audit.export import to_ocsf

SCHEMA = json.loads(Path(__file__).with_name("ocsf-1.5.0.json").read_text(encoding="utf-8"))
TYPES = {"integer": int, "long": int, "timestamp": int, "boolean": bool, "object": dict}
SIBLINGS = {"activity_id": "activity_name", "category_uid": "category_name", "class_uid": "class_name"}
OTHER = 99

ACTIONS = ("create", "alter", "delete", "login", "end", "start", "produce")
RESULTS = ("allowed", "failure", "intent")
DETAILS: tuple[dict[str, Any], ...] = (
    {},
    {"rule_principal": "User:eve", "operation": "read", "permission": "allow"},
    {"given_to": ["user:bob"]},
    {"given_to": ["user:bob", "group:ops"]},
    {"taken_from": "user:bob"},
)


def problems(made: dict[str, Any], described: dict[str, Any], profiles: list[str], where: str) -> list[str]:
    """Everything in which an object is not as its class or kind is described."""
    attributes = described["attributes"]
    found = [f"{where}: {name} is unknown" for name in made.keys() - attributes.keys()]
    found += [
        f"{where}: {name} is missing"
        for name, attribute in attributes.items()
        if attribute.get("required") and name not in made and attribute.get("profile") in (None, *profiles)
    ]
    needed = described.get("constraints", {}).get("at_least_one")
    if needed and not made.keys() & set(needed):
        found.append(f"{where}: none of {needed}")
    for name in made.keys() & attributes.keys():
        one, value = attributes[name], made[name]
        if one.get("profile") not in (None, *profiles):
            found.append(f"{where}: {name} is of the profile {one['profile']}")
        for each in value if one.get("array") else [value]:
            found += _problems_of(name, one, each, made, profiles, f"{where}.{name}")
    return found


def _problems_of(
    name: str, one: dict[str, Any], value: Any, made: dict[str, Any], profiles: list[str], where: str
) -> list[str]:
    if one["type"] in SCHEMA["objects"]:
        return problems(value, SCHEMA["objects"][one["type"]], profiles, where)
    if type(value) is not TYPES.get(one["type"], str):
        return [f"{where}: {value!r} is no {one['type']}"]
    if one["type"] == "ip":
        ipaddress.ip_address(value)
    meanings = one.get("enum")
    if meanings is None:
        return []
    if str(value) not in meanings:
        return [f"{where}: {value} is not one of {list(meanings)}"]
    said = made.get(SIBLINGS.get(name, name.removesuffix("_id")))
    return (
        [] if value == OTHER or said in (None, meanings[str(value)]) else [f"{where}: {value} is not {said}"]
    )


@pytest.mark.medium
@pytest.mark.parametrize("event_type", [*EVENT_TYPES, "audit"])
def test_every_exported_audit_event_matches_the_ocsf_schema(event_type: str) -> None:
    for action, result, details, (principal, address, mechanism) in itertools.product(
        ACTIONS,
        RESULTS,
        DETAILS,
        [("user:alice", "10.0.0.1", "PLAIN"), ("", "", ""), ("user:é", "::1", "OAUTHBEARER")],
    ):
        event = AuditEvent(
            event_type,
            action,
            "role:ops" if principal else "",
            result,
            principal,
            "why" if address else "",
            address,
            "dev",
            mechanism,
            details=details,
        )
        line = Chain(Head()).append(event, 1_769_337_000_123).data
        made = to_ocsf(json.loads(line))
        assert made["type_uid"] == made["class_uid"] * 100 + made["activity_id"]
        assert made["metadata"]["version"] == SCHEMA["version"]
        described = SCHEMA["classes"][str(made["class_uid"])]
        assert (made["class_name"], made["category_name"]) == (described["name"], described["category_name"])
        profiles = made["metadata"].get("profiles", [])
        assert not problems(made, described, profiles, described["name"]), made
