"""A file of access rules holds what `rivven acl list -o json` prints, and nothing else is accepted."""

from __future__ import annotations

import json
from dataclasses import asdict
from typing import Any

import pytest

from rivven.rights import acl_file
from rivven.rights.acl_file import AclFileProblem, parse_rules
from rivven.types import AclBinding, Operation, PatternType, Permission, ResourceType
from rivven_client.admin.security import Rule

RULE = {
    "principal": "User:alice",
    "host": "*",
    "resource_type": "topic",
    "resource": "orders-",
    "pattern": "prefixed",
    "operation": "describe-configs",
    "permission": "allow",
}


def parsed(*rules: Any) -> tuple[AclBinding, ...]:
    return parse_rules(json.dumps(rules).encode(), "acl.json")


def test_acl_file_accepts_the_json_that_acl_list_prints() -> None:
    printed = asdict(Rule("Group:staff", "10.0.0.1", "transactional-id", "*", "literal", "all", "deny"))
    assert parsed(RULE, printed, RULE) == (
        AclBinding(
            ResourceType.TOPIC,
            "orders-",
            PatternType.PREFIXED,
            "User:alice",
            "*",
            Operation.DESCRIBE_CONFIGS,
            Permission.ALLOW,
        ),
        AclBinding(
            ResourceType.TRANSACTIONAL_ID,
            "*",
            PatternType.LITERAL,
            "Group:staff",
            "10.0.0.1",
            Operation.ALL,
            Permission.DENY,
        ),
    )
    assert parsed() == ()


def test_unknown_resource_type_in_an_acl_file_means_user_and_delegation_token() -> None:
    kinds = [rule.resource_type for rule in parsed({**RULE, "resource_type": "unknown"})]
    assert kinds == [ResourceType.USER, ResourceType.DELEGATION_TOKEN]
    assert parsed({**RULE, "resource_type": "delegation-token"})[0].resource_type is kinds[1]


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        ({"extra": "x"}, "ACL 2: an ACL must have the keys principal, host"),
        ({"host": 7}, "ACL 2: host: must be a non-empty string"),
        ({"resource": ""}, "ACL 2: resource: must be a non-empty string"),
        ({"resource_type": "table"}, "resource_type: must be one of topic"),
        ({"pattern": "match"}, "pattern: must be one of literal, prefixed"),
        ({"operation": "any"}, "operation: must be one of all, read"),
        ({"permission": "maybe"}, "permission: must be one of allow, deny"),
        ({"principal": "alice"}, "'alice' is not of the form Type:name"),
        ({"principal": "user:alice"}, "principal: must be written User:NAME"),
    ],
)
def test_acl_file_errors_name_the_faulty_rule(change: dict[str, Any], reason: str) -> None:
    with pytest.raises(AclFileProblem, match=r"acl\.json") as refused:
        parsed(RULE, {**RULE, **change})
    assert reason in str(refused.value)


@pytest.mark.parametrize("text", [b"", b"{}", b"[" * 100_000, b"\xff", b'"x"', b"[1]"])
def test_acl_file_that_is_no_list_of_rules_is_refused(text: bytes) -> None:
    with pytest.raises(AclFileProblem):
        parse_rules(text, "acl.json")


def test_acl_file_is_limited_in_size_and_number_of_rules(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(acl_file, "RULES_MAX", 1)
    with pytest.raises(AclFileProblem, match="more than 1 ACLs"):
        parsed(RULE, RULE)
    monkeypatch.setattr(acl_file, "FILE_BYTES_MAX", 10)
    with pytest.raises(AclFileProblem, match="larger than 10 bytes"):
        parsed(RULE)
