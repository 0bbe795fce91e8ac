"""Who may log in and who may do what, as the pages of docs/secure say. It imports no product code.

Principals are written `user:ann`, `group:ops` or `role:admin`, and resources `topic:orders` or `cluster`.
The resource `tenant` is the cluster of a whole tenant, where that differs from the namespace's.
"""

from __future__ import annotations

from copy import copy
from dataclasses import dataclass, field
from functools import cache
from ipaddress import ip_address, ip_network
from typing import NamedTuple

CLIENT = ip_address("127.0.0.1")

ACTIONS = {
    "produce": {"topic": "write", "cluster": "idempotent-write", "transactional-id": "write"},
    "consume": {"topic": "read", "group": "read"},
    "create": {"topic": "create", "cluster": "create", "user": "create-tokens"},
    "delete": {"topic": "delete", "group": "delete"},
    "describe": {
        **dict.fromkeys(("topic", "group", "cluster"), "describe describe-configs"),
        **dict.fromkeys(("transactional-id", "delegation-token"), "describe"),
        "user": "describe-tokens",
    },
    "alter": {"topic": "alter alter-configs", "group": "alter-configs", "cluster": "alter alter-configs"},
    "join": {"group": "read"},
    "list": dict.fromkeys(("topic", "group", "cluster", "transactional-id"), "describe"),
    "erase": {"topic": "erase"},
}
"""The table of actions in docs/reference/cli.md."""

IMPLIED_BY = {"describe": ("read", "write", "delete", "alter"), "describe-configs": ("alter-configs",)}


class Permission(NamedTuple):
    resource: str
    action: str

    def operations(self, kind):
        return ["all"] if self.action == "*" else ACTIONS[self.action].get(kind, "").split()

    def allows(self, operation, resource):
        held = self.operations(kind_of(resource))
        return covers(self.resource, resource) and any(includes(each, operation) for each in held)


BUILT_IN = {
    "admin": [Permission("*", "*")],
    "producer": [Permission("topic:*", "produce"), Permission("transactional-id:*", "produce")],
    "consumer": [Permission("topic:*", "consume"), *(Permission("group:*", a) for a in ("join", "describe"))],
    "readonly": [Permission("*", "describe"), Permission("*", "list")],
}


class Rule(NamedTuple):
    """An ACL or a Cedar policy."""

    allow: bool
    principal: str
    resource: str
    operation: str
    host: str = "*"

    def matches(self, principals, operation, resource):
        if self.principal not in principals or not covers(self.resource, resource):
            return False
        if self.host != "*" and CLIENT not in ip_network(self.host):
            return False
        return includes(self.operation, operation) if self.allow else self.operation in ("all", operation)


@dataclass
class User:
    password: str
    in_file: bool
    groups: set[str]
    roles: set[str] = field(default_factory=set)
    """Those that the users file gives."""
    enabled: bool = True


@dataclass(eq=False)
class Credential:
    kind: str
    """One of password, directory, jwt, certificate, api-token, delegation-token and exchanged-token."""
    user: str
    local: bool
    """Whether it depends on a user of the broker."""
    claimed_groups: frozenset[str] = frozenset()
    scope: list[Permission | str] | None = None
    """A text names a role."""
    origin: Credential | None = None
    """What it is refused with."""
    early: bool = False
    """It was made before its owner."""
    fixed_groups: frozenset[str] | None = None
    """An exchanged token of a local user states these, and is refused while the user has others."""
    of_directory: bool = False
    """Whether its user is the directory's. A local user of that name is somebody else."""
    first_groups: frozenset[str] = frozenset()
    """Those that a directory user had when this token was made."""
    ended: bool = False

    @property
    def is_token(self):
        return self.kind.endswith("token")


@dataclass
class NamespaceRights:
    """What is stored in a tenant's second namespace."""

    roles: dict[str, list[Permission]] = field(default_factory=dict)
    grants: set[tuple[str, str]] = field(default_factory=set)
    acls: set[Rule] = field(default_factory=set)


def kind_of(resource):
    return resource.partition(":")[0]


def covers(pattern, resource):
    return resource.startswith(pattern[:-1]) if pattern.endswith("*") else resource == pattern


