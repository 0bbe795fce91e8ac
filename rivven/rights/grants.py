"""Says in words what is granted to a name, for whoever creates a user or role, or takes access away.

It lists sources, and decides nothing: a Deny or a policy's condition may still refuse what one of them gives.
For a tenant, it looks into all namespaces.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Container, Iterable, Iterator, Sequence
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING

from rivven.cluster.metadata.acls import Acls
from rivven.cluster.metadata.image import MetadataImage
from rivven.cluster.metadata.interfaces import Image
from rivven.cluster.metadata.roles import Roles
from rivven.cluster.metadata.tokens import Tokens
from rivven.core.permission_actions import Permit
from rivven.rights.acl import describe_rule
from rivven.rights.acl_index import keys_of, principal_key
from rivven.rights.authorizer_chain import STORED_SUPER_USER, SUPER_USER, AuthorizerChain
from rivven.rights.operations import ALLOWED_BITS
from rivven.rights.roles import RoleBinding, RoleDirectory, member_text, realm_text, rules_of
from rivven.types import WILDCARD, AclBinding, Operation, PatternType, Permission, ResourceType
from rivven_shared.names import without_type

if TYPE_CHECKING:
    from rivven.rights.cedar.validated_policies import Policy

RIGHTS_LISTED_MAX = 100

MEMBERS_COMPARED = 100
"""Of a larger role, only so many members are checked for other sources, and the answer says so."""

_SUSPENDED = " (suspended)"

_SOURCES = {
    "file": "the roles file",
    "users-file": "the users file",
    "issuer": "an identity provider's settings",
    "tenant": "a grant in the whole tenant",
    "metadata": "a grant",
}


def abbreviate_lines(lines: Iterable[str], most: int = RIGHTS_LISTED_MAX) -> list[str]:
    """The first lines, and then how many more there are."""
    found = iter(lines)
    first = list(islice(found, most))
    more = sum(1 for _ in found)
    return [*first, f"{more} more"] if more else first


def source_text(binding: RoleBinding) -> str:
    """Where a membership comes from, such as ``the roles file (rbac.yaml:7)``."""
    return _SOURCES[binding.source] + (f" ({binding.where})" if binding.where else "")


class GrantFinder:
    """The grants of the root, a tenant or a namespace. Principals are written ``User:ann`` or ``Role:x``."""

    def __init__(
        self, image: Callable[[], MetadataImage], roles: RoleDirectory, chain: AuthorizerChain
    ) -> None:
        self._image = image
        self._roles = roles
        self._chain = chain

    # -- what applies to a name ------------------------------------------------------------------------------

    def of_user(self, user: str, groups: Sequence[str]) -> Iterator[str]:
        """One line for each role, ACL and policy of a user name, also through its groups and roles."""
        if f"User:{user}" in self._chain.super_users:
            yield self._describe_super_user(f"User:{user}")
        own = self._roles.roles_of(user, tuple(groups))
        yield from (f"role {role}" for role in own)
        yield from (
            f"role {role}{_SUSPENDED}" for role in self._roles.suspended_roles_of(user, tuple(groups))
        )
        members = {f"User:{user}", *(f"Group:{group}" for group in groups)}
        named = {"User:*", *members, *(f"Role:{role}" for role in own)}
        for image, in_realm in self._realm_images():
            local = set()
            if in_realm:
                local = {role for role, member in image.of(Roles).bindings() if member in members} - {*own}
            yield from (f"role {role}{in_realm}" for role in sorted(local))
            here = keys_of(named | {f"Role:{role}" for role in local})
            yield from (
                _describe_acl(rule, in_realm)
                for rule in image.of(Acls).bindings
                if principal_key(rule) in here
            )
        yield from (
            f"policy {policy.rule}" for policy in self._policies() if named & _principals_named_by(policy)
        )

    def find_named_principals(self) -> set[str]:
        """Returns every principal that an ACL or a policy names, or that has a role."""
        named = {rule.principal for image, _ in self._realm_images() for rule in image.of(Acls).bindings}
        named.update(*map(_principals_named_by, self._policies()))
        named.update(binding.member for binding in self._bindings())
        return named

    def has_denial(self, principal: str) -> bool:
        """Whether a Deny or a `forbid` names a principal."""
        rules = (rule for image, _ in self._realm_images() for rule in image.of(Acls).bindings)
        if any(rule.principal == principal and rule.permission is Permission.DENY for rule in rules):
            return True
        return any(principal in _principals_named_by(each) for each in self._policies() if not each.permits)

    def misspelling_warnings(self, principals: Collection[str]) -> Iterator[str]:
        """Warns of the new users and groups that rules miss, by a type in the name or by their capitals."""
        if not principals:
            return
        named = self.find_named_principals()
        by_lower_case = {principal.lower(): principal for principal in sorted(named)}
        for principal in principals:
            kind, _, name = principal.partition(":")
            plain = f"{kind}:{without_type(kind, name)}"
            meant = by_lower_case.get(plain.lower(), plain)
            if principal not in named and meant != principal:
                missed = f"rules for {member_text(meant)} miss the {kind.lower()} {name!r}"
                yield f"{missed}; did you mean {meant.partition(':')[2]!r}?"
            elif principal not in named and "," in name and "=" not in name:
                yield f"{name!r} is read as one {kind.lower()}; give each separately"

    def rules_naming(self, principals: Collection[str]) -> Iterator[tuple[str, str]]:
        """Yields (principal, line) for what names a user or role, and outlives it."""
        wanted = set(principals)
        for principal in sorted(wanted):
            if self._chain.super_users.get(principal) is SUPER_USER:
                yield principal, self._describe_super_user(principal)
        for binding in self._roles.configured_bindings():
            if binding.member in wanted:
                yield binding.member, f"role {binding.role}, through {source_text(binding)}"
        yield from self.acls_of(wanted)
        for policy in self._policies():
            yield from (
                (principal, f"policy {policy.rule}") for principal in wanted & _principals_named_by(policy)
            )

    def acls_of(self, principals: Collection[str]) -> Iterator[tuple[str, str]]:
        wanted = set(principals)
        for image, in_realm in self._realm_images():
            rules = (rule for rule in image.of(Acls).bindings if rule.principal in wanted)
            yield from ((rule.principal, _describe_acl(rule, in_realm)) for rule in rules)

    def memberships_of(
        self, principals: Collection[str], sources: Container[str]
    ) -> Iterator[tuple[str, str]]:
        """Yields (principal, line) for users' active stored roles, and roles' members from `sources`."""
        wanted = set(principals)
        for binding in self._roles.bindings():
            if binding.member in wanted and binding.source == "metadata":
                yield binding.member, f"role {binding.role}"
            if f"Role:{binding.role}" in wanted and binding.source in sources:
                yield f"Role:{binding.role}", f"member {member_text(binding.member)}"

    def members_of(self, role: str) -> Iterator[str]:
        for binding in self._bindings(with_suspended=True):
            if binding.role == role:
                line = f"member {member_text(binding.member)}, through {source_text(binding)}"
                if binding.source == "file" and self._roles.find(role) is None:
                    line += ", which the broker refuses at its next start while there is no such role"
                yield line + (_SUSPENDED if binding.suspended else "")

    def tokens_of(
        self,
        principals: Collection[str],
        now_ms: int,
        is_suspended: Callable[[str], bool],
        *,
        owned: bool = True,
        with_suspended: bool = True,
    ) -> Iterator[tuple[str, str]]:
        """Yields (principal, line) for the valid tokens that a user has made for others or, with `owned`,
        has itself, and for those whose scope names a role.
        """
        image: Image = self._image()
        if self._roles.in_namespace:
            image = self._image().realms.images[self._roles.realm.partition("/")[0]]
        for token in image.of(Tokens):
            mark = _SUSPENDED if is_suspended(token.token_id) else ""
            if token.state(now_ms) != "active" or (mark and not with_suspended):
                continue
            if self._roles.in_namespace and token.namespace != self._roles.realm:
                continue
            line = f"API token {token.token_id} of {member_text(str(token.owner))}{mark}"
            if str(token.owner) in principals:
                if owned:
                    yield str(token.owner), line
            elif str(token.creator) in principals:
                yield str(token.creator), f"{line}, made by {member_text(str(token.creator))}"
            for entry in token.scope or ():
                kind, _, role = entry.partition(":")
                if kind == "role" and f"Role:{role}" in principals:
                    yield f"Role:{role}", f"the scope of {line}"

    def groups_may_limit(self) -> bool:
        """Whether anybody could lose a right by being in a group."""
        for name, engine in self._chain.engines.items():
            # Any policy may look at groups, and so may an extension.
            if name not in ("acl", "rbac") and getattr(engine, "policies", True):
                return True
        return any(
            rule.permission is Permission.DENY and rule.principal.startswith(("Group:", "Role:"))
            for image, _ in self._realm_images()
            for rule in image.of(Acls).bindings
        )

    # -- what remains ----------------------------------------------------------------------------------------

    def remaining_memberships(
        self,
        role: str,
        member: str,
        groups_of: Callable[[str], Sequence[str]],
    ) -> Iterator[str]:
        """One sentence for each way in which a member has a role, or the users of a group have it."""
        names = _member_and_groups(member, groups_of)
        for binding in self._bindings():
            if binding.role != role:
                continue
            has = f"still has the role {role} through {source_text(binding)}"
            if binding.member == member:
                yield f"{member_text(member)} {has}"
            elif binding.member in names:
                yield f"{member_text(member)} {has}, as a member of {member_text(binding.member)}"
            elif member in _member_and_groups(binding.member, groups_of):
                yield f"{member_text(binding.member)} of {member_text(member)} {has}"

    def rights_of(self, role: str) -> list[AclBinding]:
        """What a role allows, by its permissions and by ACLs."""
        return [rule for rule, _ in self._allow_rules() if rule.principal == f"Role:{role}"]

    def other_sources(
        self,
        role: str,
        rights: Collection[AclBinding],
        member: str | None,
        groups_of: Callable[[str], Sequence[str]],
    ) -> Iterator[str]:
        """One sentence for each source beside `role` that gives some of `rights` to a member, or to any."""
        if not rights:
            return
        roles_by_member: dict[str, set[str]] = {}
        for binding in self._bindings():
            roles_by_member.setdefault(binding.member, set()).add(binding.role)
        members = [member] if member else sorted(each for each, own in roles_by_member.items() if role in own)
        if len(members) > MEMBERS_COMPARED:
            yield f"only {MEMBERS_COMPARED} of the {len(members)} members were checked for other sources"
        sources = self._sources_of(_Overlap(rights))
        for each in members[:MEMBERS_COMPARED]:
            if each in self._chain.super_users:
                yield f"{member_text(each)} is still a {self._describe_super_user(each)}"
            names = _member_and_groups(each, groups_of)
            others = {other for name in names for other in roles_by_member.get(name, ())} - {role}
            for name in [*names, "User:*", *(f"Role:{other}" for other in sorted(others))]:
                for source in sources.get(name, ()):
                    yield f"{member_text(each)} may keep rights of the role {role} through {source}"

    def _sources_of(self, wanted: _Overlap) -> dict[str, dict[str, None]]:
        """By principal: the roles and ACLs that allow some of what is wanted, and the policies that may."""
        found: dict[str, dict[str, None]] = {}
        for rule, source in self._allow_rules():
            if wanted.meets(rule):
                found.setdefault(rule.principal, {})[source(rule)] = None
        for policy in self._policies():
            if policy.permits:
                for principal in _principals_named_by(policy) or {"User:*"}:
                    found.setdefault(principal, {})[f"policy {policy.rule}"] = None
        return found

    # -- looking up ------------------------------------------------------------------------------------------

    def _allow_rules(self) -> Iterator[tuple[AclBinding, Callable[[AclBinding], str]]]:
        """Every Allow, with the function that names its source."""
        yield from ((rule, _describe_role) for rule in self._roles.rules()[1])
        for image, in_realm in self._realm_images():
            if self._roles.realm:  # Some permissions of a tenant's roles hold only in its namespaces.
                for role in image.of(Roles).roles.values():
                    yield from ((rule, _describe_role) for rule in as_rules(role.name, role.permits))
            source = partial(_describe_acl, in_realm=in_realm)
            yield from (
                (rule, source) for rule in image.of(Acls).bindings if rule.permission is Permission.ALLOW
            )

    def _realm_images(self) -> Iterator[tuple[Image, str]]:
        """The own metadata, and that of a tenant's namespaces with the words that say so."""
        image = self._image()
        yield image, ""
        if self._roles.realm and not self._roles.in_namespace:
            for namespace in image.realms.namespaces_of(self._roles.realm):
                yield image.realms.images[namespace.name], f" in {realm_text(namespace.name)}"

    def _bindings(self, *, with_suspended: bool = False) -> Iterator[RoleBinding]:
        yield from self._roles.listed_bindings() if with_suspended else self._roles.bindings()
        for image, in_realm in islice(self._realm_images(), 1, None):
            yield from (
                RoleBinding(*pair, "metadata", in_realm.strip()) for pair in image.of(Roles).bindings()
            )

    def _policies(self) -> Iterable[Policy]:
        if self._roles.realm:  # The policies over tenants are the operator's, and only forbid.
            return ()
        return getattr(self._chain.engines.get("cedar"), "policies", ())

    def _describe_super_user(self, principal: str) -> str:
        if self._chain.super_users[principal] is STORED_SUPER_USER:
            return "super user, until `rivven user demote`"
        return "super user, by authorization.super_users"


