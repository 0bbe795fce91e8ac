"""Explanations: what decided, what stands in the way, and advice that is true when it is followed."""

from __future__ import annotations

from pathlib import Path

import pytest

from rivven.core.permission_actions import Permit, WordError
from rivven.rights.authorizer import Action, Decision, Subject, Verdict
from rivven.rights.authorizer_chain import SCOPE, SUPER_USERS
from rivven.rights.explain import parse_question
from rivven.rights.operations import VALID_OPERATIONS
from rivven.testing.authorizers import DenyAll
from rivven.types import (
    CLUSTER_NAME,
    Operation,
    PatternType,
    Permission,
    Principal,
    ResourceType,
)
from tests.unit.rights.world import (
    PRODUCE,
    TOPIC,
    WRITE,
    World,
    rule,
    world_of_policies,
)


def test_access_explanation_names_the_rule_that_allows() -> None:
    world = World(rule("Group:staff"))
    found = world.about("user:ann")
    assert found.explanation.decision.rule == "ALLOW WRITE on TOPIC 'orders' for Group:staff from *"
    assert [(name, verdict.verdict) for name, verdict in found.explanation.verdicts] == [
        ("acl", Verdict.ALLOW),
        ("rbac", Verdict.NO_OPINION),
    ]
    assert (found.denials, found.remedies) == ((), ())


def test_access_explanation_advises_an_acl_and_the_narrowest_role() -> None:
    world = World()
    world.store.put("orders-writer", Permit("topic:orders", ("produce",)))
    found = world.about("user:ann")
    assert {remedy.kind: remedy.command for remedy in found.remedies} == {
        "acl": "rivven acl create --principal user:ann --resource topic:orders --action produce --allow",
        "role": "rivven role grant orders-writer user:ann",
    }
    assert world.about("group:staff").remedies[1].command == "rivven role grant orders-writer group:staff"


def test_access_explanation_names_every_blocking_denial_and_advises_nothing() -> None:
    world = World(
        rule("User:ann"),
        rule("Group:staff", permission=Permission.DENY),
        rule("User:*", "ord", Operation.ALL, Permission.DENY, PatternType.PREFIXED),
        rule("User:bob", permission=Permission.DENY),
        other=DenyAll(),
    )
    found = world.about("user:ann")
    assert [denial.reason for denial in found.denials] == [
        "DENY WRITE on TOPIC 'orders' for Group:staff from *",
        "DENY ALL on TOPIC prefixed 'ord' for User:* from *",
        "DenyAll",
    ]
    assert found.remedies == ()


def test_access_explanation_shows_super_users_limited_only_by_a_scope() -> None:
    world = World(rule("User:root", permission=Permission.DENY))
    subject = world.explainer.subject("user:root")
    allowed = world.explainer.explain(subject, PRODUCE)
    assert allowed.explanation.decision.engine == SUPER_USERS
    scoped = Subject(Principal("User", "root"), "10.0.0.1", scope=("topic:invoices:produce",))
    refused = world.explainer.explain(scoped, PRODUCE)
    assert [denial.engine for denial in refused.denials] == [SCOPE]


def test_access_explanation_lists_the_users_and_groups_that_may_do_an_action() -> None:
    world = World(rule("User:eve"), rule("Group:writers"), rule("User:bob", permission=Permission.DENY))
    world.store.bind("producer", "Group:ingest", "User:bob", "User:zoe")
    may = {member: world.explainer.holds(member, PRODUCE).allowed for member in world.explainer.candidates()}
    assert may == {
        "user:*": False,
        "user:ann": False,
        "user:bob": False,
        "user:eve": True,
        "user:root": True,
        "user:zoe": True,
        "group:ingest": True,
        "group:writers": True,
    }
    world.rules.append(rule("User:*"))
    assert world.explainer.holds("user:*", PRODUCE).allowed


def test_access_explanation_lists_a_users_effective_permissions_with_their_source() -> None:
    world = World(rule("Group:staff"), rule("User:bob"), rule("Role:consumer", permission=Permission.DENY))
    shown = [
        (effect.verdict, effect.operation, effect.resource, effect.via)
        for effect in world.explainer.effects(world.explainer.subject("user:bob"))
    ]
    assert shown[:2] == [
        (Verdict.ALLOW, "WRITE", "topic:orders", "acl: ALLOW WRITE on TOPIC 'orders' for User:bob from *"),
        (Verdict.DENY, "WRITE", "topic:orders", "acl: DENY WRITE on TOPIC 'orders' for Role:consumer from *"),
    ]
    assert (Verdict.ALLOW, "READ", "topic:*", "role:consumer (built-in)") in shown
    assert [effect.via for effect in world.explainer.effects(world.explainer.subject("user:root"))] == [
        "super user"
    ]
    assert world.explainer.unlisted() == []
    assert World(policies=DenyAll()).explainer.unlisted() == ["policies"]


