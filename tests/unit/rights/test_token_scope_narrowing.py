"""The scope of an exchanged token lets through what was wanted and is held, and nothing else."""

from itertools import product

import pytest

from rivven.core.permission_actions import Pattern, Permit, grants_of, parse_resource
from rivven.rights.acl import AclAuthorizer
from rivven.rights.authorizer import Action, Subject
from rivven.rights.rbac import RbacAuthorizer, ScopeCeiling, parse_entry
from rivven.rights.roles import RoleDirectory
from rivven.rights.token_scope_narrowing import (
    COMPARISONS_MAX,
    intersect_rights,
    is_cluster_admin,
    rights_held,
    rights_of,
    rights_of_scope,
    scope_of,
)
from rivven.types import AclBinding, Operation, PatternType, Permission, Principal, ResourceType
from tests.unit.rights.chains import new_chain
from tests.unit.rights.engines import Silent
from tests.unit.rights.role_sources import Store

BOB = Subject(Principal("User", "bob"), "127.0.0.1")
PATTERNS = ("*", "a", "a*", "ab", "ab*", "b", "b*")


def rule(name, operation, permission=Permission.ALLOW):
    return acl(f"topic:{name}", operation, permission)


def narrowed(name, action, *rules):
    chain = chain_of(*rules)
    return scope_of(rights_held(asked_for(f"topic:{name}:{action}"), BOB, chain)), chain


def asked_for(*entries):
    return rights_of((grant for entry in entries for grant in grants_of(parse_entry(entry))), implied=False)


def acl(resource, operation, permission=Permission.ALLOW, who="User:bob", host="*"):
    return AclBinding(*parse_resource(resource)[0], who, host, operation, permission)


def chain_of(*rules):
    return new_chain({"acl": AclAuthorizer(lambda: (1, rules))})


def test_exchanged_token_scope_is_the_intersection_of_requested_and_held_patterns():
    ceiling = ScopeCeiling(RoleDirectory())
    operations = (Operation.READ, Operation.WRITE, Operation.ALL)
    for name, action, ruled, operation in product(PATTERNS, ("produce", "*"), PATTERNS, operations):
        scope, chain = narrowed(name, action, rule(ruled, operation))
        for topic, asked in product(("a", "ab", "abc", "b", "c"), operations[:2]):
            question = Action(asked, ResourceType.TOPIC, topic)
            wanted = ceiling.permits((f"topic:{name}:{action}",), question).allowed
            assert ceiling.permits(scope, question).allowed == (
                wanted and chain.decide(BOB, question).allowed
            )


def test_exchanged_token_scope_omits_a_describe_right_that_is_merely_implied():
    assert narrowed("a", "consume", rule("a", Operation.WRITE))[0] == ()
    assert narrowed("a", "list", rule("a", Operation.WRITE))[0] == ("topic:a:DESCRIBE",), (
        "unless it is asked for"
    )


def test_exchanged_token_scope_drops_a_pattern_only_if_all_of_it_is_denied():
    allow = rule("ab*", Operation.WRITE)
    assert narrowed("*", "produce", allow, rule("a*", Operation.ALL, Permission.DENY))[0] == ()
    assert narrowed("*", "produce", allow, rule("ab", Operation.ALL, Permission.DENY))[0] == (
        "topic:ab*:produce",
    )
    assert narrowed("ab", "produce", allow, rule("ab", Operation.ALL, Permission.DENY))[0] == ()


def test_exchanged_token_scope_does_not_turn_a_star_in_a_literal_acl_name_into_a_prefix():
    odd = AclBinding(
        ResourceType.TOPIC, "a*", PatternType.LITERAL, "User:bob", "*", Operation.WRITE, Permission.ALLOW
    )
    assert narrowed("*", "produce", odd)[0] == ()


def test_rights_intersect_only_in_the_same_operation_on_the_same_type():
    assert (
        intersect_rights(asked_for("topic:*:consume"), asked_for("group:a:consume", "topic:b:produce")) == {}
    )
    wide, narrow = asked_for("topic:*:consume", "topic:a*:produce"), asked_for("topic:ab:produce,consume")
    assert intersect_rights(wide, narrow) == intersect_rights(narrow, wide) == narrow


def test_prefix_that_is_a_star_is_not_the_wildcard():
    everything, star = (
        asked_for("topic:*:produce"),
        {Pattern(ResourceType.TOPIC, "*", PatternType.PREFIXED): 1 << Operation.WRITE},
    )
    assert intersect_rights(star, everything) == intersect_rights(everything, star) == star
    assert scope_of(star) == ()


def test_exchanged_token_scope_stays_as_requested_when_there_are_too_many_acls_to_compare():
    rules = [rule(f"a{number}", Operation.WRITE) for number in range(COMPARISONS_MAX + 1)]
    assert (
        narrowed("a*", "produce", *rules)[0]
        == narrowed("a*", "produce", *rules[:101])[0]
        == ("topic:a*:produce",)
    )