class _Overlap:
    """Tests whether an Allow gives any of some rights. Describe counts only where it stands alone."""

    def __init__(self, rights: Iterable[AclBinding]) -> None:
        self._names: dict[tuple[ResourceType, Operation], set[str]] = {}
        self._prefixes: dict[tuple[ResourceType, Operation], tuple[str, ...]] = {}
        by_pattern: dict[tuple[ResourceType, str, bool], set[Operation]] = {}
        for right in rights:
            by_pattern.setdefault((right.resource_type, *_pattern(right)), set()).add(right.operation)
        for (kind, name, is_prefix), operations in by_pattern.items():
            for operation in operations - {Operation.DESCRIBE} or operations:
                self._names.setdefault((kind, operation), set()).add(name)
                if is_prefix:
                    self._prefixes[kind, operation] = (*self._prefixes.get((kind, operation), ()), name)

    def meets(self, rule: AclBinding) -> bool:
        name, is_prefix = _pattern(rule)
        for (kind, operation), names in self._names.items():
            if kind is not rule.resource_type:
                continue
            if operation is not Operation.ALL and not ALLOWED_BITS[rule.operation] & 1 << operation:
                continue
            if name in names or name.startswith(self._prefixes.get((kind, operation), ())):
                return True
            if is_prefix and any(each.startswith(name) for each in names):
                return True
        return False


