"""ACLs, roles and policies whose decisions a test has explained."""

from __future__ import annotations

from pathlib import Path

from rivven.rights.acl import AclAuthorizer
from rivven.rights.authorizer import Action, Authorizer
from rivven.rights.cedar.engine import CedarAuthorizer
from rivven.rights.explain import Explainer
from rivven.rights.rbac import RbacAuthorizer, ScopeCeiling
from rivven.rights.roles import RoleDirectory
from rivven.types import AclBinding, Operation, PatternType, Permission, ResourceType
from tests.unit.rights.cedar.policy_world import rules
from tests.unit.rights.chains import new_chain
from tests.unit.rights.role_sources import Store, UserFile

TOPIC, CLUSTER = ResourceType.TOPIC, ResourceType.CLUSTER
READ, WRITE = Operation.READ, Operation.WRITE
PRODUCE = Action(WRITE, TOPIC, "orders")


def rule(
    principal: str,
    name: str = "orders",
    operation: Operation = WRITE,
    permission: Permission = Permission.ALLOW,
    pattern: PatternType = PatternType.LITERAL,
) -> AclBinding:
    return AclBinding(TOPIC, name, pattern, principal, "*", operation, permission)


class Users(UserFile):
    """Users with groups."""

    def groups_of(self, name: str) -> tuple[str, ...]:
        return {"ann": ("staff",)}.get(name, ())


class World:
    """Both engines over rules and roles a test changes."""

    def __init__(self, *rules: AclBinding, **others: Authorizer) -> None:
        self.rules = list(rules)
        self.store = Store()
        self.users = Users({"ann": (), "bob": ("consumer",)})
        roles = RoleDirectory(lambda: self.store, self.users)
        source = lambda: (len(self.rules), tuple(self.rules))  # noqa: E731
        self.chain = new_chain(
            {"acl": AclAuthorizer(source, roles), "rbac": RbacAuthorizer(roles), **others},
            ["User:root"],
            ScopeCeiling(roles),
        )
        self.explainer = Explainer(self.chain, roles, self.users, source)

    def about(self, member: str, action: Action = PRODUCE):
        return self.explainer.explain(self.explainer.subject(member), action)


def world_of_policies(directory: Path, text: str) -> World:
    world = World()
    source = rules(directory, text)
    roles = RoleDirectory(lambda: world.store, world.users)
    world.chain.engines["cedar"] = CedarAuthorizer(lambda: source, roles, lambda: 0)
    world.chain = new_chain(world.chain.engines, ["User:root"], ScopeCeiling(roles))
    world.explainer = Explainer(world.chain, roles, world.users, lambda: (0, ()))
    return world