def test_exchanged_token_scope_is_narrowed_up_to_the_limits_of_comparisons_and_entries():
    held = [rule(f"a{number}", Operation.WRITE) for number in range(100)]
    assert len(narrowed("a*", "produce", *held)[0]) == 100
    wanted = asked_for(*(f"topic:b{number}:produce" for number in range(100)))
    assert rights_held(wanted, BOB, chain_of(*held)) == {}
    assert rights_held(wanted, BOB, chain_of(*held, rule("a", Operation.WRITE))) == wanted


def test_exchanged_token_scope_has_what_any_acl_or_role_gives_and_no_acl_takes():
    store = Store()
    store.put("shipping", Permit("topic:c", ("produce",)), Permit("topic:d", ("produce", "consume")))
    store.bind("shipping", "User:bob")
    roles = RoleDirectory(lambda: store)
    rules = (
        acl("topic:a", Operation.WRITE, who="Group:staff"),
        acl("topic:b", Operation.WRITE, host="127.0.0.1"),
        acl("topic:b*", Operation.READ),
        acl("topic:c", Operation.WRITE, Permission.DENY, who="Role:shipping"),
        acl("topic:d", Operation.READ, Permission.DENY),
        acl("topic:e", Operation.WRITE, host="10.0.0.1"),
        acl("topic:f", Operation.READ, Permission.DENY),
        acl("group:g", Operation.READ),
        acl("group:h", Operation.READ),
    )
    acls, rbac = AclAuthorizer(lambda: (1, rules), roles), RbacAuthorizer(roles)
    wanted = asked_for(
        "topic:*:produce",
        "topic:b:consume",
        "topic:d:consume",
        "topic:f:list",
        "group:g:consume",
        "topic:h:consume",
    )
    bob = Subject(BOB.principal, BOB.host, groups=("staff",))
    for engines in {"acl": acls, "ours": Silent(), "rbac": rbac}, {"rbac": rbac, "acl": acls}:
        assert scope_of(rights_held(wanted, bob, new_chain(engines))) == (
            "group:g:consume",
            "topic:a:produce",
            "topic:b:consume,produce",
            "topic:d:produce",
        )


@pytest.mark.parametrize(("asked", "ruled"), list(product(("svc", "User:svc"), repeat=2)))
def test_exchanged_token_scope_knows_a_user_in_either_spelling(asked, ruled):
    wanted = asked_for(f"user:{asked}:create")
    grant = acl(f"user:{ruled}", Operation.CREATE_TOKENS)
    assert scope_of(rights_held(wanted, BOB, chain_of(grant))) == (f"user:{ruled}:CREATE_TOKENS",)
    denial = acl(f"user:{ruled}", Operation.CREATE_TOKENS, Permission.DENY)
    assert rights_held(wanted, BOB, chain_of(acl("user:*", Operation.ALL), denial)) == {}


@pytest.mark.parametrize(
    ("asked", "written"),
    [
        ("topic:a:list,produce,consume,delete", "topic:a:consume,produce,DELETE"),
        ("topic:a:create,describe,ALTER_CONFIGS", "topic:a:CREATE,DESCRIBE,ALTER_CONFIGS"),
        ("topic:a:create,delete,list", "topic:a:CREATE,DELETE"),
        ("topic:a:*,rbac.view,rbac.policy.manage", "topic:a:*,rbac.view,rbac.policy.manage"),
    ],
)
def test_scope_is_written_with_each_operation_that_no_other_implies(asked, written):
    assert scope_of(asked_for(asked)) == (written,)


def test_scope_has_no_entry_without_an_operation_of_its_resource():
    assert scope_of(asked_for("group:g:WRITE")) == ()


@pytest.mark.parametrize("in_namespace", [False, True])
def test_rights_of_a_scope_are_those_of_all_its_entries_and_all_parts_of_its_roles(in_namespace):
    own, tenant = Store(), Store()
    own.put("shipping", Permit("topic:b", ("produce",)), Permit("topic:c", ("consume",)))
    tenant.put("shipping", Permit("topic:d", ("produce",)))
    roles = RoleDirectory(lambda: own, above=(lambda: tenant) if in_namespace else None)
    scope = ("topic:a:produce", "role:shipping", "role:ghost", "namespace:*:join")
    expected = {"topic:a:produce", "topic:b:produce", "topic:c:consume"}
    inherited = {"topic:d:produce", "group:*:consume"} if in_namespace else set()
    assert set(scope_of(rights_of_scope(scope, roles))) == expected | inherited


@pytest.mark.parametrize("operation", [Operation.ALTER, Operation.ALTER_CONFIGS, Operation.DESCRIBE])
def test_only_alter_on_the_cluster_makes_an_administrator(operation):
    chain = chain_of(acl("cluster", operation), acl("topic:*", Operation.ALL))
    assert is_cluster_admin(BOB, chain) is (operation is Operation.ALTER)
    assert not is_cluster_admin(Subject(BOB.principal, BOB.host, scope=()), chain), "not with a limited token"
