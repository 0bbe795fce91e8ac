"""Random sequences of delegations never give or take a right that the delegate lacked.

The judge is the chain that serves requests, asked about every name of a small world before and after each
change. Some changes wait while others are made, as they do on their way to the leader.
"""

import random
from itertools import product

import pytest

from rivven.cluster.metadata import forwarding
from rivven.cluster.metadata.commands import CreateAcls, RemoveAcls
from rivven.cluster.metadata.controller import MetadataMachine
from rivven.cluster.metadata.effective_broker_configs import EffectiveBrokerConfigs
from rivven.cluster.metadata.roles import DynamicRole, GrantRole, PutRole, RevokeRole, Roles
from rivven.cluster.metadata.tenants.realms import CreateNamespace, CreateTenant, InRealm, Realms, Tenant
from rivven.config.broker_settings import broker_defaults
from rivven.core.permission_actions import RBAC_ACTIONS, Permit, parse_policy
from rivven.errors import ErrorCode, RivvenError
from rivven.features.tenants import delegated_role_admin
from rivven.features.tenants.rbac import NotDelegated, TenantRules
from rivven.rights.acl import AclAuthorizer
from rivven.rights.authorizer import Action, Subject
from rivven.rights.rbac import RbacAuthorizer, ScopeCeiling
from rivven.rights.roles import RoleDirectory
from rivven.types import CLUSTER_NAME, AclBinding, Operation, PatternType, Permission, Principal, ResourceType
from tests.seeds import seeds
from tests.unit.rights.chains import new_chain

SEEDS = seeds(4)

TOPIC = ResourceType.TOPIC
NAMESPACES = ("t/x", "t/y")
USERS = {"ann": (), "bob": ("staff",), "cy": ("staff",)}
MEMBERS = ("User:ann", "User:bob", "User:cy", "Group:staff")
ROLES = ("r1", "r2", "r3", "r4")
HOSTS = ("10.0.0.1", "10.0.0.2")
SCOPES = (None, None, None, ("role:r1", "role:r2"), ("*:rbac.policy.manage,rbac.assignment.manage,consume",))
ALTER = Action(Operation.ALTER, ResourceType.CLUSTER, CLUSTER_NAME)
ON_TOPICS = (Operation.READ, Operation.WRITE, Operation.DESCRIBE, *list(RBAC_ACTIONS.values())[1:])
IN_NAMESPACE = [ALTER, *(Action(each, TOPIC, name) for each in ON_TOPICS for name in ("a", "ab", "ac", "b"))]
IN_TENANT = [ALTER, Action(Operation.CREATE_TOKENS, ResourceType.USER, "User:ann")]


def subject_of(user, host=HOSTS[0], scope=None):
    return Subject(Principal("User", user), host, groups=USERS[user], scope=scope)


