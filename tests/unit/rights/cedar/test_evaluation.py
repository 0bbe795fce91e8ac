"""Asking only the policies that can matter answers as asking all of them."""

from __future__ import annotations

from pathlib import Path

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from rivven.rights.cedar import cedarpy_wrapper
from rivven.rights.cedar.evaluation import Asker, Evaluator, PolicyOutcome
from rivven.types import CLUSTER_NAME, Operation, ResourceType
from tests.effort import examples
from tests.unit.rights.cedar.policy_world import book

NOBODY = Asker("u", (), (), None, {})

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


def evaluator_of(actions=(), **policies: str) -> Evaluator:
    return Evaluator({name: cedarpy_wrapper.parse_policy(text) for name, text in policies.items()}, actions)


def reading(evaluator: Evaluator, asker: Asker = NOBODY) -> PolicyOutcome:
    return evaluator.evaluate(asker, Operation.READ, ResourceType.TOPIC, "t")


@pytest.mark.parametrize(("effect", "field"), [("permit", "permits"), ("forbid", "forbids")])
def test_cedar_knows_each_group_role_and_scope_entry_and_the_tenant_of_a_user(
    effect: str, field: str
) -> None:
    parents = ('Group::"g"', 'Group::"h"', 'Role::"r"', 'Role::"s"', 'Tenant::"acme"')
    tails = [
        *(f"(principal in {parent}, action, resource)" for parent in parents),
        *(f"(principal, action, resource) when {{ principal in {parent} }}" for parent in parents),
        '(principal, action, resource in Tenant::"acme")',
        '(principal, action, resource) when { resource in Tenant::"acme" }',
        '(principal, action, resource) when { principal has scope && principal.scope == ["a", "b"] }',
    ]
    evaluator = evaluator_of(**{tail: f"{effect}{tail};" for tail in tails})
    member = Asker("u", ("g", "h"), ("r", "s"), ("a", "b"), {}, "acme")
    assert sorted(getattr(reading(evaluator, member), field)) == sorted(tails)
    for stranger in Asker("u", ("r",), ("g",), ("a",), {}, "other"), Asker("acme", (), (), None, {}):
        assert reading(evaluator, stranger) == PolicyOutcome()
    assert NOBODY.tenants == ()


def test_cedar_tells_a_token_with_an_empty_scope_from_a_login_without_one() -> None:
    evaluator = evaluator_of(x="permit(principal, action, resource) unless { principal has scope };")
    assert reading(evaluator, NOBODY).permitted
    assert not reading(evaluator, Asker("u", (), (), (), {})).permitted


def test_cedar_cluster_is_in_no_tenant_but_a_data_rule_is() -> None:
    evaluator = evaluator_of(x='permit(principal, action, resource) when { resource in Tenant::"acme" };')
    asker = Asker("u", (), (), None, {}, "acme")
    assert not evaluator.evaluate(asker, Operation.ALTER, ResourceType.CLUSTER, CLUSTER_NAME).permitted
    assert evaluator.evaluate(asker, Operation.UNMASK, ResourceType.RULE, "cards").permitted


def test_cedar_forbid_holds_for_a_certificates_subject_in_any_spelling_but_a_permit_only_as_written() -> None:
    written, other = "CN=shop,O=Acme", "O = Acme, CN = shop"
    evaluator = evaluator_of(
        permit=f'permit(principal == User::"{written}", action, resource);',
        forbid=f'forbid(principal == User::"{written}", action, resource);',
        unmet=f'forbid(principal == User::"{written}", action, resource) when {{ false }};',
        group=f'forbid(principal in Group::"{written}", action, resource);',
    )
    for user, groups, expected in (
        (written, (), PolicyOutcome(["forbid"], ["permit"])),
        (other, (), PolicyOutcome(["forbid"])),
        ("CN=other,O=Acme", (), PolicyOutcome()),
        ("u", (written,), PolicyOutcome(["group"])),
    ):
        assert reading(evaluator, Asker(user, groups, (), None, {})) == expected


