"""A namespace's ACL authorizer, whose denials cannot stop the tenant's administrators from managing ACLs.

A tenant has no super user. Without this exemption, a deny ACL for everybody could never be removed.
"""

from __future__ import annotations

from collections.abc import Sequence

from rivven.rights.acl import ENGINE, AclAuthorizer, AclSource
from rivven.rights.authorizer import Action, Authorizer, Decision, Subject, Verdict
from rivven.rights.roles import Memberships
from rivven.types import CLUSTER_NAME, Operation, ResourceType

_ALTER = Action(Operation.ALTER, ResourceType.CLUSTER, CLUSTER_NAME)
_ABOUT_RULES = frozenset((_ALTER, _ALTER._replace(operation=Operation.DESCRIBE)))
_IGNORED = Decision.no_opinion("no ACL keeps the tenant's administrator from the rules", engine=ENGINE)


class NamespaceAcls(AclAuthorizer):
    """Applies ACLs, but exempts tenant administrators. `tenant` is the authorizer of the tenant's roles."""

    def __init__(self, source: AclSource, roles: Memberships, tenant: Authorizer) -> None:
        super().__init__(source, roles)
        self._tenant = tenant

    def authorize(self, subject: Subject, actions: Sequence[Action]) -> list[Decision]:
        return [
            _IGNORED if decision.verdict is Verdict.DENY and self._is_exempt(subject, action) else decision
            for action, decision in zip(actions, super().authorize(subject, actions), strict=True)
        ]

    def denials(self, subject: Subject, action: Action) -> list[Decision]:
        return [] if self._is_exempt(subject, action) else super().denials(subject, action)

    def _is_exempt(self, subject: Subject, action: Action) -> bool:
        return action in _ABOUT_RULES and self._tenant.authorize(subject, [_ALTER])[0].allowed
