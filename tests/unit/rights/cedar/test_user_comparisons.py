"""A policy's conditions know a user resource by its plain name and by its principal."""

from pathlib import Path

import pytest

from rivven.rights.cedar.evaluation import Asker, Evaluator
from rivven.types import Operation, ResourceType
from tests.unit.rights.cedar.policy_world import book

OWNERS = {"ann", "bob", "User:ann"}


@pytest.mark.parametrize(
    ("condition", "expected"),
    [
        ('when { resource == User::"ann" }', {"ann"}),
        ('when { resource != User::"ann" }', OWNERS - {"ann"}),
        ('when { resource != User::"User:ann" }', OWNERS - {"ann"}),
        ('unless { resource.name == "ann" }', OWNERS - {"ann"}),
        ('unless { resource.name like "User:a*" }', OWNERS - {"ann"}),
        ('when { resource.name like "b*" }', {"bob"}),
        ('when { resource in [User::"ann", User::"User:bob"] }', {"ann", "bob"}),
        ('unless { ["ann", "User:bob"].contains(resource.name) }', {"User:ann"}),
        ('when { (resource == User::"User:ann") == false }', OWNERS - {"ann"}),
        ('when { {"in": resource.name}["in"] == "ann" }', {"ann"}),
        ("when { resource == principal }", {"User:ann"}),
        ("when { resource.name == principal.name }", {"User:ann"}),
    ],
)
def test_condition_selects_the_same_owner_in_either_spelling(
    tmp_path: Path, condition: str, expected: set[str]
) -> None:
    text = f'@id("x") permit(principal, action == Action::"CreateTokens", resource) {condition};'
    evaluator = Evaluator({name: policy.json for name, policy in book(tmp_path, text).policies.items()})
    asker = Asker("User:ann", (), (), None, {})
    outcomes = {
        owner: evaluator.evaluate(asker, Operation.CREATE_TOKENS, ResourceType.USER, f"User:{owner}")
        for owner in OWNERS
    }
    assert not any(outcome.errors for outcome in outcomes.values())
    assert {owner for owner, outcome in outcomes.items() if outcome.permitted} == expected
