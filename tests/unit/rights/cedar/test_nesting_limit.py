"""What the engine would not survive is refused, and long chains mean what they say."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from rivven.rights.authorizer import Verdict
from rivven.rights.cedar import cedarpy_wrapper
from rivven.rights.cedar.engine import CompiledPolicies
from rivven.rights.cedar.evaluation import Asker
from rivven.rights.cedar.nesting_limit import NestedTooDeep, limit_nesting, merge_conditions
from rivven.rights.cedar.statements import split_statements
from rivven.rights.cedar.validated_policies import PoliciesRefused, parse_policies
from rivven.types import Operation, ResourceType
from tests.effort import examples
from tests.unit.rights.cedar.policy_world import default_schema

POLICY = '@id("x")\npermit(principal, action, resource)\nwhen {{ {} }};'
ALICE = Asker("alice", (), (), None, {"client_id": "a"})
DEEP = {
    "brackets": lambda n: "(" * n + "true" + ")" * n,
    "not": lambda n: "!" * n + "true",
    "not in brackets": lambda n: "!(" * n + "true" + ")" * n,
    "minus": lambda n: "-" * n + "1 == 1",
    "minus in brackets": lambda n: "-(" * n + "1" + ")" * n + " == 1",
    "sets": lambda n: "[" * n + "1" + "]" * n + " == 1",
    "records": lambda n: "{a: " * n + "1" + "}" * n + " == 1",
    "if": lambda n: "if true then " * n + "true" + " else false" * n,
    "else if": lambda n: "if false then true else " * n + "true",
    "attributes": lambda n: "context" + ".a" * n + " == 1",
    "index": lambda n: "context" + '["a"]' * n + " == 1",
    "has": lambda n: "context has a" + ".a" * n,
    "calls": lambda n: "[1]" + ".contains(1)" * n,
    "sum": lambda n: "1" + " + 1" * n + " == 1",
    "not closed": lambda n: "[{(" * n,
    "brackets in a chain": lambda n: "(true || " * n + "true" + ")" * n,
}


def answer(condition: str) -> Verdict:
    rules = CompiledPolicies(
        parse_policies({"a.cedar": POLICY.format(condition)}, "policies", default_schema())
    )
    return rules.decide_named(ALICE, Operation.READ, ResourceType.TOPIC, "t").verdict


@pytest.mark.parametrize("levels", [60, 1000, 20_000])
@pytest.mark.parametrize("shape", DEEP)
def test_deeply_nested_cedar_policy_is_refused_with_its_line(shape: str, levels: int) -> None:
    with pytest.raises(PoliciesRefused) as refused:
        answer(DEEP[shape](levels))
    assert str(refused.value) == "a.cedar:3: nested deeper than 50 levels"


@pytest.mark.parametrize(
    "shape", ["brackets", "if", "else if", "not in brackets", "minus in brackets", "sum"]
)
def test_ordinary_nesting_in_a_cedar_policy_is_accepted(shape: str) -> None:
    answer(DEEP[shape](20))


def test_cedar_policy_nested_too_deep_through_operators_is_refused() -> None:
    """Every bracket holds several operators, which the text alone does not count."""
    with pytest.raises(PoliciesRefused, match="nested deeper than 50 levels"):
        answer("(true || true && 1 == 1 && " * 45 + "true" + ")" * 45)


@pytest.mark.nightly
def test_cedar_condition_with_five_thousand_alternatives_is_evaluated_correctly() -> None:
    others = " || ".join(f'context.client_id == "{number}"' for number in range(5000))
    assert answer(others) is Verdict.NO_OPINION
    assert answer(f'{others} || context.client_id == "a"') is Verdict.ALLOW


@pytest.mark.parametrize("members", [10, 500])
@pytest.mark.slow
def test_long_cedar_operator_chains_are_accepted_and_keep_their_meaning(members: int) -> None:
    other, mine = 'context.client_id == "b"', 'context.client_id == "a"'
    assert answer(" || ".join([other] * members)) is Verdict.NO_OPINION
    assert answer(" || ".join([other] * members + [mine])) is Verdict.ALLOW
    assert answer(" && ".join([mine] * members)) is Verdict.ALLOW
    assert answer(" && ".join([mine] * members + [other])) is Verdict.NO_OPINION
    assert answer(" || // why\n".join([f"({other} && {mine})"] * members + [mine])) is Verdict.ALLOW
    assert answer(" } unless { ".join([mine] + [other] * members)) is Verdict.ALLOW
    assert answer(" } unless { ".join([mine] + [other] * members + [mine])) is Verdict.NO_OPINION


@pytest.mark.medium
def test_long_list_in_a_cedar_policy_does_not_count_as_nesting() -> None:
    users = ", ".join(f'User::"{number}"' for number in range(5000))
    assert answer(f'principal in [{users}, User::"alice"]') is Verdict.ALLOW


def test_rebalancing_long_operator_chains_leaves_ordinary_cedar_policies_unchanged() -> None:
    for path in (Path(__file__).parents[4] / "config").rglob("*.cedar"):
        for statement in split_statements(path.read_text()):
            assert limit_nesting(statement.text) == statement.text


def test_cedar_policy_with_few_when_clauses_is_not_rewritten() -> None:
    policy = {"conditions": [{"kind": "when", "body": {"Value": True}}] * 3}
    assert merge_conditions(policy) is policy


TERMS = st.recursive(
    st.sampled_from(["true", "false", "1 == 2", '"||" == "&&"', "context has a.b", "x // ( ||\n == 1"]),
    lambda inner: st.one_of(
        st.tuples(st.sampled_from([" || ", "&&"]), st.lists(inner, min_size=1, max_size=6)).map(
            lambda found: found[0].join(found[1])
        ),
        inner.map(lambda term: f"({term})"),
        inner.map(lambda term: f"[1, ({term})].contains({{a: {term}, b: 2}})"),
        st.tuples(inner, inner, inner).map("if {0[0]} then {0[1]} else {0[2]}".format).map("({})".format),
    ),
    max_leaves=40,
)


def _flat(node: object) -> object:
    """Chains as lists, however they are bracketed."""
    if isinstance(node, list):
        return [_flat(item) for item in node]
    if not isinstance(node, dict) or not node:
        return node
    (name, value), *more = node.items()
    if more or name not in ("||", "&&"):
        return {key: _flat(item) for key, item in node.items()}
    members: list[object] = []
    for side in (_flat(value["left"]), _flat(value["right"])):
        members += side[name] if isinstance(side, dict) and list(side) == [name] else [side]
    return {name: members}


@settings(max_examples=examples(100))
@given(TERMS)
def test_rebalanced_cedar_operator_chain_parses_to_an_equivalent_expression(condition: str) -> None:
    policy = POLICY.format(condition.replace("x ", "1 "))
    chain = " || ".join(["true"] * 20)  # so that it is not left as it is
    policy = policy.replace("when {", f"when {{ {chain} }} when {{")
    try:
        other = limit_nesting(policy)
    except NestedTooDeep:
        return
    assert other != policy
    forms = [json.loads(cedarpy_wrapper.cedarpy().policies_to_json_str(text)) for text in (policy, other)]
    assert _flat(forms[0]) == _flat(forms[1])
