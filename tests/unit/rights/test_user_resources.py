"""Patterns about users are compared alike in both spellings."""

import pytest

from rivven.core.permission_actions import Permit, grants_of
from rivven.features.tenants.delegated_role_admin import HeldRights
from rivven.rights.authorizer import Subject
from rivven.types import AclBinding, Operation, PatternType, Permission, Principal, ResourceType


def acl(name: str, permission: Permission) -> AclBinding:
    operation = Operation.CREATE_TOKENS
    return AclBinding(ResourceType.USER, name, PatternType.LITERAL, "User:lead", "*", operation, permission)


@pytest.mark.parametrize("denied", ["svc", "User:svc"])
@pytest.mark.parametrize(
    ("resource", "held"),
    [
        ("user:svc", False),
        ("user:User:svc", False),
        ("user:s*", False),
        ("user:Us*", False),
        ("user:other", True),
        ("user:User:User:svc", True),
    ],
)
def test_delegate_cannot_pass_on_a_denied_right_in_the_other_spelling(
    denied: str, resource: str, held: bool
) -> None:
    acls = [acl("*", Permission.ALLOW), acl(denied, Permission.DENY)]
    lead = HeldRights(Subject(Principal("User", "lead"), "127.0.0.1"), (), (), acls, in_namespace=False)
    [grant] = grants_of(Permit(resource, ("create",)))
    assert lead.holds(grant) is held
