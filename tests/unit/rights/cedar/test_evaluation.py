"""Asking only the policies that can matter answers as asking all of them."""

from __future__ import annotations

from pathlib import Path

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from rivven.rights.cedar import cedarpy_wrapper
from rivven.rights.cedar.evaluation import Asker, Evaluator
from rivven.types import Operation, ResourceType
from tests.effort import examples
from tests.unit.rights.cedar.policy_world import book

PRINCIPALS = (
    "principal",
    'principal == User::"u"',
    'principal in Group::"g"',
    'principal in Role::"r"',
    "principal is User",
)
ACTIONS = (
    "action",
    'action == Action::"Read"',
    'action in [Action::"Read", Action::"Write"]',
    'action in [Action::"Read", Action::"Describe"]',
)
RESOURCES = (
    "resource",
    'resource == Topic::"t"',
    "resource is Topic",
    'resource in Topic::"s"',
    "resource is ConsumerGroup",
)
CONDITIONS = (
    "",
    "when { context.tls }",
    'unless { resource == Topic::"t" }',
    'when { action == Action::"Read" }',
    "when { context.hour + 9223372036854775807 > 0 }",
)

policies = st.tuples(
    st.sampled_from(["permit", "forbid"]),
    st.sampled_from(PRINCIPALS),
    st.sampled_from(ACTIONS),
    st.sampled_from(RESOURCES),
    st.sampled_from(CONDITIONS),
)
askers = st.builds(
    Asker,
    st.sampled_from(["u", "v"]),
    st.sampled_from([(), ("g",)]),
    st.sampled_from([(), ("r",)]),
    st.just(None),
    st.builds(lambda tls, hour: {"tls": tls, "hour": hour}, st.booleans(), st.sampled_from([0, 3])),
)


@pytest.mark.medium
@settings(suppress_health_check=[HealthCheck.function_scoped_fixture], max_examples=examples(60))
@given(
    chosen=st.lists(policies, max_size=6),
    asker=askers,
    name=st.sampled_from(["t", "s", "other"]),
    operation=st.sampled_from([Operation.READ, Operation.WRITE]),
)
def test_skipping_irrelevant_cedar_policies_gives_the_same_decision_as_evaluating_all(
    tmp_path: Path, chosen: list[tuple[str, ...]], asker: Asker, name: str, operation: Operation
) -> None:
    text = "\n".join(
        f'@id("p{i}") {effect}({principal}, {action}, {resource}) {condition};'
        for i, (effect, principal, action, resource, condition) in enumerate(chosen)
    )
    found = book(tmp_path, text or "// none").policies
    outcome = Evaluator({key: item.json for key, item in found.items()}).evaluate(
        asker, operation, ResourceType.TOPIC, name
    )
    allowed, reasons, errors = everything_at_once(text, asker, operation.name.capitalize(), name)
    assert len(outcome.errors) == len(errors)
    if outcome.forbids:
        assert not allowed
        assert {f"p{reason.removeprefix('policy')}" for reason in reasons} == set(outcome.forbids)
    else:
        assert allowed is bool(outcome.permits)
        assert {f"p{reason.removeprefix('policy')}" for reason in reasons} == set(outcome.permits)


def everything_at_once(text: str, asker: Asker, action: str, topic: str) -> tuple[bool, list[str], list[str]]:
    uid = {"type": "User", "id": asker.user}
    parents = [{"type": "Group", "id": group} for group in asker.groups]
    parents += [{"type": "Role", "id": role} for role in asker.roles]
    entities = [
        {"uid": uid, "attrs": {"name": asker.user}, "parents": parents},
        {"uid": {"type": "Topic", "id": topic}, "attrs": {"name": topic}, "parents": []},
    ]
    request = {
        "principal": uid,
        "action": {"type": "Action", "id": action},
        "resource": {"type": "Topic", "id": topic},
        "context": asker.context,
    }
    return cedarpy_wrapper.evaluate_request(text, request, entities)


@pytest.mark.parametrize(
    ("scope", "permitted"),
    [
        ('action in [Action::"Read", Action::"Delete"]', {"READ", "DELETE"}),
        ('action in Action::"Changes"', {"WRITE"}),
        ('action in [Action::"Read", Action::"Changes"]', {"READ", "WRITE"}),
        ('action == Other::Action::"Read"', set()),
        ("action in []", set()),
    ],
)
def test_cedar_policy_holds_only_for_its_actions_also_with_groups_and_other_types(
    scope: str, permitted: set[str]
) -> None:
    group = {"type": "Action", "id": "Changes"}
    write = {"uid": {"type": "Action", "id": "Write"}, "attrs": {}, "parents": [group]}
    evaluator = Evaluator(
        {"x": cedarpy_wrapper.parse_policy(f"permit(principal, {scope}, resource);")}, [write]
    )
    asker = Asker("u", (), (), None, {})
    found = {
        each.name for each in Operation if evaluator.evaluate(asker, each, ResourceType.TOPIC, "t").permits
    }
    assert found == permitted


def test_cedar_is_not_called_when_no_policy_can_apply(tmp_path: Path) -> None:
    found = book(
        tmp_path, '@id("x") permit(principal == User::"u", action == Action::"Read", resource);'
    ).policies
    evaluator = Evaluator({key: item.json for key, item in found.items()})
    asker = Asker("\ud800", (), (), None, {})  # Cedar cannot even take the name
    assert not evaluator.evaluate(asker, Operation.READ, ResourceType.TOPIC, "t").permits


def test_cedar_evaluation_errors_name_the_policy(tmp_path: Path) -> None:
    found = book(tmp_path, '@id("x") permit(principal, action, resource) when { context.tls };').policies
    outcome = Evaluator({key: item.json for key, item in found.items()}).evaluate(
        Asker("u", (), (), None, {}), Operation.READ, ResourceType.TOPIC, "t"
    )
    assert outcome.errors == [("x", "record does not have the attribute `tls`")]
    assert not outcome.permitted


def test_cedar_request_may_have_the_same_user_as_principal_and_resource(tmp_path: Path) -> None:
    found = book(
        tmp_path, '@id("x") permit(principal, action, resource) when { resource == principal };'
    ).policies
    evaluator = Evaluator({key: item.json for key, item in found.items()})
    for name, expected in (("u", ["x"]), ("v", [])):
        asker = Asker("u", ("g",), (), ("topic:a:produce",), {})
        assert (
            evaluator.evaluate(asker, Operation.DESCRIBE_TOKENS, ResourceType.USER, name).permits == expected
        )
