"""The words of permissions: actions, resources, members, role names."""

from __future__ import annotations

import pytest

from rivven.core.permission_actions import (
    ACTIONS,
    BUILT_IN_ROLES,
    RESOURCE_TYPES,
    Grant,
    Pattern,
    Permit,
    WordError,
    check_role_name,
    grants_of,
    parse_member,
    parse_resource,
    pattern_text,
)
from rivven.rights.operations import NAMEABLE_OPERATIONS, VALID_OPERATIONS
from rivven.types import CLUSTER_NAME, Operation, PatternType, ResourceType

TOPIC, LITERAL, PREFIXED = ResourceType.TOPIC, PatternType.LITERAL, PatternType.PREFIXED


def test_every_role_action_grants_operations_that_are_checked_on_its_resource() -> None:
    for by_type in ACTIONS.values():
        for word, operations in by_type.items():
            assert set(operations) <= NAMEABLE_OPERATIONS[RESOURCE_TYPES[word]] | {Operation.ALL}


def test_every_acl_operation_can_be_granted_by_some_role_action() -> None:
    for kind, valid in VALID_OPERATIONS.items():
        word = next(name for name, item in RESOURCE_TYPES.items() if item is kind)
        named = {op for by_type in ACTIONS.values() for op in by_type.get(word, ())}
        beyond = {Operation.CLUSTER_ACTION, Operation.TWO_PHASE_COMMIT}  # for brokers and coordinators
        assert valid - named <= beyond


def test_permission_expands_to_the_grants_of_its_actions_without_duplicates() -> None:
    assert grants_of(Permit("topic:events-*", ("produce", "describe", "produce"))) == [
        Grant(Operation.WRITE, Pattern(TOPIC, "events-", PREFIXED)),
        Grant(Operation.DESCRIBE, Pattern(TOPIC, "events-", PREFIXED)),
        Grant(Operation.DESCRIBE_CONFIGS, Pattern(TOPIC, "events-", PREFIXED)),
    ]
    assert grants_of(Permit("cluster", ("create",))) == [
        Grant(Operation.CREATE, Pattern(ResourceType.CLUSTER, CLUSTER_NAME, LITERAL))
    ]


def test_action_on_all_resources_covers_every_resource_type_it_applies_to() -> None:
    assert {(g.operation, g.pattern.resource_type) for g in grants_of(Permit("*", ("consume",)))} == {
        (Operation.READ, TOPIC),
        (Operation.READ, ResourceType.GROUP),
    }
    everything = grants_of(Permit("*", ("*",)))
    assert {grant.pattern.resource_type for grant in everything} == set(RESOURCE_TYPES.values())
    assert {grant.operation for grant in everything} == {Operation.ALL, Operation.UNMASK}


@pytest.mark.parametrize(
    ("permit", "reason"),
    [
        (Permit("topic:x", ()), "names no action"),
        (Permit("topic:x", ("eat",)), "No such action"),
        (Permit("*", ("eat",)), "No such action"),
        (Permit("topic:x", ("join",)), "has no meaning"),
        (Permit("topic", ("produce",)), "TYPE:NAME"),
        (Permit("topic:a*b", ("produce",)), "end of a name"),
        (Permit("queue:x", ("produce",)), "No such resource type"),
        (Permit("cluster:mine", ("describe",)), "cluster resource takes no name"),
        (Permit("topic:" + "x" * 2000, ("produce",)), "at most"),
        (Permit("topic:x", ("produce",) * 200), "at most"),
    ],
)
def test_meaningless_permissions_are_refused(permit: Permit, reason: str) -> None:
    with pytest.raises(WordError, match=reason):
        grants_of(permit)


def test_role_member_must_be_a_user_or_group_with_a_name() -> None:
    assert parse_member("user:alice") == "User:alice"
    assert parse_member("Group:a:b") == "Group:a:b"
    for text in ("alice", "user:", "role:x", "", "user:" + "x" * 2000):
        with pytest.raises(WordError, match="A member must be written"):
            parse_member(text)


def test_invalid_role_names_are_refused() -> None:
    assert check_role_name("team-a.reader_2") == "team-a.reader_2"
    for name in ("", "a b", "ä", "a:b", "x" * 101, "a/b", "\n"):
        with pytest.raises(WordError):
            check_role_name(name)


def test_built_in_roles_pass_validation() -> None:
    assert set(BUILT_IN_ROLES) == {"admin", "producer", "consumer", "readonly"}
    for name, permits in BUILT_IN_ROLES.items():
        assert check_role_name(name) == name
        assert all(grants_of(permit) for permit in permits)


def test_resource_patterns_are_formatted_as_they_are_parsed() -> None:
    for text in ("topic:a", "topic:a-*", "topic:*", "cluster", "group:x:y", "user:bob"):
        (pattern,) = parse_resource(text)
        assert pattern_text(*pattern) == text
