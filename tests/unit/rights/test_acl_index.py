"""Which ACLs the index finds: in each spelling of a name, and after any series of changes."""

import random
from collections import Counter
from itertools import product

import pytest

from rivven.rights.acl_index import AclIndex
from rivven.types import AclBinding, Operation, PatternType, Permission, ResourceType

TOPIC, GROUP, USER = ResourceType.TOPIC, ResourceType.GROUP, ResourceType.USER
LITERAL, PREFIXED = PatternType.LITERAL, PatternType.PREFIXED
HOST = "10.0.0.1"


def acl(name, kind=TOPIC, pattern=LITERAL, who="User:ann", host="*", permission=Permission.ALLOW):
    return AclBinding(kind, name, pattern, who, host, Operation.ALL, permission)


def is_about(rule, name):
    if rule.pattern_type is PREFIXED:
        return name.startswith(rule.resource_name)
    return rule.resource_name in (name, "*")


def assert_finds_exactly(index, rules, kind, principals):
    of_type = [rule for rule in rules if rule.resource_type is kind]
    own = [rule for rule in of_type if rule.principal in (*principals, "User:*") and rule.host in (HOST, "*")]
    assert Counter(index.of_type(principals, HOST, kind)) == Counter(own)
    assert index.covers_all(kind) is any(is_about(rule, "other") for rule in of_type)
    for name in ("a", "a ", "ab", "abcdefghi", "b", "ba", "A", "*"):
        found = index.matching(principals, HOST, kind, name)
        assert Counter(found) == Counter(rule for rule in own if is_about(rule, name))
        assert index.covers(kind, name) is any(is_about(rule, name) for rule in of_type)


@pytest.mark.parametrize("seed", range(4))
def test_index_holds_exactly_the_acls_that_were_added_and_not_removed(seed):
    """Some ACLs are stored twice, and some change before anybody has asked about them."""
    chance = random.Random(seed)
    patterns = [*product(("a", "ab", "*"), [LITERAL]), *product(("a", "ab", "abcdefgh"), [PREFIXED])]
    pool = [
        acl(name, kind, pattern, who, host)
        for (name, pattern), kind, who, host in product(
            patterns, (TOPIC, GROUP), ("User:ann", "Group:staff", "User:*"), ("*", HOST)
        )
    ]
    pool = [*chance.sample(pool, 30), acl("b", host="10.0.0.2"), acl("b", who="User:bob")]
    rules = chance.choices(pool, k=20)
    index = AclIndex(rules)
    for _ in range(30):
        chance.shuffle(rules)
        kept = chance.randrange(len(rules) + 1)
        index.remove(rules[kept:])
        rules[kept:] = added = chance.choices(pool, k=chance.randrange(15))
        index.add(added)
        principals = chance.choice([("User:ann",), ("User:bob",), ("User:ann", "Group:staff")])
        assert_finds_exactly(index, rules, chance.choice([TOPIC, GROUP]), principals)


def test_short_prefix_is_found_beside_a_long_one():
    short, long, gone = (acl(name, pattern=PREFIXED) for name in ("a", "abcdefgh", "abc"))
    index = AclIndex([long, short, gone])
    assert index.matching(["User:ann"], HOST, TOPIC, "ab") == [short]
    index.remove([gone])
    assert index.matching(["User:ann"], HOST, TOPIC, "ab") == [short]


def test_acl_about_a_user_is_found_in_either_spelling_and_once():
    rules = [acl("svc", USER), acl("User:svc", USER), acl("s", USER, PREFIXED), acl("*", USER)]
    assert Counter(AclIndex(rules).matching(["User:ann"], HOST, USER, "User:svc")) == Counter(rules)
    for rule in rules:
        assert AclIndex([rule]).covers(USER, "User:svc")
    assert not AclIndex([acl("svc")]).covers(TOPIC, "User:svc")


def test_denial_holds_for_a_certificates_subject_in_any_spelling_but_a_grant_only_as_written():
    written, other = "User:CN=shop,O=Acme", "User:O = Acme, CN = shop"
    grant, denial = acl("t", who=written), acl("t", who=written, permission=Permission.DENY)
    index = AclIndex([grant, denial])
    assert set(index.matching(["Group:staff", written], HOST, TOPIC, "t")) == {grant, denial}
    assert index.matching(["Group:staff", other], HOST, TOPIC, "t") == [denial]
    assert not index.matching(["User:CN=other,O=Acme"], HOST, TOPIC, "t")


@pytest.mark.parametrize("pattern", [PatternType.MATCH, PatternType.ANY])
def test_acl_with_the_pattern_type_of_a_filter_is_about_nothing(pattern):
    odd, prefix = acl("a", pattern=pattern), acl("b", pattern=PREFIXED)
    index = AclIndex([odd, prefix])
    assert index.of_type(["User:ann"], HOST, TOPIC) == [prefix]
    index.remove([odd])
    assert index.of_type(["User:ann"], HOST, TOPIC) == [prefix]
