"""Parses a file of ACLs that are to be tried out without being enforced. No I/O.

The file has the format of ``rivven acl list -o json``:

    [{"principal": "User:alice", "host": "*", "resource_type": "topic", "resource": "orders-",
      "pattern": "prefixed", "operation": "read", "permission": "allow"}]

No other format is accepted, and every error gives the number of its ACL. The ACLs in force always come from
the metadata, never from a file.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from enum import IntEnum
from typing import Any

from rivven.core.permission_actions import RESOURCE_TYPES
from rivven.types import (
    KAFKA_OPERATIONS,
    AclBinding,
    Operation,
    PatternType,
    Permission,
    Principal,
    ResourceType,
)
from rivven_shared.names.principals import PRINCIPAL_TYPES

FILE_BYTES_MAX = 32 << 20
"""The ACL file's size limit: about 150,000 ACLs, which a broker parses on a thread in 0.5 s."""

RULES_MAX = 100_000
"""The most ACLs in a file of candidate rules. All of them are indexed again at every change of the file."""

_KEYS = ("principal", "host", "resource_type", "resource", "pattern", "operation", "permission")

_NAMELESS = (ResourceType.USER, ResourceType.DELEGATION_TOKEN)
"""The resource types that `rivven acl list` prints as ``unknown``: its library has no names for them."""


class AclFileProblem(ValueError):
    """An invalid ACL file. The message gives the file name and the number of the ACL."""


def parse_rules(text: bytes, name: str) -> tuple[AclBinding, ...]:
    """Parses the content of an ACL file, and returns its ACLs without duplicates. `name` is the file's name
    for messages. Raises AclFileProblem.
    """
    if len(text) > FILE_BYTES_MAX:
        raise AclFileProblem(f"{name}: the ACL file is larger than {FILE_BYTES_MAX} bytes")
    try:
        entries = json.loads(text)
    except (ValueError, RecursionError) as error:
        raise AclFileProblem(f"{name}: the ACL file is not JSON: {error}") from None
    if not isinstance(entries, list):
        raise AclFileProblem(
            f"{name}: the file must be a list of ACLs, as `rivven acl list -o json` prints them"
        )
    if len(entries) > RULES_MAX:
        raise AclFileProblem(f"{name}: the file has more than {RULES_MAX} ACLs")
    found = []
    for number, entry in enumerate(entries, 1):
        try:
            found.extend(_parse_entry(entry))
        except ValueError as error:
            raise AclFileProblem(f"{name}: ACL {number}: {error}") from None
    return tuple(dict.fromkeys(found))


def _parse_entry(entry: Any) -> list[AclBinding]:
    """Parses one entry of an ACL file. An entry of the resource type ``unknown`` gives an ACL for each type
    that it may stand for.
    """
    if not isinstance(entry, dict) or sorted(entry) != sorted(_KEYS):
        raise ValueError(f"an ACL must have the keys {', '.join(_KEYS)}")
    for key, value in entry.items():
        if not isinstance(value, str) or not value:
            raise ValueError(f"{key}: must be a non-empty string")
    return [
        AclBinding(
            kind,
            entry["resource"],
            _parse_keyword(
                entry, "pattern", {"literal": PatternType.LITERAL, "prefixed": PatternType.PREFIXED}
            ),
            _parse_principal(entry["principal"]),
            entry["host"],
            _parse_keyword(entry, "operation", _OPERATIONS),
            _parse_keyword(entry, "permission", {"allow": Permission.ALLOW, "deny": Permission.DENY}),
        )
        for kind in _parse_resource_types(entry["resource_type"].replace("_", "-"))
    ]


def _parse_resource_types(word: str) -> tuple[ResourceType, ...]:
    if word == "unknown":
        return _NAMELESS
    known = [each for each, kind in RESOURCE_TYPES.items() if kind is not ResourceType.RULE]
    if word not in known:
        raise ValueError(f"resource_type: must be one of {', '.join(known)}")
    return (RESOURCE_TYPES[word],)


_OPERATIONS = {
    operation.name.lower().replace("_", "-"): operation for operation in (Operation.ALL, *KAFKA_OPERATIONS)
}


def _parse_keyword[Word: IntEnum](entry: Mapping[str, str], key: str, words: Mapping[str, Word]) -> Word:
    found = words.get(entry[key].lower().replace("_", "-"))
    if found is None:
        raise ValueError(f"{key}: must be one of {', '.join(words)}")
    return found


def _parse_principal(text: str) -> str:
    principal = Principal.parse(text)
    if principal.kind not in PRINCIPAL_TYPES:
        raise ValueError(f"principal: must be written User:NAME, Group:NAME or Role:NAME, not {text!r}")
    return text