def test_cedar_scope_with_equality_to_a_group_does_not_hold_for_its_members() -> None:
    evaluator = evaluator_of(x='permit(principal == Group::"g", action, resource);')
    assert not reading(evaluator, Asker("u", ("g",), (), None, {})).permitted


def test_each_cedar_policy_that_fails_is_named_and_outweighs_a_permit() -> None:
    failing = "forbid(principal, action, resource) when { context.tls };"
    outcome = reading(evaluator_of(a=failing, b=failing, c="permit(principal, action, resource);"))
    assert (outcome.permits, sorted(name for name, _ in outcome.errors)) == (["c"], ["a", "b"])
    assert not outcome.permitted


def test_cedar_error_in_other_words_still_refuses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cedarpy_wrapper, "evaluate_request", lambda *_: (True, ["x"], ["new words"]))
    outcome = reading(evaluator_of(x="permit(principal, action, resource);"))
    assert (outcome.errors, outcome.permitted) == ([("", "new words")], False)


def test_cedar_scope_names_a_user_as_resource_in_either_spelling_and_sees_the_context() -> None:
    evaluator = evaluator_of(
        plain='forbid(principal, action, resource == User::"svc") when { context.tls };',
        full='forbid(principal, action, resource == User::"User:svc");',
        by_name='forbid(principal, action, resource) when { resource.name == "svc" };',
        always="forbid(principal, action, resource);",
    )
    asker = Asker("u", (), (), None, {"tls": True})
    for owner, forbids in ("svc", ["always", "by_name", "full", "plain"]), ("other", ["always"]):
        outcome = evaluator.evaluate(asker, Operation.CREATE_TOKENS, ResourceType.USER, f"User:{owner}")
        assert (sorted(outcome.forbids), outcome.errors) == (forbids, [])


@pytest.mark.parametrize("names", ["f", "fp", "pf"])
def test_cedar_policy_about_any_resource_knows_only_a_user_by_two_names(names: str) -> None:
    texts = {
        "f": 'forbid(principal, action, resource) when { resource.name == "svc" };',
        "p": "permit(principal, action, resource);",
    }
    evaluator = evaluator_of(**{name: texts[name] for name in names})
    for operation, kind, forbids in (
        (Operation.CREATE_TOKENS, ResourceType.USER, ["f"]),
        (Operation.READ, ResourceType.GROUP, []),
        (Operation.UNMASK, ResourceType.RULE, []),
    ):
        outcome = evaluator.evaluate(NOBODY, operation, kind, "User:svc")
        assert (outcome.forbids, outcome.errors) == (forbids, [])


def test_cedar_action_groups_hold_for_each_of_their_actions_but_never_permit_erase() -> None:
    parents = [{"type": "Action", "id": "Changes"}]
    actions = [
        {"uid": {"type": "Action", "id": name}, "attrs": {}, "parents": parents}
        for name in ("Write", "Delete", "Erase")
    ]
    evaluator = evaluator_of(
        actions, x='permit(principal, action in [Action::"Changes", Action::"Read"], resource);'
    )
    permitted = {
        each for each in Operation if evaluator.evaluate(NOBODY, each, ResourceType.TOPIC, "t").permitted
    }
    assert permitted == {Operation.READ, Operation.WRITE, Operation.DELETE}


@pytest.mark.parametrize(
    ("tail", "reads_action"),
    [
        ('action in [Action::"Read", Action::"Write"], resource)', False),
        ('action in [Action::"Read", Action::"Changes", Action::"Write"], resource)', True),
        ('action, resource) when { action == Action::"Read" }', True),
    ],
)
def test_cedar_answer_is_shared_between_actions_only_if_no_policy_can_tell_them_apart(
    tail: str, reads_action: bool
) -> None:
    plain = "permit(principal, action, resource);"
    assert evaluator_of(a=plain, b=f"forbid(principal, {tail};", c=plain).reads_action is reads_action
