"""Names from outside: none may be one of ours."""

from __future__ import annotations

import pytest

from rivven.identity.external_principal_names import (
    GROUPS_MAX,
    NAME_CHARACTERS_MAX,
)
from tests.unit.identity.own_names import NAMES


@pytest.mark.parametrize(
    ("name", "reason"),
    [
        ("*", "is reserved"),
        ("ANONYMOUS", "is reserved"),
        ("", "characters long"),
        ("x" * (NAME_CHARACTERS_MAX + 1), "characters long"),
        ("bob\n", "is reserved"),
        (" bob", "is reserved"),
        ("bob\u202e", "is reserved"),
    ],
)
def test_reserved_or_invalid_external_user_and_group_names_are_refused(name: str, reason: str) -> None:
    as_user, as_group = NAMES.problem(name), NAMES.problem("bob", ("crowd", name))
    assert as_user is not None and reason in as_user and as_user.startswith("the user name")
    assert as_group is not None and reason in as_group and as_group.startswith("the group name")


def test_users_collide_only_with_users_and_groups_only_with_groups() -> None:
    assert "that of a local user" in NAMES.problem("alice")
    assert "that of a super user" in NAMES.problem("root")
    assert "that of a local group" in NAMES.problem("bob", ("staff",))
    assert NAMES.problem("staff", ("alice", "root")) is None


def test_group_with_a_local_name_is_deny_only_and_refuses_nobody() -> None:
    groups = NAMES.split_groups(["staff", "crowd"], deny_only=["abroad", "crowd"])
    assert (groups.granting, groups.deny_only) == (("crowd",), ("abroad", "staff"))
    assert groups.owner_groups == (("abroad", "crowd", "staff"),)
    assert NAMES.login_problem("bob", groups) is None
    assert NAMES.split_groups(["crowd"]).owner_groups == ()


@pytest.mark.parametrize("name", ["bob", "Alice", "kc:alice", "b\u00f6b", "CN=bob, O=Example", "a" * 255])
def test_unreserved_external_name_is_accepted(name: str) -> None:
    assert NAMES.problem(name, (name,)) is None


def test_number_of_groups_of_an_external_identity_is_bounded() -> None:
    groups = tuple(f"g{index}" for index in range(GROUPS_MAX + 1))
    assert NAMES.login_problem("bob", NAMES.split_groups(groups[1:])) is None
    for too_many in (NAMES.split_groups(groups), NAMES.split_groups(groups[1:], groups[:1])):
        assert NAMES.login_problem("bob", too_many) == f"member of more than {GROUPS_MAX} groups"
