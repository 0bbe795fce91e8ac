"""Each piece of advice is followed. It allows what was tried, and nothing else."""

import shlex
from itertools import product

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from rivven.core.permission_actions import RESOURCE_TYPES, TYPE_WORDS, Permit, parse_member
from rivven.rights.authorizer import Action
from rivven.rights.authorizer_chain import wildcard_action
from rivven.rights.explain import Explainer
from rivven.rights.operations import VALID_OPERATIONS
from rivven.rights.roles import RoleDirectory
from rivven.types import CLUSTER_NAME, AclBinding, Operation, PatternType, Permission
from rivven_cli.commands import acl, role
from tests.effort import examples
from tests.unit.rights.chains import new_chain
from tests.unit.rights.world import CLUSTER, PRODUCE, TOPIC, WRITE, World, rule, world_of_policies

HERE, ELSEWHERE = "10.0.0.7", "10.0.0.8"
IMPLIED = dict.fromkeys(("READ", "WRITE", "DELETE", "ALTER"), "DESCRIBE") | {
    "ALTER_CONFIGS": "DESCRIBE_CONFIGS"
}
ASKED = [(operation, kind) for kind, valid in VALID_OPERATIONS.items() for operation in sorted(valid)]

names = st.sampled_from(["n", "*", "n*", "*n"]) | st.text("n*'\"\\$ :,-é\n\u202e", min_size=1, max_size=4)


def follow(world, command):
    """The words are read by the command's own options, and mean what it makes of them."""
    _, group, verb, *words = shlex.split(command)
    given = {"acl": acl.acl, "role": role.role}[group].commands[verb].make_context(verb, words).params
    if group == "acl":
        fields = (given[name] for name in ("resource", "actions", "allow", "pattern", "host"))
        for each in acl.rules_from_arguments(acl.parse_principal(given["principal"]), *fields):
            where = RESOURCE_TYPES[each.resource_type], each.resource, PatternType[each.pattern.upper()]
            operation = Operation[each.operation.upper().replace("-", "_")]
            world.rules.append(AclBinding(*where, each.principal, each.host, operation, Permission.ALLOW))
        return
    if verb == "create":
        assert given["name"] not in world.store.roles
        permissions = map(role._parse_permission, given["permissions"])
        world.store.put(given["name"], *(Permit(p["resource"], tuple(p["actions"])) for p in permissions))
    world.store.bind(given["name"], *map(parse_member, given["members"]))


def made(engines, operation, kind):
    """There are roles that are too wide in every way, and one that fits the name `n`."""
    world = World(rule("Role:a-ruled", "other"))
    word = TYPE_WORDS[kind]
    exact = Permit("cluster" if kind is CLUSTER else f"{word}:n", (operation.name,))
    world.store.put("a-ruled", exact)
    world.store.put("a-two", exact, Permit("group:other", ("join",)))
    world.store.put("a-actions", exact._replace(actions=("admin",)))
    if word != "rule":  # A rule has only one action.
        world.store.put("a-words", exact._replace(actions=(operation.name, "describe")))
    if kind is not CLUSTER:
        world.store.put("a-prefix", exact._replace(resource=f"{word}:n*"))
    world.store.put("z-exact", exact)
    world.chain = new_chain({name: world.chain.engines[name] for name in engines})
    roles = RoleDirectory(lambda: world.store, world.users)
    world.explainer = Explainer(world.chain, roles, world.users, lambda: (0, tuple(world.rules)))
    return world


def allowed(world, member, name):
    near = {name, name + "x", name.rstrip("*") + "x", name[:-1] or "x", "other"}
    actions = [Action(o, k, n) for o, k in ASKED for n in ([CLUSTER_NAME] if k is CLUSTER else near)]
    found = set()
    for who, host in product({member, "user:stranger", "group:strangers"}, (HERE, ELSEWHERE)):
        decisions = world.chain.authorize(world.explainer.subject(who, host), actions)
        found |= {
            (who, host, action) for action, each in zip(actions, decisions, strict=True) if each.allowed
        }
    return found