class World:
    def __init__(self, seed):
        self.random = random.Random(seed)
        self.machine = MetadataMachine(EffectiveBrokerConfigs(1, broker_defaults()))
        self.run(CreateTenant(Tenant("t")))
        for name in NAMESPACES:
            self.run(CreateNamespace(name))
        self.realms = self.machine.image.realms
        self.chains = {name: self._chain(name) for name in ("t", "t/default", *NAMESPACES)}
        self.delegated = 0

    def _chain(self, name):
        own, tenant = self.realms.images[name], self.realms.images["t"]
        roles = RoleDirectory(
            lambda: own.of(Roles), above=None if own is tenant else lambda: tenant.of(Roles)
        )
        engines = {"rbac": RbacAuthorizer(roles), "acl": AclAuthorizer(lambda: own.acls, roles)}
        return new_chain(engines, (), ScopeCeiling(roles))

    def run(self, command):
        outcome = self.machine.decide(forwarding.unpack(forwarding.pack(command)), 0, 0)
        for event in outcome.events:
            self.machine.apply(event)
        if isinstance(reply := outcome.replies[0][1], RivvenError):
            raise reply

    def inside(self, realm, command):
        self.run(InRealm(realm, self.realms.find(realm).number, command))

    def rights(self, subject):
        return {
            (realm, action)
            for realm, chain in self.chains.items()
            for action in (IN_TENANT if realm == "t" else IN_NAMESPACE)
            if chain.decide(subject, action).allowed
        }

    def everybodys_rights(self):
        return [self.rights(subject_of(user, host)) for user, host in product(USERS, HOSTS)]

    def some_policy(self):
        pick = self.random.choice
        if self.random.random() < 0.1:
            action, text = pick([("tenant.manage", "tenant:t"), ("ns.manage", "namespace:t/*")])
            return parse_policy(
                *pick([(action, text), ("rbac.policy.manage", text), ("ns.manage", "namespace:t/x")])
            )
        action = pick(["stream.publish", "stream.subscribe", "stream.subscribe", *list(RBAC_ACTIONS)[1:]])
        return parse_policy(action, f"stream:{pick(NAMESPACES)}/{pick(['a', 'a*', 'ab', 'b', '*'])}")

    def prepare(self):
        """Every user begins with rights over some rules, and with some rights on data."""
        pick = self.random.choice
        for user, realm in product(USERS, ("t", *NAMESPACES)):
            if self.random.random() < (0.3 if realm == "t" else 0.9):
                resource = pick(["topic:*", "topic:a*", "namespace:*" if realm == "t" else "*"])
                data = Permit(
                    pick(["topic:*", "topic:a*", "topic:a"]), pick([("consume",), ("consume", "produce")])
                )
                permits = Permit(resource, tuple(RBAC_ACTIONS)), data
                self.inside(realm, PutRole(DynamicRole(f"{user}-{len(realm)}", permits)))
                self.inside(realm, GrantRole(f"{user}-{len(realm)}", (f"user:{user}",)))

    def administer(self):
        """The tenant's administrator changes an ACL, or takes a delegate's role."""
        pick, realm = self.random.choice, self.random.choice(NAMESPACES)
        name, pattern = pick(
            [("a", PatternType.PREFIXED), ("ab", PatternType.LITERAL), ("b", PatternType.LITERAL)]
        )
        who = pick([*MEMBERS, *(f"Role:{role}" for role in ROLES)])
        effect = pick([Operation.READ, Operation.WRITE]), pick([Permission.ALLOW, Permission.DENY])
        rule = AclBinding(TOPIC, name, pattern, who, pick(["*", HOSTS[1]]), *effect)
        user = pick(list(USERS))
        command = pick(
            [
                *[CreateAcls((rule,))] * 3,
                RemoveAcls(self.realms.images[realm].acls[1][:1]),
                pick([GrantRole, RevokeRole])(f"{user}-3", (f"user:{user}",)),
            ]
        )
        self.inside(realm, command)

    def plan(self):
        pick = self.random.choice
        subject = subject_of(pick(list(USERS)), pick(HOSTS), pick(SCOPES))
        rules = TenantRules(
            self.realms,
            "t",
            subject,
            lambda name: self.chains[name].decide(subject, ALTER).allowed,
            lambda _role: False,
        )
        role = pick([*ROLES, *ROLES, "consumer", "admin", "ann-1", "bob-3"])
        try:
            if self.random.random() < 0.5:
                realm, permit = self.some_policy()
                change = pick([rules.add_policy, rules.add_policy, rules.remove_policy])
                return subject, Operation.RBAC_POLICY_MANAGE, change(realm, role, permit)
            change = pick([rules.assign, rules.assign, rules.unassign])
            command = change(pick(["t", "t", *NAMESPACES]), role, pick(MEMBERS))
            return subject, Operation.RBAC_ASSIGNMENT_MANAGE, command
        except NotDelegated, RivvenError:
            return None

    def commit(self, subject, right, command):
        before = self.everybodys_rights()
        held = set.intersection(
            *(self.rights(subject_of(subject.principal.name, host, subject.scope)) for host in HOSTS)
        )
        try:
            self.run(command)
        except RivvenError as error:
            assert error.code in (ErrorCode.CONCURRENT_TRANSACTIONS, ErrorCode.INVALID_REQUEST)
        changed = set().union(*(old ^ new for old, new in zip(before, self.everybodys_rights(), strict=True)))
        self.delegated += bool(changed)
        for realm, action in changed:
            if (realm, ALTER) not in held and ("t", ALTER) not in held:
                assert (realm, action) in held, f"{subject} moved {action} in {realm} by {command}"
                managed = (
                    action.resource_type is not TOPIC or (realm, action._replace(operation=right)) in held
                )
                assert managed, f"{subject} has no say over {action} in {realm}, and made {command}"


def play(seed):
    world = World(seed)
    world.prepare()
    for _ in range(120):
        planned = world.plan()
        if world.random.random() < (0.3 if planned else 0.08):
            world.administer()
        if planned:
            world.commit(*planned)
    return world.delegated


@pytest.mark.slow
def test_delegated_admin_can_never_grant_a_right_that_it_lacks():
    delegated = 0
    for seed in SEEDS:
        print("seed", seed)
        delegated += play(seed)
    assert delegated >= len(SEEDS) // 2


SWITCHES = {
    "what is held": (delegated_role_admin._Names, "contain", lambda *_: True),
    "the delegate's denials": (delegated_role_admin._Grants, "overlap", lambda *_: False),
    "the right over rules": (delegated_role_admin.HeldRights, "covers", lambda *_: True),
    "denials through a role": (delegated_role_admin.HeldRights, "has_deny_acl_for_role", lambda *_: False),
    "the checked version": (Realms, "rules_version", lambda *_: ""),
}


@pytest.mark.parametrize(
    "switch",
    [
        pytest.param(name, marks=pytest.mark.nightly if number else pytest.mark.slow)
        for number, name in enumerate(SWITCHES)
    ],
)
def test_delegated_admin_property_test_fails_when_any_permission_check_is_disabled(monkeypatch, switch):
    monkeypatch.setattr(*SWITCHES[switch])
    with pytest.raises(AssertionError, match=r" moved | has no say "):
        for seed in range(300):
            play(seed)


def test_delegated_admins_change_is_refused_if_the_rights_changed_since_it_was_checked():
    world = World(0)
    held = Permit("topic:a", ("consume", "rbac.policy.manage"))
    world.inside("t/x", PutRole(DynamicRole("lead", (held,))))
    world.inside("t", GrantRole("lead", ("user:ann",)))
    rules = TenantRules(world.realms, "t", subject_of("ann"), lambda _: False, lambda _role: False)
    command = rules.add_policy("t/x", "crew", Permit("topic:a", ("consume",)))
    world.inside("t", RevokeRole("lead", ("user:ann",)))
    with pytest.raises(RivvenError, match="changed meanwhile"):
        world.run(command)
    world.inside("t", GrantRole("lead", ("user:ann",)))
    world.run(command)
    assert "crew" in world.realms.images["t/x"].of(Roles).roles
