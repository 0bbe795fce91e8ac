"""The one judgement of rules that can never match."""

import pytest

from rivven.cluster.metadata.topic_names import name_problem
from rivven_shared.names.principals import why_principal_never_matches
from rivven_shared.names.resources import why_name_never_matches, why_resource_never_matches


@pytest.mark.parametrize(
    "name", ["a", "A.b_c-1", ".", "..", "...", "a b", "a,b", "é", "a\n", "x" * 249, "x" * 250]
)
def test_acl_topic_name_that_no_topic_can_have_is_flagged_as_never_matching(name):
    assert bool(why_name_never_matches("topic", name, False)) == bool(name_problem(name))


def test_acl_resources_with_stray_spaces_are_flagged_as_never_matching():
    for fine in (
        "*",
        "cluster",
        "topic:*",
        "topic:.*",
        "group:a b",
        "group:a,b",
        "group:team *",
        "namespace:*",
    ):
        assert not why_resource_never_matches(fine), fine
    for slip in ("Topic: a", "topic:a *", "topic: *", "group: g", "group:g ", "rule: r", "group:a\u200bb"):
        assert why_resource_never_matches(slip), slip


def test_acl_principals_with_stray_spaces_or_lists_are_flagged_as_never_matching():
    for fine in ("User:*", "User:CN=a, O=b", "Group:Domain Users", "user:zoë", "Role:r-1"):
        assert not why_principal_never_matches(fine), fine
    for slip in ("User: eve", "User:eve\t", "group:*", "Role:a,b", "User:a,User:b", "user:a; group:b"):
        assert why_principal_never_matches(slip), slip