def includes(allowed, operation):
    if allowed == "all":
        return operation != "erase"
    return allowed == operation or allowed in IMPLIED_BY.get(operation, ())


@cache
def parse_needs(needs, name):
    """Alternatives are joined by `|`, and their conditions by `&`. `Model.holds` has the conditions."""
    return [alternative.split(" & ") for alternative in needs.format(name=name).split(" | ")]


class Model:
    def __init__(self, in_tenant):
        self.in_tenant = in_tenant
        self.super_users = set() if in_tenant else {"sue"}
        self.users: dict[str, User] = {}
        self.roles = BUILT_IN | {"erasers": [Permission("topic:*", "erase")]}
        self.file_roles: set[str] = set()
        self.grants: set[tuple[str, str]] = set()
        """Each role that a command has given, with its member."""
        self.bindings: set[tuple[str, str]] = set()
        """The same for the roles file."""
        self.suspended: dict[str, set[str]] = {}
        """For each role that was deleted from its file, the members that commands had given it."""
        self.suspended_grants: set[tuple[str, str]] = set()
        """The grants of users who were deleted from their file. No history outlasts the grace period."""
        self.acls: set[Rule] = set()
        self.policies: set[Rule] = set()
        self.credentials: list[Credential] = []
        self.revocations: dict[str, list[Credential]] = {}
        self.denied_lines: dict[str, list[Credential]] = {}
        self.newest_groups: dict[str, frozenset[str]] = {}
        """What the newest JWT, or the directory, says of each external user."""
        self.directory: set[str] = set()
        """The users whom the directory accepts, with their prefix."""
        self.second = NamespaceRights()
        if in_tenant:
            self.roles["managers"] = BUILT_IN["admin"]

    def in_second_namespace(self):
        """The model of the other namespace. It shares the users, the policies and the tenant's managers."""
        other = copy(self)
        other.roles = BUILT_IN | {"managers": self.roles["managers"]} | self.second.roles
        other.grants = self.second.grants | {grant for grant in self.grants if grant[0] == "managers"}
        other.acls = self.second.acls
        return other

    def owned_by(self, name):
        return [credential for credential in self.credentials if credential.user == name]

    def add_user(self, name, user):
        self.users[name] = user
        if not user.in_file:
            self._revoke_suspended(f"user:{name}")
        for credential in self.owned_by(name):
            credential.local = not credential.of_directory

    def delete_user(self, name):
        """ACLs, policies and the roles file still name it."""
        if self.users.pop(name).in_file:
            self.suspended_grants |= {grant for grant in self.grants if grant[1] == f"user:{name}"}
        else:
            self._revoke_suspended(f"user:{name}")
        for rights in (self, self.second):
            rights.grants = {(role, member) for role, member in rights.grants if member != f"user:{name}"}
        for credential in self.owned_by(name):
            credential.ended |= credential.kind != "directory"

    def _revoke_suspended(self, member):
        self.suspended_grants = {grant for grant in self.suspended_grants if grant[1] != member}
        for members in self.suspended.values():
            members.discard(member)

    def grant(self, role, member):
        """It replaces a suspended membership, which was that of an earlier user or role."""
        self.suspended_grants.discard((role, member))
        self.suspended.get(role, set()).discard(member)
        self.grants.add((role, member))

    def put_in_directory(self, name, groups):
        """Adds, enables or moves a user."""
        self.directory.add(name)
        self.newest_groups[name] = groups
        for credential in self.owned_by(name):
            if credential.kind == "directory":
                credential.claimed_groups = groups

    def remove_from_directory(self, name):
        """Disables or deletes a user. No history outlasts the grace period, so a return undoes it."""
        self.directory.remove(name)

    def new_directory_token(self, kind, name, scope):
        groups = self.newest_groups[name]
        return Credential(kind, name, local=False, scope=scope, of_directory=True, first_groups=groups)

    def change_password(self, name, password):
        self.users[name].password = password
        for credential in self.owned_by(name):
            credential.ended |= credential.kind == "password"

    def disable(self, name):
        self.users[name].enabled = False
        for credential in self.owned_by(name):
            credential.ended |= credential.is_token

    def delete_role(self, name):
        del self.roles[name]
        ended = {grant for grant in self.grants | self.suspended_grants if grant[0] == name}
        members = self.suspended.pop(name, set()) | {member for _, member in ended}
        if name in self.file_roles:
            self.suspended[name] = members
        self.file_roles.discard(name)
        self.grants = self.grants - ended
        self.suspended_grants -= ended

    def is_revoked(self, credential):
        return any(credential in hit for hit in (self.revocations | self.denied_lines).values())

    def opens(self, credential):
        if credential.ended or self.is_revoked(credential):
            return False
        if credential.origin and not self.opens(credential.origin):
            return False
        user = self.users.get(credential.user)
        if credential.of_directory:
            return user is None and credential.user in self.directory
        if user is not None and credential.fixed_groups not in (None, user.groups):
            return False
        return not credential.local or (user is not None and user.enabled)

    def group_sets(self, credential):
        """A request must be allowed with each of these sets of groups."""
        if credential.user in self.users:
            groups = frozenset(self.users[credential.user].groups)
            return {groups, frozenset()} if credential.early else {groups}
        if not credential.is_token:
            return {credential.claimed_groups}
        sets = {credential.claimed_groups, self.newest_groups.get(credential.user, frozenset())}
        sets.add(credential.first_groups)
        return sets | (self.group_sets(credential.origin) if credential.origin else set())

    def holds(self, credential, condition):
        """A condition is `token`, `no-token`, or `[undenied|in-scope] OPERATION RESOURCE`."""
        if condition == "token":
            return credential.is_token
        if condition == "no-token":
            return not credential.is_token
        *only, operation, resource = condition.split()
        if only == ["in-scope"]:
            return self._in_scope(credential, operation, resource)
        if resource == "tenant":
            if self.in_tenant:
                return self._manages_tenant(credential, operation)
            resource = "cluster"
        sets = self.group_sets(credential)
        verdicts = {
            self._verdict(credential.user, groups, operation, resource, with_suspended)
            for groups in sets
            for with_suspended in (False, True)
        }
        if only == ["undenied"]:
            return "deny" not in verdicts
        return verdicts == {"allow"} and self._in_scope(credential, operation, resource)

    def _principals(self, name, groups):
        members = {"user:*", f"user:{name}", *(f"group:{group}" for group in groups)}
        roles = {role for role, member in self.grants | self.bindings if member in members}
        if name in self.users:
            roles |= self.users[name].roles
        return members | {f"role:{role}" for role in roles if role in self.roles}

    def _suspended_roles(self, principals):
        """Their denials still apply, also if the file has a namesake. One made by a command ends that."""
        paused = {role for role, member in self.grants if member in principals and role not in self.roles}
        deleted = {role for role, members in self.suspended.items() if members & principals}
        stored = self.roles.keys() - self.file_roles
        inherited = {role for role, member in self.suspended_grants if member in principals}
        return {f"role:{role}" for role in paused | (deleted - stored) | inherited}

    def _verdict(self, name, groups, operation, resource, with_suspended):
        if name in self.super_users and operation != "erase":
            return "allow"
        principals = self._principals(name, groups)
        if with_suspended:
            principals |= self._suspended_roles(principals)
        immune = "role:managers" in principals and resource == "cluster" and includes("alter", operation)
        rules = self.policies if immune else self.acls | self.policies
        if (operation, resource) == ("delete", "cluster"):  # No policy can permit it.
            rules = self.acls | {rule for rule in self.policies if not rule.allow}
        effects = {rule.allow for rule in rules if rule.matches(principals, operation, resource)}
        if False in effects:
            return "deny"
        held = (each for role in self.roles if f"role:{role}" in principals for each in self.roles[role])
        return "allow" if effects or any(each.allows(operation, resource) for each in held) else "none"

    def _in_scope(self, credential, operation, resource):
        if credential.scope is None:
            return True
        entries = (self.roles.get(each, []) if isinstance(each, str) else [each] for each in credential.scope)
        return any(each.allows(operation, resource) for entry in entries for each in entry)

    def _manages_tenant(self, credential, operation):
        if credential.is_token:  # All are made for the namespace.
            return False
        [groups] = self.group_sets(credential)
        principals = self._principals(credential.user, groups)
        forbidden = any(rule.matches(principals, operation, "cluster") for rule in self.policies)
        return "role:managers" in principals and not forbidden
