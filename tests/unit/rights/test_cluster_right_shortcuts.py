"""Requests, explanations and trials agree on what a right on the cluster stands in for."""

from dataclasses import replace

import pytest

from rivven.rights import cluster_right_shortcuts
from rivven.rights.authorizer import Action, Verdict
from rivven.rights.dry_run import Candidate, Question
from rivven.rights.request_access import Access
from rivven.rights.roles import FileRoles
from rivven.types import CLUSTER_NAME, AclBinding, Operation, PatternType, Permission, Principal, ResourceType
from tests.unit.rights.world import CLUSTER, TOPIC, World, rule, world_of_policies


def acl(kind, name, permission=Permission.ALLOW, host="*"):
    return AclBinding(kind, name, PatternType.LITERAL, "User:ann", host, Operation.ALL, permission)


ON_CLUSTER = acl(CLUSTER, CLUSTER_NAME)


@pytest.mark.parametrize(
    "shortcut", [*cluster_right_shortcuts.GENERAL.values(), *cluster_right_shortcuts.PARTIAL]
)
def test_shortcut_replaces_a_missing_grant_but_no_denial(shortcut):
    world = World(ON_CLUSTER, acl(shortcut.resource_type, "closed", Permission.DENY))
    access = Access(world.explainer.subject("user:ann"), world.chain)
    assert access.allowed_with(shortcut, "open")
    assert not access.allowed_with(shortcut, "closed")
    account = world.about("user:ann", Action(shortcut.operation, shortcut.resource_type, "open"))
    decision = account.explanation.decision
    assert decision.allowed or shortcut.purpose in decision.reason


@pytest.mark.parametrize(
    ("shortcut", "name", "scope", "expected"),
    [
        (cluster_right_shortcuts.CREATE_TOPIC, "open", None, True),
        (cluster_right_shortcuts.CREATE_TOPIC, "closed", None, False),
        (cluster_right_shortcuts.CREATE_TOPIC, "open", ("cluster:create",), True),
        (cluster_right_shortcuts.CREATE_TOPIC, "open", ("topic:other:*",), False),
        (cluster_right_shortcuts.DELETE_TOPIC, "open", None, True),
        (cluster_right_shortcuts.DELETE_TOPIC, "closed", None, False),
        (cluster_right_shortcuts.DELETE_TOPIC, "open", ("cluster:*", "topic:other:*"), False),
        (cluster_right_shortcuts.DELETE_TOPIC, "open", ("cluster:*", "topic:open:delete"), True),
    ],
)
def test_request_explanation_bit_field_and_trial_agree(shortcut, name, scope, expected):
    world = World(ON_CLUSTER, acl(TOPIC, "closed", Permission.DENY))
    subject = replace(world.explainer.subject("user:ann"), scope=scope)
    access, action = Access(subject, world.chain), Action(shortcut.operation, TOPIC, name)
    candidate = Candidate(None, FileRoles(), decides_by_roles=False, acls=tuple(world.rules))
    trial = candidate.ask(Question(subject.principal, action, scope=scope), scoped=True)
    assert access.allowed_with(shortcut, name) is expected
    assert world.explainer.explain(subject, action).explanation.decision.allowed is expected
    assert bool(access.authorized_operations(TOPIC, name) & 1 << shortcut.operation) is expected
    assert trial.decision.allowed is expected


def test_trial_does_not_guess_a_right_on_the_cluster():
    acls = (acl(CLUSTER, CLUSTER_NAME, host="10.0.0.1"),)
    question = Question(Principal("User", "ann"), Action(Operation.CREATE, TOPIC, "t"))
    answer = Candidate(None, FileRoles(), decides_by_roles=False, acls=acls).ask(question)
    assert (answer.decision, answer.missing) == (None, ("context.address",))


@pytest.mark.parametrize("operation", [Operation.DELETE, Operation.RBAC_POLICY_MANAGE])
@pytest.mark.parametrize(
    ("policy", "verdict"),
    [
        ('forbid(principal == User::"ann", action, resource is Cluster)', Verdict.DENY),
        ("permit(principal, action, resource)", Verdict.NO_OPINION),
        (
            'forbid(principal, action == Action::"Delete", resource) when {resource.name == "t"}',
            Verdict.NO_OPINION,
        ),
    ],
)
def test_only_a_forbid_of_every_action_reaches_what_the_schema_lacks(tmp_path, operation, policy, verdict):
    world = world_of_policies(tmp_path, f'@id("x") {policy};')
    subject = world.explainer.subject("user:ann")
    assert world.chain.decide(subject, Action(operation, CLUSTER, CLUSTER_NAME)).verdict is verdict


def test_denial_stops_new_own_tokens_but_not_their_listing():
    world = World(acl(ResourceType.USER, "*", Permission.DENY))
    create = Action(Operation.CREATE_TOKENS, ResourceType.USER, "User:ann")
    assert World().explainer.holds("user:ann", create).allowed
    assert not world.explainer.holds("user:ann", create).allowed
    assert world.explainer.holds("user:ann", create._replace(operation=Operation.DESCRIBE_TOKENS)).allowed


def test_listed_rights_have_the_shortcuts_and_no_denial_for_a_super_user():
    explainer = World(ON_CLUSTER, rule("User:*", "t", Operation.ALL, Permission.DENY)).explainer
    assert {each.verdict for each in explainer.effects(explainer.subject("user:root"))} == {Verdict.ALLOW}
    rows = {(each.resource, each.operation) for each in explainer.effects(explainer.subject("user:ann"))}
    assert rows == {("cluster", "ALL"), ("topic:t", "ALL"), ("topic:*", "CREATE"), ("topic:*", "DELETE")}