POLICIES = """
@id("staff-writes") permit(principal in Group::"staff", action == Action::"Write", resource is Topic)
when { resource.name like "ord*" };
@id("eve-writes") permit(principal == User::"eve", action in [Action::"Read", Action::"Write"],
resource == Topic::"orders");
@id("closed") forbid(principal, action == Action::"Write", resource is Topic) when { context.hour < 24 };
@id("broken") forbid(principal, action, resource) when { context.weekday + 9223372036854775807 < 0 };
@id("consumers") permit(principal in Role::"consumer", action, resource == Cluster::"kafka-cluster");
"""


def test_access_explanation_names_every_blocking_policy(tmp_path: Path) -> None:
    found = world_of_policies(tmp_path, POLICIES).about("user:ann")
    place = f"{tmp_path}/a.cedar"
    assert found.denials[0] == found.explanation.decision
    assert [denial.rule for denial in found.denials] == [f"broken ({place}:7)", f"closed ({place}:6)"]
    assert "failed: integer overflow" in found.denials[0].reason
    assert found.remedies == ()


def test_access_explanation_gives_one_denial_for_a_name_that_is_not_valid_unicode(tmp_path: Path) -> None:
    world = world_of_policies(tmp_path, POLICIES)
    found = world.about("user:ann", Action(WRITE, TOPIC, "\ud800"))
    assert [denial.reason for denial in found.denials] == ["the policy engine cannot process these names"]


def test_listing_who_may_do_an_action_includes_principals_named_in_cedar_policies(tmp_path: Path) -> None:
    permits = POLICIES.partition('@id("closed")')[0]
    world = world_of_policies(tmp_path, permits)
    may = {member: world.explainer.holds(member, PRODUCE).rule for member in world.explainer.candidates()}
    assert {member: rule.partition(" ")[0] for member, rule in may.items() if rule} == {
        "group:staff": "staff-writes",
        "user:ann": "staff-writes",
        "user:eve": "eve-writes",
        "user:root": "authorization.super_users",
    }


def test_access_explanation_lists_effective_permissions_from_cedar_policies(tmp_path: Path) -> None:
    explainer = world_of_policies(tmp_path, POLICIES).explainer
    place = f"{tmp_path}/a.cedar"
    closed = (Verdict.DENY, "WRITE", "topic:*", f"policy closed ({place}:6), under conditions")
    broken = (Verdict.DENY, "*", "*", f"policy broken ({place}:7), under conditions")

    def effects(member: str) -> list[tuple[Verdict, str, str, str]]:
        found = explainer.effects(explainer.subject(member))
        return [
            (item.verdict, item.operation, item.resource, item.via) for item in found if "policy" in item.via
        ]

    assert effects("user:ann") == [
        (Verdict.ALLOW, "WRITE", "topic:*", f"policy staff-writes ({place}:2), under conditions"),
        closed,
        broken,
    ]
    eve = f"policy eve-writes ({place}:4)"
    assert effects("user:eve") == [
        (Verdict.ALLOW, "READ", "topic:orders", eve),
        (Verdict.ALLOW, "WRITE", "topic:orders", eve),
        closed,
        broken,
    ]
    assert effects("user:bob")[-1] == (Verdict.ALLOW, "*", "cluster", f"policy consumers ({place}:8)")
    assert explainer.unlisted() == []


@pytest.mark.parametrize(
    ("action", "resource", "operations"),
    [
        ("produce", "topic:orders", [WRITE]),
        ("describe", "topic:orders", [Operation.DESCRIBE, Operation.DESCRIBE_CONFIGS]),
        ("write", "topic:orders", [WRITE]),
        ("alter-configs", "cluster", [Operation.ALTER_CONFIGS]),
        ("create", "cluster", [Operation.CREATE]),
        ("*", "group:g", sorted(VALID_OPERATIONS[ResourceType.GROUP])),
    ],
)
def test_authz_explain_maps_an_action_and_resource_to_kafka_operations(
    action: str, resource: str, operations: list[Operation]
) -> None:
    assert [item.operation for item in parse_question(action, resource)] == operations


@pytest.mark.parametrize(
    ("action", "resource"), [("produce", "*"), ("eat", "topic:x"), ("join", "topic:x"), ("produce", "x")]
)
def test_authz_explain_refuses_a_meaningless_action_or_resource(action: str, resource: str) -> None:
    with pytest.raises(WordError):
        parse_question(action, resource)


def test_star_in_an_access_question_is_part_of_the_name_and_no_wildcard() -> None:
    assert parse_question("produce", "topic:orders-*")[0].resource_name == "orders-*"
    assert parse_question("describe", "cluster")[0].resource_name == CLUSTER_NAME


def test_explaining_access_reports_no_decision_to_observers() -> None:
    """It is no use of a right, so the audit trail hears nothing."""
    heard: list[Decision] = []

    class Ear:
        def decided(self, subject: Subject, action: Action, decision: Decision) -> None:
            heard.append(decision)

    world = World()
    world.chain.observer = Ear()
    world.about("user:ann")
    world.explainer.holds("user:ann", PRODUCE)
    assert heard == []
