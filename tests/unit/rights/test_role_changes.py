"""A change compiles only the roles that it touches, and answers are as if all were compiled anew."""

import random

import pytest

from rivven.core.permission_actions import Permit
from rivven.rights import acl_index, roles
from rivven.rights.authorizer import Action, Subject
from rivven.rights.rbac import RbacAuthorizer
from rivven.rights.roles import RoleDirectory
from rivven.rights.roles_file import parse_roles
from rivven.types import Operation, Principal, ResourceType
from tests.unit.rights.role_sources import Store


def reading(topic):
    return Permit(f"topic:{topic}", ("consume",))


def decide(engine, topic):
    ann = Subject(Principal("User", "ann"), "10.0.0.1", "main", ())
    return engine.authorize(ann, [Action(Operation.READ, ResourceType.TOPIC, topic)])[0]


def file_of(topics_by_role):
    lines = ["bindings: {}", "roles:"]
    for role, topics in topics_by_role.items():
        lines += [f"  {role}:", "    permissions:"]
        lines += [f"      - {{resource: 'topic:{topic}', actions: [consume]}}" for topic in topics]
    return parse_roles("\n".join([*lines, ""]).encode(), "roles.yaml")


def test_a_change_compiles_and_indexes_only_the_role_that_changed(monkeypatch):
    store = Store()
    for number in range(20):
        store.put(f"team-{number}", reading(f"events-{number}"))
    directory = RoleDirectory(lambda: store)
    directory.replace_file(file_of({"first": ["a"], "second": ["b"]}))
    engine = RbacAuthorizer(directory)
    assert not decide(engine, "events-3").allowed
    touched, rules_of, principal_key = set(), roles.rules_of, acl_index.principal_key
    monkeypatch.setattr(roles, "rules_of", lambda role, *a, **k: touched.add(role) or rules_of(role, *a, **k))
    monkeypatch.setattr(
        acl_index, "principal_key", lambda rule: touched.add(rule.principal) or principal_key(rule)
    )

    store.bind("team-3", "User:ann")
    assert decide(engine, "events-3").allowed
    assert touched == set()

    store.put("team-3", reading("news"))
    assert decide(engine, "news").allowed and not decide(engine, "events-3").allowed
    assert touched == {"Role:team-3"}

    touched.clear()
    directory.replace_file(file_of({"first": ["a", "c"], "second": ["b"]}))
    assert not decide(engine, "c").allowed
    assert touched == {"Role:first"}


def test_explanation_names_the_current_line_of_an_unchanged_role():
    store = Store()
    store.bind("second", "User:ann")
    directory = RoleDirectory(lambda: store)
    engine = RbacAuthorizer(directory)
    directory.replace_file(file_of({"first": ["a"], "second": ["b", "c"]}))
    assert "roles.yaml:9" in decide(engine, "c").reason
    directory.replace_file(file_of({"second": ["b", "c"], "first": ["a"]}))
    assert "roles.yaml:6" in decide(engine, "c").reason


@pytest.mark.parametrize("in_namespace", [False, True])
def test_decisions_after_any_changes_are_those_of_a_new_directory(in_namespace):
    luck, own, tenant, topics = random.Random(1), Store(), Store(), "abcd"

    def new_engine():
        above = (lambda: tenant) if in_namespace else None
        return RbacAuthorizer(RoleDirectory(lambda: own, None, above, "acme/prod" if in_namespace else ""))

    engine, verdicts = new_engine(), set()
    for _ in range(150):
        store, role = luck.choice((own, tenant)), luck.choice(("x", "y", "consumer"))
        store.version += 1
        match luck.randrange(4):
            case 0:
                store.put(role, *map(reading, luck.sample(topics, 2)))
            case 1:
                store.roles.pop(role, None)
            case 2:
                store.bind(role, "User:ann")
            case 3:
                store.bound = [pair for pair in store.bound if pair[0] != role]
        fresh = new_engine()
        for topic in topics:
            assert decide(engine, topic) == decide(fresh, topic)
            verdicts.add(decide(engine, topic).allowed)
    assert verdicts == {False, True}
