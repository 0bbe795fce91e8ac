"""A policy that tests what no request has is refused, with what to write instead."""

import re
from pathlib import Path

import pytest

from rivven.rights.cedar import cedarpy_wrapper
from rivven.rights.cedar.store import read_rules
from rivven.rights.cedar.validated_policies import PoliciesRefused
from rivven.rights.cedar.vocabulary import schema_text
from tests.unit.rights.cedar.policy_world import write

DOCS = Path(__file__).resolve().parents[4] / "docs"

OWN_SCHEMA = (
    schema_text()
    .replace("entity Role;", 'entity Role enum ["admin"];\nentity Team;')
    .replace("[Group, Role, Tenant] {", "[Group, Role, Tenant, Team] {\n  level: Long,")
    .replace(
        "entity Topic in [Tenant] { name: String }", "entity Topic in [Tenant] { name: String } tags String"
    )
    .replace(
        'action "Write"', 'action "Any", "Empty";\naction "Change" in ["Any"];\naction "Write" in ["Change"]'
    )
    + """
    action "Publish" appliesTo { principal: User, resource: Topic, context: Request };
    namespace Kafka {
      entity Stream;
      action "Consume" appliesTo { principal: User, resource: Stream, context: Request };
    }"""
)

ANY = "principal, action, resource"
READ = 'principal, action == Action::"Read", resource'


def refusals(tmp_path: Path, scope: str, condition: str) -> list[str]:
    """Why a forbid is refused, under a schema that declares more than requests have."""
    clause = condition and f"when {{ {condition} }}"
    write(tmp_path, f'@id("x") forbid({scope}) {clause};')
    try:
        read_rules(tmp_path, write(tmp_path, OWN_SCHEMA, "own.cedarschema"))
    except PoliciesRefused as refused:
        return [problem.reason for problem in refused.problems]
    return []


@pytest.mark.parametrize(
    ("scope", "condition", "instead"),
    [
        ('principal, action == Action::"CreateTokens", resource in Role::"admin"', "", "resource == User::"),
        ('principal, action, resource is User in Group::"ops"', "", "resource == User::"),
        (ANY, '!(resource in [Role::"admin"])', "resource == User::"),
        (ANY, 'context.tls || resource is User in Group::"ops"', "resource == User::"),
        (ANY, '{a: resource}.a in (if context.tls then Group::"a" else Group::"b")', "resource == User::"),
        (ANY, 'resource == Group::"ops"', "ConsumerGroup::"),
        (ANY, 'User::"ops" in Role::"admin"', "principal in"),
        (ANY, 'principal != Group::"ops"', 'principal in Group::"ops"'),
        (ANY, 'Role::"admin" == principal', 'principal in Role::"admin"'),
        (ANY, "principal is Role", "principal in"),
        (ANY, 'principal in Topic::"t"', "principal in Group"),
        (ANY, "resource is Tenant", "resource in Tenant"),
        (ANY, "principal has team", "principal.name"),
        (ANY, "principal.level < 3", "principal.name"),
        (ANY, "resource has scope", "principal.scope"),
        (ANY, 'Topic::"t" has name', "resource.name"),
        (ANY, "context has region", "listener"),
        (ANY, 'resource is Topic && resource.hasTag("pii")', "name"),
        (ANY, "[6, 0].contains(context.weekday)", "7 (Sunday)"),
        (ANY, "context.hour == 24", "0 to 23"),
        (ANY, "context.hour >= 22 && context.hour < 6", ">= 22 || context.hour < 6"),
        (ANY, "context.weekday > 5 || (18 <= context.hour && context.tls && context.hour < 8)", "||"),
        (ANY, "!(context.hour >= 22 && context.hour < 6)", "||"),
        (ANY, "context.hour >= 22 } unless { context.hour >= 6", "||"),
        (ANY, "context.weekday == 6 && context.weekday == 7", "||"),
        (ANY, "context.tls || context.weekday < 1", "1 (Monday)"),
        ('principal in Team::"a", action, resource', "", "Group"),
        ("principal, action, resource is Kafka::Stream", "context.tls", "Topic"),
        ('principal, action == Kafka::Action::"Consume", resource', "", 'Action::"Read"'),
        ('principal, action in [Action::"Read", Action::"Publish"], resource', "", 'Action::"Read"'),
        (ANY, 'action in Action::"Empty"', 'Action::"Read"'),
        (ANY, 'action == Action::"Change"', "action in"),
        (READ, "resource is Cluster || resource is User", "policy schema"),
        (READ, 'action != Action::"Read"', "policy schema"),
        (READ, "!(resource is Topic || resource is ConsumerGroup)", "policy schema"),
        (ANY, 'action in Action::"Any" && resource is Rule', "policy schema"),
        (ANY, "resource is Cluster && resource has name", "policy schema"),
    ],
)
def test_policy_that_tests_what_no_request_has_is_refused(tmp_path, scope, condition, instead) -> None:
    [reason] = refusals(tmp_path, scope, condition)
    assert instead in reason


@pytest.mark.parametrize(
    ("scope", "condition"),
    [
        (ANY, 'principal has scope && principal.scope.contains("role:a")'),
        (ANY, 'resource has name && resource.name like "a*"'),
        (ANY, "!(resource has name)"),
        ('principal in Tenant::"a", action, resource in Tenant::"a"', ""),
        (ANY, 'resource is Topic in Tenant::"a" && principal is User in Role::"admin"'),
        ('principal, action in Action::"Any", resource is Topic', ""),
        (ANY, 'action in [Action::"Change", Action::"Read"]'),
        ('principal, action in [Action::"Read", Action::"Alter"], resource is ConsumerGroup', ""),
        (READ, "resource is Topic || resource is Cluster"),
        (READ, '!(action == (if context.tls then Action::"Read" else Action::"Write"))'),
        (ANY, 'resource is User && resource != principal && [User::"ops"].contains(resource)'),
        (ANY, "context.weekday == 7 && context.hour != 0 && context.hour < 24"),
        (ANY, "context.hour >= 22 || context.hour < 6"),
        (ANY, "context.hour > 22 && context.weekday > 6 && context.hour - 20 < 6 && 1 > 2"),
        (ANY, '{"<": context.hour, "&&": 1}["<"] == 3'),
        (ANY, '{hasTag: true, "in": 1}.hasTag'),
        (ANY, "false"),
    ],
)
def test_policy_that_some_request_passes_is_accepted(tmp_path, scope, condition) -> None:
    assert refusals(tmp_path, scope, condition) == []


@pytest.mark.parametrize(
    "scope",
    [
        'principal, action == Action::"Read", resource is Cluster',
        'principal, action in [Action::"Write", Action::"Alter"], resource == ConsumerGroup::"g"',
        'principal, action == Action::"ClusterAction", resource in Tenant::"a"',
        'principal, action in Action::"Change", resource is Rule',
        'principal == Group::"ops", action, resource',
    ],
)
def test_scope_that_fits_no_request_is_refused_although_cedar_only_warns(
    tmp_path, monkeypatch, scope
) -> None:
    monkeypatch.setattr(cedarpy_wrapper, "validate", lambda _statements, _schema: [])
    assert len(refusals(tmp_path, scope, "")) == 1


def test_every_policy_in_the_manual_is_accepted(tmp_path: Path) -> None:
    shown = re.compile(r'^ *@id\("[^;]*;', re.MULTILINE)
    policies = [text for page in DOCS.rglob("*.md") for text in shown.findall(page.read_text())]
    assert len(policies) >= 3
    for text in policies:
        write(tmp_path, text)
        assert len(read_rules(tmp_path).book.policies) == 1
