"""The words of access rules: actions, principals and resources as Kafka's."""

from __future__ import annotations

import re
from pathlib import Path

import click
import pytest

from rivven_cli.acl_parsing import (
    ACTION_WORDS,
    RESOURCE_TYPES,
    operations_for,
    parse_principal,
    parse_resource,
    resource_types_for,
)
from rivven_cli.commands.acl import _filters, _narrow_to_action, rules_from_arguments

DOCS = Path(__file__).resolve().parents[3] / "docs" / "reference/cli.md"

# Kafka's valid operations per resource type (without "all", which is always valid).
VALID = {
    "topic": {"read", "write", "create", "describe", "delete", "alter", "describe-configs", "alter-configs"},
    "group": {"read", "describe", "delete", "describe-configs", "alter-configs"},
    "cluster": {
        "create",
        "cluster-action",
        "describe-configs",
        "alter-configs",
        "idempotent-write",
        "alter",
        "describe",
    },
    "transactional-id": {"describe", "write"},
}


def test_every_acl_action_maps_to_operations_that_kafka_has_for_the_resource() -> None:
    for action in (*ACTION_WORDS, "READ", "alter-configs"):
        assert resource_types_for(action)
        for kind in resource_types_for(action):
            assert set(operations_for(action, kind)) <= VALID[kind] | {"all"}


@pytest.mark.parametrize(
    ("action", "kind", "operations"),
    [
        ("produce", "topic", ("write",)),
        ("consume", "topic", ("read",)),
        ("join", "group", ("read",)),
        ("*", "cluster", ("all",)),
        ("describe", "topic", ("describe", "describe-configs")),
        ("Describe", "topic", ("describe", "describe-configs")),
        ("DESCRIBE", "topic", ("describe",)),
        ("read", "topic", ("read",)),
        ("Read", "group", ("read",)),
        ("DescribeConfigs", "topic", ("describe-configs",)),
        ("alter-configs", "topic", ("alter-configs",)),
        ("All", "topic", ("all",)),
    ],
)
def test_acl_action_names_map_to_the_expected_kafka_operations(
    action: str, kind: str, operations: tuple[str, ...]
) -> None:
    assert operations_for(action, kind) == operations


@pytest.mark.parametrize(
    ("action", "kind", "reason"), [("eat", "topic", "No such action"), ("join", "topic", "has no meaning")]
)
def test_acl_actions_that_do_not_fit_the_resource_are_refused(action: str, kind: str, reason: str) -> None:
    with pytest.raises(click.UsageError, match=reason):
        operations_for(action, kind)


def test_acl_principals_are_normalized_and_invalid_ones_refused() -> None:
    assert parse_principal("user:alice") == "User:alice"
    assert parse_principal("User:CN=a:b") == "User:CN=a:b"
    assert parse_principal("user:*") == "User:*"
    assert parse_principal("group:analytics") == "Group:analytics"
    assert parse_principal("Role:producer") == "Role:producer"
    for text in ("alice", "user:", "host:x", "group:*", "role:*", "role:"):
        with pytest.raises(click.UsageError):
            parse_principal(text)


@pytest.mark.parametrize(
    ("text", "pattern", "expected"),
    [
        ("topic:orders", None, [("topic", "orders", "literal")]),
        ("topic:orders-*", None, [("topic", "orders-", "prefixed")]),
        ("topic:*", None, [("topic", "*", "literal")]),
        ("topic:*", "literal", [("topic", "*", "literal")]),
        ("topic:orders", "prefixed", [("topic", "orders", "prefixed")]),
        ("group:a*", "literal", [("group", "a*", "literal")]),
        ("transactional-id:t:1", None, [("transactional-id", "t:1", "literal")]),
        ("cluster", None, [("cluster", "kafka-cluster", "literal")]),
        ("cluster:*", None, [("cluster", "kafka-cluster", "literal")]),
    ],
)
def test_acl_resource_arguments_parse_to_type_name_and_pattern(
    text: str, pattern: str | None, expected: list[tuple[str, str, str]]
) -> None:
    assert parse_resource(text, pattern) == expected


def test_acl_resource_star_means_every_kind_of_resource() -> None:
    assert [kind for kind, _, _ in parse_resource("*")] == list(RESOURCE_TYPES)


@pytest.mark.parametrize("text", ["orders", "topic:", "topic:a*b", "tpic:x", "cluster:other", "", "user:x"])
def test_invalid_acl_resources_are_refused(text: str) -> None:
    with pytest.raises(click.UsageError):
        parse_resource(text)


def test_acl_prefix_that_matches_nothing_is_refused() -> None:
    with pytest.raises(click.UsageError, match="matches nothing"):
        parse_resource("topic:*", "prefixed")


def test_acl_with_several_actions_or_all_resources_expands_to_single_rules() -> None:
    rules = rules_from_arguments("User:a", "topic:t", ("produce", "describe", "produce"), True, None, "*")
    assert [rule.operation for rule in rules] == ["write", "describe", "describe-configs"]
    everything = rules_from_arguments("User:a", "*", ("consume",), False, None, "10.0.0.1")
    assert [(rule.resource_type, rule.operation, rule.permission) for rule in everything] == [
        ("topic", "read", "deny"),
        ("group", "read", "deny"),
    ]
    with pytest.raises(click.UsageError, match="No such action"):
        rules_from_arguments("User:a", "*", ("eat",), True, None, "*")


def test_acl_filter_options_translate_to_kafka_filters() -> None:
    assert _filters(None, None, None) == [{"pattern": "any"}]
    assert _filters("user:a", "topic:x-*", None) == [
        {"principal": "User:a", "resource_type": "topic", "resource": "x-", "pattern": "prefixed"}
    ]
    assert _narrow_to_action([{}], "join") == [{"resource_type": "group", "operation": "read"}]
    of_groups = _narrow_to_action([{"resource_type": "group"}], "describe")
    assert [each["operation"] for each in of_groups] == ["describe", "describe-configs"]
    with pytest.raises(click.UsageError, match="No such action"):
        _narrow_to_action([{}], "eat")


def test_manual_shows_the_table_of_acl_actions() -> None:
    shown = {}
    for line in DOCS.read_text(encoding="utf-8").splitlines():
        cells = [cell.strip() for cell in line.strip("|").split("|")]
        if len(cells) == 1 + len(RESOURCE_TYPES) and cells[0].strip("`") in ACTION_WORDS:
            shown[cells[0].strip("`")] = cells[1:]
    expected = {
        action: [
            ", ".join(operations_for(action, kind)) if kind in resource_types_for(action) else ""
            for kind in RESOURCE_TYPES
        ]
        for action in ACTION_WORDS
    }
    assert {action: [re.sub("`", "", cell) for cell in cells] for action, cells in shown.items()} == expected
