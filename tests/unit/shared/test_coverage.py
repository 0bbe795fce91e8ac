"""The words for what a restriction leaves out, and which denials get them."""

import pytest

from rivven_shared.names.coverage import describe_tenants_left_out
from rivven_shared.names.principals import PRINCIPAL_TYPES
from rivven_shared.names.unknown_names import KnownNames


def test_sentence_names_the_first_tenants_and_counts_the_others():
    said = describe_tenants_left_out("mask", [f"t{number:02}" for number in range(25)])
    assert "t00, t01" in said and "t19 and 5 more" in said and "t20" not in said


@pytest.mark.parametrize(
    ("principal", "is_told"),
    [
        ("User:*", True),
        ("User:corp:eve", True),
        ("User:bob@acme", True),
        ("User:ann", False),
        ("Group:ops", False),
    ],
)
def test_denial_of_the_root_leaves_tenants_out_unless_it_names_one_of_the_roots_own(principal, is_told):
    names = {"users": ["ann", "bob@acme"], "groups": ["ops"], "tenants": ["acme"], "left_out": ["sentence"]}
    assert bool(KnownNames(**names, complete=PRINCIPAL_TYPES).left_out_by_denial(principal)) is is_told
    assert KnownNames(**names, realm="acme/default").left_out_by_denial(principal) == ["sentence"]


def test_address_of_an_external_user_is_not_taken_for_a_login():
    known = KnownNames(user_prefixes=[""], tenants=["acme"], complete=PRINCIPAL_TYPES)
    assert known.principal("User", "bob@acme.example") is None
    assert known.principal("User", "bob@other") is None
    assert "login" in known.principal("User", "bob@acme/prod").advice
    assert "login" in KnownNames().principal("User", "bob@acme/prod").advice
