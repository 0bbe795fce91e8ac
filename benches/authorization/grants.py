"""ACLs and roles in any number, for the benchmarks of decisions."""

from __future__ import annotations

from rivven.cluster.metadata.roles import DynamicRole, Roles
from rivven.core.permission_actions import Permit
from rivven.rights.roles import RoleDirectory
from rivven.types import AclBinding, Operation, PatternType, Permission, ResourceType

TOPIC, WRITE = ResourceType.TOPIC, Operation.WRITE


def rules(size: int) -> tuple[AclBinding, ...]:
    """`size` rules of a hundred users, half of them prefixes."""
    return tuple(
        AclBinding(
            TOPIC,
            f"t{number}-",
            PatternType.PREFIXED if number % 2 else PatternType.LITERAL,
            f"User:u{number % 100}",
            "*",
            WRITE,
            Permission.ALLOW,
        )
        for number in range(size)
    )


def roles(size: int) -> RoleDirectory:
    """`size` roles, one of which is ours."""
    made = Roles()
    for number in range(size):
        made.roles[f"r{number}"] = DynamicRole(f"r{number}", (Permit(f"topic:t{number}-*", ("produce",)),))
    made._members = {"r1": {"User:u1": None}}
    made.version = 1
    return RoleDirectory(lambda: made)
