"""The RBAC policies and groupings of a tenant, as one subject may see and change them. No I/O.

A requested change becomes metadata commands, with the version of the permissions that were checked.

A *policy* is one permission of a role, and a *grouping* is one member of a role. A *delegate* is a subject
that may manage only part of the roles.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from functools import cache
from typing import Any

from rivven.cluster.metadata.acls import Acls
from rivven.cluster.metadata.roles import DynamicRole, GrantRole, PutRole, RevokeRole, Roles
from rivven.cluster.metadata.tenants.realms import ChangeRules, InRealm, Realms, knows_role
from rivven.core.permission_actions import BUILT_IN_ROLES, Permit
from rivven.errors import ErrorCode, RivvenError
from rivven.features.tenants.delegated_role_admin import HeldRights, refusal_reason
from rivven.protocol.namespaces import tenant_of
from rivven.rights.authorizer import Subject
from rivven.types import Operation

_ANY_NAMESPACE = "*"
"""Stands for all namespaces without roles or ACLs of their own, including future ones."""


class NotDelegated(Exception):
    """The subject may not make this RBAC change. The message is for the audit trail."""


class TenantRules:
    """A tenant's roles and their members, as one subject may see and change them in one state of the
    metadata.

    `within` is the tenant or namespace that the subject may touch. `administers` says whether the authorizers
    of a tenant or namespace grant Alter, and `in_policy` whether an operator's policy names a role.
    `from_issuers` are the (role, member) pairs of the tenant's identity providers.
    """

    def __init__(
        self,
        realms: Realms,
        within: str,
        subject: Subject,
        administers: Callable[[str], bool],
        in_policy: Callable[[str], bool],
        from_issuers: Iterable[tuple[str, str]] = (),
    ) -> None:
        self._realms = realms
        self._within = within
        self._tenant = tenant_of(within)
        self._subject = subject
        self._administers = cache(administers)
        self._in_policy = in_policy
        self._standings: dict[str, HeldRights] = {}
        self._from_issuers = tuple(from_issuers)
        self._tenant_roles = self._caller_roles_in(self._tenant) | self._caller_roles(self._from_issuers)

    # -- reading ---------------------------------------------------------------------------------------------

    def policies(self) -> Iterator[tuple[str, str, Permit]]:
        """Yields each (tenant or namespace, role, permission) that the subject may view. Raises
        NotDelegated.
        """
        for realm in self._viewable_realms():
            realm_rights = [self._held_rights(each) for each in self._realms_of_roles(realm)[:2]]
            for role in self._roles(realm).roles.values():
                for permit in role.permits:
                    if self._administers(realm) or all(
                        rights.covers(Operation.RBAC_VIEW, rights.grants([permit])) for rights in realm_rights
                    ):
                        yield realm, role.name, permit

    def groupings(self) -> Iterator[tuple[str, str, str]]:
        """Yields each (tenant or namespace, role, member) of the roles whose every permission the subject may
        view.
        """

        @cache
        def is_visible(realm: str, role: str) -> bool:
            if self._administers(realm):
                return True
            brought = [
                (rights, rights.grants_of_role(role))
                for rights in map(self._held_rights, self._realms_of_roles(realm))
            ]
            return any(grants for _, grants in brought) and all(
                rights.covers(Operation.RBAC_VIEW, grants) for rights, grants in brought
            )

        for realm in self._viewable_realms():
            yield from (
                (realm, *pair) for pair in self._roles(realm).bindings() if is_visible(realm, pair[0])
            )

    def _viewable_realms(self) -> list[str]:
        if not self._administers(self._within) and not any(
            self._held_rights(each).may_manage_any(Operation.RBAC_VIEW)
            for each in self._realms_of_roles(self._within)
        ):
            raise NotDelegated(
                "listing policies needs the permission RBAC_VIEW, which you do not have on any resource"
            )
        return self._realms_with_rules(self._within)

    # -- changing: each raises NotDelegated or RivvenError ---------------------------------------------------

    def add_policy(self, realm: str, role: str, permit: Permit) -> ChangeRules:
        self._check(realm, Operation.RBAC_POLICY_MANAGE, role, permit)
        old = self._roles(realm).roles.get(role, DynamicRole(role, ()))
        permits = old.permits if _has_permission(old.permits, permit) else (*old.permits, permit)
        return self._build_change_command(
            realm, {realm: PutRole(DynamicRole(role, permits, old.description), True)}
        )

    def remove_policy(self, realm: str, role: str, permit: Permit) -> ChangeRules:
        """Returns the command that removes a permission. An emptied role stays, with its members."""
        self._check(realm, Operation.RBAC_POLICY_MANAGE, role, permit)
        old = self._roles(realm).roles.get(role)
        if old is None or not _has_permission(old.permits, permit):
            raise RivvenError("there is no such policy", ErrorCode.RESOURCE_NOT_FOUND)
        permits = tuple(left for each in old.permits if (left := _without_actions(each, permit)).actions)
        return self._build_change_command(
            realm, {realm: PutRole(DynamicRole(role, permits, old.description), True)}
        )

    def assign(self, realm: str, role: str, member: str) -> ChangeRules:
        """Returns the command that grants a role. A delegate's grant is stored only where the role is defined
        now: tenant-wide, it would also bring whatever another namespace later defines under that name.
        """
        self._require_realm_in_tenant(realm)
        defined = [each for each in self._realms_with_rules(realm) if self._defines_role(each, role)]
        everywhere = role in BUILT_IN_ROLES or self._defines_role(self._tenant, role)
        chosen = [realm] if everywhere or not defined or self._administers(realm) else defined
        for each in chosen:
            self._check(each, Operation.RBAC_ASSIGNMENT_MANAGE, role)
        if not (everywhere or defined):
            raise RivvenError("there is no such role; give it a policy first", ErrorCode.RESOURCE_NOT_FOUND)
        return self._build_change_command(realm, dict.fromkeys(chosen, GrantRole(role, (member,))))

    def unassign(self, realm: str, role: str, member: str) -> ChangeRules:
        """Returns the command that revokes a role from `member` (``User:bob``) in a namespace, or in a tenant
        and its namespaces.
        """
        self._require_realm_in_tenant(realm)
        bound = [
            each for each in self._realms_with_rules(realm) if member in self._roles(each).members_of(role)
        ]
        for each in bound or [realm]:
            self._check(each, Operation.RBAC_ASSIGNMENT_MANAGE, role)
        if not bound:
            raise RivvenError(
                f"there is no such grouping (assignment of a role to a member) in {realm}",
                ErrorCode.RESOURCE_NOT_FOUND,
            )
        return self._build_change_command(realm, dict.fromkeys(bound, RevokeRole(role, (member,))))

    def _check(self, realm: str, right: Operation, role: str, *added: Permit) -> None:
        self._require_realm_in_tenant(realm)
        if self._administers(realm):
            return
        if self._in_policy(role):
            raise NotDelegated(
                f"you may not change or assign the role {role}, because a policy of the operator names it"
            )
        if reason := refusal_reason(map(self._held_rights, self._realms_of_roles(realm)), right, role, added):
            raise NotDelegated(reason)

    def _require_realm_in_tenant(self, realm: str) -> None:
        if self._within not in (realm, tenant_of(realm)):
            raise NotDelegated(f"the policy's object is outside of {self._within}")
        if realm != self._tenant:
            self._realms.namespace(realm)

    def _build_change_command(self, checked: str, commands: dict[str, Any]) -> ChangeRules:
        changes = tuple(
            InRealm(realm, self._realm_number(realm), command) for realm, command in commands.items()
        )
        return ChangeRules(checked, self._realms.rules_version(checked), changes)

    # -- looking up ------------------------------------------------------------------------------------------

    def _realm_number(self, realm: str) -> int:
        return (self._realms.tenant(realm) if realm == self._tenant else self._realms.namespace(realm)).number

    def _roles(self, realm: str) -> Roles:
        return self._realms.images[realm].of(Roles)

    def _acls(self, realm: str) -> Acls:
        return self._realms.images[realm].of(Acls)

    def _defines_role(self, realm: str, role: str) -> bool:
        return knows_role(self._realms.images[realm], role)

    def _realms_with_rules(self, realm: str) -> list[str]:
        """Returns a tenant or namespace, followed by those of its namespaces whose own metadata has ever
        changed. Only these can have roles or ACLs.
        """
        below = (each.name for each in self._realms.namespaces_of(realm))
        return [realm, *(each for each in below if self._realms.images[each].has_changed)]

    def _realms_of_roles(self, realm: str) -> list[str]:
        """Returns where the roles of a tenant or namespace apply: in itself, and for a tenant in its
        namespaces.
        """
        return [realm] if realm != self._tenant else [_ANY_NAMESPACE, *self._realms_with_rules(realm)]

    def _caller_roles_in(self, realm: str) -> set[str]:
        return self._caller_roles(self._roles(realm).bindings())

    def _caller_roles(self, bindings: Iterable[tuple[str, str]]) -> set[str]:
        own = {str(self._subject.principal), *(f"Group:{group}" for group in self._subject.groups)}
        return {role for role, member in bindings if member in own}

    def _owner_roles(self, realms: list[str]) -> set[str]:
        """The roles that the owner of the caller's token has through groups which the token lacks."""
        members = {f"Group:{group}" for groups in self._subject.owner_groups for group in groups}
        if not members:
            return set()
        stored = (binding for realm in realms for binding in self._roles(realm).bindings())
        return {role for role, member in (*self._from_issuers, *stored) if member in members}

    def _held_rights(self, realm: str) -> HeldRights:
        if realm not in self._standings:
            own = [] if realm in (self._tenant, _ANY_NAMESPACE) else [realm]
            made = self._standings[realm] = HeldRights(
                self._subject,
                self._tenant_roles.union(*map(self._caller_roles_in, own)),
                list(map(self._roles, [self._tenant, *own])),
                () if realm == _ANY_NAMESPACE else self._acls(realm).bindings,
                in_namespace=realm != self._tenant,
                owner_roles=self._owner_roles([self._tenant, *own]),
            )
            if made.administers and realm != _ANY_NAMESPACE:  # An operator's policy may deny Alter.
                made.administers = self._administers(realm)
        return self._standings[realm]


def _has_permission(permits: Iterable[Permit], wanted: Permit) -> bool:
    return any(_without_actions(each, wanted) != each for each in permits)


def _without_actions(permit: Permit, gone: Permit) -> Permit:
    if permit.resource != gone.resource:
        return permit
    return Permit(permit.resource, tuple(each for each in permit.actions if each not in gone.actions))