def as_rules(role: str, permits: Iterable[Permit]) -> list[AclBinding]:
    """A role's permissions as ACLs, with those that hold only in a namespace."""
    return [rule for rule, _ in rules_of(f"Role:{role}", permits, in_namespace=True)]


def _pattern(rule: AclBinding) -> tuple[str, bool]:
    """A rule's resource name, and whether it is a prefix. The wildcard is the empty prefix."""
    if rule.pattern_type is PatternType.PREFIXED:
        return rule.resource_name, True
    return ("", True) if rule.resource_name == WILDCARD else (rule.resource_name, False)


def _member_and_groups(member: str, groups_of: Callable[[str], Sequence[str]]) -> list[str]:
    kind, _, name = member.partition(":")
    groups = groups_of(name) if kind == "User" else ()
    return [member, *(f"Group:{group}" for group in groups)]


def _principals_named_by(policy: Policy) -> set[str]:
    return {f"{kind}:{name}" for kind, name in policy.mentions.entities if kind in ("User", "Group", "Role")}


def _describe_acl(rule: AclBinding, in_realm: str = "") -> str:
    return f"ACL {describe_rule(rule)}{in_realm}"


def _describe_role(rule: AclBinding) -> str:
    return f"the role {rule.principal.removeprefix('Role:')}"