def check(engines, member, operation, kind, name, anywhere):
    action = Action(operation, kind, CLUSTER_NAME if kind is CLUSTER else name)
    explainer = made(engines, operation, kind).explainer
    found = explainer.explain(explainer.subject(member, HERE), action, anywhere=anywhere)
    assert bool(found.remedies) != bool(found.note)
    implied = [each for each in VALID_OPERATIONS[kind] if each.name == IMPLIED.get(operation.name)]
    tried = [action._replace(operation=each) for each in (operation, *implied)]
    for remedy in found.remedies:
        assert remedy.command.isprintable()
        world = made(engines, operation, kind)
        follow(world, remedy.command)
        hosts = (HERE, ELSEWHERE) if anywhere else (HERE,)
        assert allowed(world, member, name) == set(product([member], hosts, tried)), remedy
    return found.remedies


@pytest.mark.medium
@pytest.mark.parametrize("engines", [("acl", "rbac"), ("rbac",)], ids="+".join)
def test_every_denied_operation_gets_advice_for_exactly_that_right(engines):
    for operation, kind in ASKED:
        remedies = check(engines, "user:ann", operation, kind, "n" if "acl" in engines else "m", True)
        assert bool(remedies) == ((operation, kind) != (Operation.CREATE, CLUSTER))


@pytest.mark.slow
@settings(max_examples=examples(300))
@given(
    st.sampled_from([("acl", "rbac"), ("acl",), ("rbac",)]),
    st.sampled_from(["user:", "group:"]),
    names,
    st.sampled_from(ASKED),
    names,
    st.booleans(),
)
def test_following_denial_advice_grants_only_the_denied_access(engines, prefix, who, asked, name, anywhere):
    check(engines, prefix + who, *asked, name, anywhere)


def test_denial_advice_for_write_on_any_topic_does_not_suggest_granting_all_topics():
    found = World().about("user:ann", wildcard_action(TOPIC, WRITE))
    assert found.remedies == () and "only one topic" in found.note


@pytest.mark.parametrize(
    ("scope", "condition"), [('in Role::"w"', "true"), ("", 'principal in [Role::"v", Role::"w"]')]
)
def test_denial_advice_does_not_suggest_a_role_that_a_cedar_policy_refers_to(tmp_path, scope, condition):
    policy = f'@id("p") permit(principal {scope}, action, resource is Topic) when {{ {condition} }};'
    world = world_of_policies(tmp_path, policy)
    world.store.put("w", Permit("topic:orders", ("produce",)))
    assert [remedy.kind for remedy in world.about("user:ann", PRODUCE).remedies] == ["acl"]


def test_role_name_in_a_suggested_grant_command_cannot_be_mistaken_for_an_option():
    world = World()
    world.store.put("-o", Permit("topic:orders", ("produce",)))
    follow(world, world.about("user:ann").remedies[1].command)
    assert world.about("user:ann").explanation.decision.allowed


def test_access_explanation_attributes_topic_creation_to_a_create_acl_on_the_cluster():
    on_cluster = CLUSTER, CLUSTER_NAME, PatternType.LITERAL
    world = World(AclBinding(*on_cluster, "User:ann", "*", Operation.CREATE, Permission.ALLOW))
    create = Action(Operation.CREATE, TOPIC, "orders")
    assert "on CLUSTER" in world.about("user:ann", create).explanation.decision.rule
    assert [world.explainer.holds(who, create).allowed for who in ("user:ann", "user:bob")] == [True, False]


def test_denial_advice_also_suggests_the_next_needed_right_unless_it_is_forbidden_or_held(tmp_path):
    world = world_of_policies(tmp_path, '@id("shut") forbid(principal, action == Action::"Write", resource);')

    def following(who, operation):
        found = world.about(who, Action(operation, TOPIC, "orders")).following
        return [(purpose, bool(each.remedies), bool(each.denials)) for purpose, each in found]

    assert following("user:ann", Operation.DESCRIBE) == [("produce", False, True), ("consume", True, False)]
    assert following("user:bob", Operation.CREATE) == [
        ("produce", False, True),
        ("read its settings", True, False),
    ]
