"""The scope of an exchanged token lets through what was wanted and is held, and nothing else."""

from itertools import product

from rivven.core.permission_actions import Permit, grants_of, parse_resource
from rivven.rights.acl import AclAuthorizer
from rivven.rights.authorizer import Action, Subject
from rivven.rights.rbac import ScopeCeiling
from rivven.rights.roles import RoleDirectory
from rivven.rights.token_scope_narrowing import COMPARISONS_MAX, rights_held, rights_of, scope_of
from rivven.types import AclBinding, Operation, PatternType, Permission, Principal, ResourceType
from tests.unit.rights.chains import new_chain

BOB = Subject(Principal("User", "bob"), "127.0.0.1")
PATTERNS = ("*", "a", "a*", "ab", "ab*", "b")


def rule(name, operation, permission=Permission.ALLOW):
    return AclBinding(*parse_resource(f"topic:{name}")[0], "User:bob", "*", operation, permission)


def narrowed(name, action, *rules):
    chain = new_chain({"acl": AclAuthorizer(lambda: (1, rules))})
    wanted = rights_of(grants_of(Permit(f"topic:{name}", (action,))), implied=False)
    return scope_of(rights_held(wanted, BOB, chain)), chain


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


def test_exchanged_token_scope_drops_a_pattern_only_if_all_of_it_is_denied():
    allow = rule("ab*", Operation.WRITE)
    assert narrowed("*", "produce", allow, rule("a*", Operation.ALL, Permission.DENY))[0] == ()
    assert narrowed("*", "produce", allow, rule("ab", Operation.ALL, Permission.DENY))[0] == (
        "topic:ab*:produce",
    )


def test_exchanged_token_scope_does_not_turn_a_star_in_a_literal_acl_name_into_a_prefix():
    odd = AclBinding(
        ResourceType.TOPIC, "a*", PatternType.LITERAL, "User:bob", "*", Operation.WRITE, Permission.ALLOW
    )
    assert narrowed("*", "produce", odd)[0] == ()


def test_exchanged_token_scope_stays_as_requested_when_there_are_too_many_acls_to_compare():
    rules = [rule(f"a{number}", Operation.WRITE) for number in range(COMPARISONS_MAX + 1)]
    assert (
        narrowed("a*", "produce", *rules)[0]
        == narrowed("a*", "produce", *rules[:101])[0]
        == ("topic:a*:produce",)
    )
