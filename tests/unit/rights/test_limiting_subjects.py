"""Suspended roles and the groups of a token's owner can deny, but never allow, in each kind of decision."""

from dataclasses import replace

import pytest

from rivven.rights.acl import AclAuthorizer
from rivven.rights.authorizer_chain import AuthorizerChain
from rivven.rights.rbac import RbacAuthorizer
from rivven.rights.roles import RoleDirectory
from rivven.types import Permission
from tests.unit.rights.cedar.policy_world import authorizer, user
from tests.unit.rights.engines import Silent
from tests.unit.rights.role_sources import Store
from tests.unit.rights.world import PRODUCE, TOPIC, WRITE, rule

ANN = user("ann", "office", "staff")
FORBIDS = """
@id("role") forbid (principal in Role::"temps", action, resource);
@id("group") forbid (principal in Group::"temps", action, resource);
"""


@pytest.fixture
def store():
    store = Store()
    store.bind("producer", "User:ann")
    return store


@pytest.fixture
def roles(store):
    return RoleDirectory(lambda: store)


@pytest.fixture(params=["acl", "cedar", "uncached"])
def chain(request, roles, tmp_path):
    denials = [rule(name, "*", permission=Permission.DENY) for name in ("Role:temps", "Group:temps")]
    if request.param == "cedar":
        denying = authorizer(tmp_path, FORBIDS, roles)
    else:
        denying = AclAuthorizer(lambda: (1, denials), roles)
        denying.steady = request.param == "acl"
    engines = {"rbac": RbacAuthorizer(roles), "first": Silent(), "denying": denying}
    return AuthorizerChain(engines, suspended_roles_of=roles.suspended_roles_of, stamp=lambda: roles.version)


def is_allowed(chain, subject):
    decisions = [
        chain.decide(subject, PRODUCE),
        *chain.authorize(subject, [PRODUCE, PRODUCE]),
        chain.authorize_any(subject, WRITE, TOPIC),
    ]
    assert len({decision.allowed for decision in decisions}) == 1, decisions
    return decisions[0].allowed


@pytest.mark.parametrize("member", ["User:ann", "Group:staff"])
def test_suspended_role_keeps_its_denials(chain, store, roles, member):
    assert is_allowed(chain, ANN)
    store.bind("temps", member)
    assert not is_allowed(chain, ANN)
    roles.suspend(frozenset({("temps", member)}))
    assert not is_allowed(chain, ANN)


def test_suspended_role_without_denials_takes_no_other_right(chain, store, roles):
    store.bind("consumer", "User:ann")
    roles.suspend(frozenset({("consumer", "User:ann")}))
    assert is_allowed(chain, ANN)


def test_suspended_role_of_the_owners_group_keeps_its_denials(chain, store, roles):
    store.bind("temps", "Group:agency")
    roles.suspend(frozenset({("temps", "Group:agency")}))
    assert is_allowed(chain, replace(ANN, owner_groups=(("staff",),)))
    assert not is_allowed(chain, replace(ANN, owner_groups=(("staff",), ("agency",))))


@pytest.mark.parametrize(("suspended", "owners_group"), [("temps", "agency"), ("consumer", "temps")])
def test_suspended_role_and_the_owners_groups_each_deny_beside_the_other(
    chain, store, roles, suspended, owners_group
):
    store.bind(suspended, "Group:staff")
    roles.suspend(frozenset({(suspended, "Group:staff")}))
    assert not is_allowed(chain, replace(ANN, owner_groups=((owners_group,),)))


def test_suspended_role_loses_its_grants(chain, roles):
    assert is_allowed(chain, ANN)
    roles.suspend(frozenset({("producer", "User:ann")}))
    assert not is_allowed(chain, ANN)


@pytest.mark.parametrize("groups", [(("temps",), ("staff",)), (("staff",), ("temps",))])
def test_each_set_of_the_owners_groups_can_deny(chain, groups):
    assert is_allowed(chain, ANN)
    assert not is_allowed(chain, replace(ANN, owner_groups=groups))
    assert not is_allowed(chain, replace(ANN, groups=(), owner_groups=groups))


def test_grant_to_a_group_needs_both_the_token_and_its_owner_in_it(chain, store):
    store.bind("producer", "Group:staff")
    assert is_allowed(chain, user("bob", "staff", owner_groups=(("staff",),)))
    assert not is_allowed(chain, user("bob", owner_groups=(("staff",),)))
    assert not is_allowed(chain, user("bob", "staff", owner_groups=((),)))
