"""Decides whether a delegate may change a role or its members: only within its own permissions. No I/O.

For each permission of the role, an unconditional grant of the delegate must contain it, no denial may overlap
it, and the delegate's RBAC right must cover the pattern. A token's scope must allow all of that. Patterns are
literals or prefixes, so the answer is exact.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Collection, Iterable, Iterator, Sequence

from rivven.core.permission_actions import (
    BUILT_IN_ROLES,
    EVERY_NAMESPACE,
    Grant,
    Pattern,
    Permit,
    WordError,
    grants_of,
    pattern_text,
)
from rivven.rights.acl_index import keys_of, principal_key
from rivven.rights.authorizer import Subject
from rivven.rights.operations import ALLOWED_BITS, DENIED_BITS, NAMEABLE_BITS
from rivven.rights.rbac import parse_entry
from rivven.rights.roles import RoleStore
from rivven.rights.user_resources import in_request_spelling
from rivven.types import CLUSTER_NAME, WILDCARD, AclBinding, Operation, PatternType, Permission, ResourceType

_ADMINISTER = Grant(Operation.ALTER, Pattern(ResourceType.CLUSTER, CLUSTER_NAME, PatternType.LITERAL))
_OF_TENANT = frozenset({ResourceType.CLUSTER, ResourceType.USER, ResourceType.DELEGATION_TOKEN})
_OF_NAMESPACE = frozenset(
    {
        ResourceType.CLUSTER,
        ResourceType.TOPIC,
        ResourceType.GROUP,
        ResourceType.TRANSACTIONAL_ID,
        ResourceType.RULE,
    }
)


def _operations_from_bits(bits: int) -> list[Operation]:
    return [each for each in Operation if bits >> each & 1]


_GRANTED = {each: {each, *_operations_from_bits(bits)} for each, bits in ALLOWED_BITS.items()}
_DENIED = {each: _operations_from_bits(bits) for each, bits in DENIED_BITS.items()}


class _Names:
    """The name patterns of one operation and resource type. ``*`` is stored as an empty prefix."""

    def __init__(self, patterns: Iterable[Pattern]) -> None:
        self._patterns = set(map(_name_and_prefixed, patterns))
        self._sorted = sorted(name for name, _ in self._patterns)
        self._lengths = {len(name) for name, prefixed in self._patterns if prefixed}

    def contain(self, pattern: Pattern) -> bool:
        name, prefixed = _name_and_prefixed(pattern)
        return (name, prefixed) in self._patterns or any(
            (name[:length], True) in self._patterns for length in self._lengths
        )

    def overlap(self, pattern: Pattern) -> bool:
        name, prefixed = _name_and_prefixed(pattern)
        following = self._sorted[(at := bisect_left(self._sorted, name)) : at + 1]
        return self.contain(pattern) or (prefixed and any(each.startswith(name) for each in following))


def _name_and_prefixed(pattern: Pattern) -> tuple[str, bool]:
    if pattern.pattern_type is PatternType.LITERAL and pattern.name == WILDCARD:
        return "", True
    return in_request_spelling(pattern).name, pattern.pattern_type is PatternType.PREFIXED


class _Grants:
    """A set of grants or denials, indexed by implied operation and resource type."""

    def __init__(self, grants: Iterable[Grant], *, denied: bool = False) -> None:
        filed: dict[tuple[Operation, ResourceType], list[Pattern]] = {}
        for operation, pattern in grants:
            for each in (_DENIED if denied else _GRANTED)[operation]:
                filed.setdefault((each, pattern.resource_type), []).append(pattern)
        self._names = {key: _Names(patterns) for key, patterns in filed.items()}

    def has(self, operation: Operation) -> bool:
        return any(each is operation for each, _ in self._names)

    def contain(self, grant: Grant) -> bool:
        names = self._names.get((grant.operation, grant.pattern.resource_type))
        return names is not None and names.contain(grant.pattern)

    def overlap(self, grant: Grant) -> bool:
        kind = grant.pattern.resource_type
        found = (
            self._names.get((each, kind))
            for each in _GRANTED[grant.operation]
            if NAMEABLE_BITS[kind] >> each & 1
        )
        return any(names is not None and names.overlap(grant.pattern) for names in found)


class HeldRights:
    """A subject's permissions in one realm: in a namespace, or over its tenant's users and tokens.

    `stores` hold the role definitions that apply there, and `roles` names the subject's roles.
    """

    def __init__(
        self,
        subject: Subject,
        roles: Collection[str],
        stores: Sequence[RoleStore],
        acls: Iterable[AclBinding],
        *,
        in_namespace: bool,
        owner_roles: Collection[str] = (),
    ) -> None:
        self._stores = stores
        self._in_namespace = in_namespace
        self._acls: dict[str, list[AclBinding]] = {}
        for rule in acls:
            self._acls.setdefault(principal_key(rule), []).append(rule)
        names = [str(subject.principal), *(f"Group:{group}" for group in subject.groups)]
        names += [f"Role:{role}" for role in roles]
        own = [rule for name in keys_of(names) for rule in self._acls.get(name, ())]
        held = [
            _grant_from_rule(rule)
            for rule in own
            if rule.permission is Permission.ALLOW and rule.host == WILDCARD
        ]
        self._held = _Grants(
            [*held, *self.grants(each for role in roles for each in self._role_permits(role))]
        )
        # The groups of a token's owner, and their roles, only take away.
        limiting = [f"Group:{group}" for groups in subject.owner_groups for group in groups]
        limiting += [f"Role:{role}" for role in owner_roles]
        of_owner = [rule for name in limiting for rule in self._acls.get(name, ())]
        self._denied = _Grants(
            (_grant_from_rule(rule) for rule in (*own, *of_owner) if rule.permission is Permission.DENY),
            denied=True,
        )
        self._ceiling = (
            None if subject.scope is None else _Grants(self.grants(self._scope_permits(subject.scope)))
        )
        self.administers = self.holds(_ADMINISTER)
        """Whether the subject has Alter on the tenant or namespace, and so manages all its roles and ACLs."""

    def grants(self, permits: Iterable[Permit]) -> Iterator[Grant]:
        """Yields the grants that these role permissions amount to in this namespace or tenant."""
        kinds = _OF_NAMESPACE if self._in_namespace else _OF_TENANT
        for permit in permits:
            if self._in_namespace or permit.resource != EVERY_NAMESPACE:
                yield from (each for each in grants_of(permit) if each.pattern.resource_type in kinds)

    def grants_of_role(self, role: str) -> list[Grant]:
        """Returns all permissions that a role gives its members in this tenant or namespace, including those
        from ACLs that name the role.
        """
        allowed = (rule for rule in self._acls.get(f"Role:{role}", ()) if rule.permission is Permission.ALLOW)
        return [*self.grants(self._role_permits(role)), *map(_grant_from_rule, allowed)]

    def has_deny_acl_for_role(self, role: str) -> bool:
        """Whether an ACL denies something to the members of a role."""
        return any(rule.permission is Permission.DENY for rule in self._acls.get(f"Role:{role}", ()))

    def holds(self, grant: Grant) -> bool:
        within = self._ceiling is None or self._ceiling.contain(grant)
        return within and self._held.contain(grant) and not self._denied.overlap(grant)

    def may_manage_any(self, right: Operation) -> bool:
        """Whether the subject may do the role management operation `right` on at least one resource of this
        tenant or namespace.
        """
        return self.administers or (
            self._held.has(right) and (self._ceiling is None or self._ceiling.has(right))
        )

    def covers(self, right: Operation, grants: Iterable[Grant]) -> bool:
        """Whether the subject may do the role management operation `right` on every resource pattern that
        `grants` name. An administrator always may.
        """
        return self.administers or all(self.holds(Grant(right, each.pattern)) for each in grants)

    def _role_permits(self, role: str) -> Iterator[Permit]:
        yield from BUILT_IN_ROLES.get(role, ())
        for store in self._stores:
            if role in store.roles:
                yield from store.roles[role].permits

    def _scope_permits(self, entries: Iterable[str]) -> list[Permit]:
        try:
            parsed = list(map(parse_entry, entries))
        except WordError:
            return []
        return [
            each
            for entry in parsed
            for each in (self._role_permits(entry) if isinstance(entry, str) else [entry])
        ]


def refusal_reason(
    realm_rights: Iterable[HeldRights], right: Operation, role: str, added: Sequence[Permit] = ()
) -> str:
    """Returns why the subject may not change a role or its members, or "" if it may. `realm_rights` has the
    subject's permissions in each tenant or namespace where the role applies, and all of them must allow the
    change.
    """
    concerned = False
    for rights in realm_rights:
        grants = [*rights.grants_of_role(role), *rights.grants(added)]
        concerned = concerned or bool(grants)
        if rights.administers:
            continue
        if rights.has_deny_acl_for_role(role):
            return f"an ACL denies something to the role {role}"
        for grant in grants:
            if not rights.covers(right, [grant]):
                return f"it lacks {right.name} on {pattern_text(*grant.pattern)}"
            if not rights.holds(grant):
                return f"it does not hold all of {grant.operation.name} on {pattern_text(*grant.pattern)}"
    # An empty role is refused: whoever adds permissions later would not expect it to have members.
    return "" if concerned else f"the role {role} permits nothing"


def _grant_from_rule(rule: AclBinding) -> Grant:
    return Grant(rule.operation, Pattern(rule.resource_type, rule.resource_name, rule.pattern_type))
