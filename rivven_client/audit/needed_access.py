"""Finds the grants, tokens and users that are not safe to revoke, although the trail may show no use of them.

The facts are the rows of `GET /v1/audit/needs`. Revoking can do harm in four ways:

1. It lets somebody in, because a Deny or a `forbid` names a role that a member loses. A deleted user's
   name loses its roles and groups, and may be taken again.
2. It lets everybody in, because a resource loses its last ACL under `allow_everyone_if_no_acl_found`.
3. It stops a *setting*, which is something stored that later acts with a user's rights.
4. It takes a right that requests need without a decision in the trail: a tenant's delegate must hold what it
   passes on, and a reader of a quiet topic lifts its mask only when a record comes.

Any set of unused things may be revoked at once. So a setting keeps every grant that could serve it, and not
just one. And an ACL counts as spare only beside another one that the report does not call unused.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple

from rivven_client.admin.calls import Item
from rivven_client.audit.usage import DELEGATING_ACTIONS, IMPLIED, RBAC_ACTIONS, RoleManager

_ALTER_CLUSTER: Item = {"actions": ["alter"], "resource": "cluster", "prefix": False}
_REACH_USERS: Item = {"actions": ["describe-tokens"], "resource": "user:*", "prefix": False}
_IN_ANY_NAMESPACE: Item = {"namespace": "", "tokens": (), "scope_roles": ()}
"""The fields of a need that the broker has not listed, because the grants alone show it."""


class Objection(NamedTuple):
    """A reason not to revoke something. It is not `certain` if the thing only may be needed."""

    reason: str
    certain: bool = True


class _Resources(NamedTuple):
    """One resource, or all whose names begin with a prefix."""

    resource: str
    prefix: bool

    @classmethod
    def of(cls, allowed: Item) -> _Resources:
        return cls(allowed["resource"], allowed["prefix"])

    def includes(self, other: _Resources) -> bool:
        return other.resource.startswith(self.resource) if self.prefix else other == self

    def wider_patterns(self) -> Iterator[_Resources]:
        """Yields every other pattern that includes this one."""
        longest = len(self.resource) - self.prefix
        return (_Resources(self.resource[:length], True) for length in range(1, longest + 1))


def share_a_namespace(one: Item, other: Item) -> bool:
    """Whether two grants or needs apply in a common namespace. An empty namespace stands for all."""
    return not one["namespace"] or other["namespace"] in ("", one["namespace"])


def _allows_any_right(grant: Item, rights: Iterable[Item]) -> bool:
    """Whether a grant allows one of the rights, on at least one name."""
    for wanted in rights:
        for allowed in grant["allows"]:
            implied = (IMPLIED.get(action) for action in allowed["actions"])
            if {*allowed["actions"], *implied}.isdisjoint(wanted["actions"]):
                continue
            mine, theirs = _Resources.of(allowed), _Resources.of(wanted)
            if mine.includes(theirs) or theirs.includes(mine):
                return True
    return False


def _right_on_any_resource(actions: Iterable[str]) -> Item:
    return {"actions": list(actions), "resource": "", "prefix": True}


def _key(grant: Item) -> tuple[str, ...]:
    return grant["kind"], grant["namespace"], grant["holder"], grant["name"]


class Objections:
    """The reasons not to revoke each grant, token and user. `needs` are the broker's facts.

    The trail gives `stated_groups`, each principal's last known groups, and the `role_managers`.
    """

    def __init__(
        self,
        needs: Iterable[Item],
        grants: Sequence[Item],
        users: Sequence[Item],
        stated_groups: Mapping[str, Sequence[str]] | None = None,
        role_managers: Iterable[RoleManager] = (),
    ) -> None:
        self._needs: dict[str, list[Item]] = {}
        for need in sorted(needs, key=lambda need: need["reason"]):  # The same facts give the same notes.
            self._needs.setdefault(need["kind"], []).append(need)
        self._held: dict[str, list[Item]] = {}
        self._members: dict[str, list[Item]] = {}
        for grant in grants:
            self._held.setdefault(grant["holder"], []).append(grant)
            if grant["kind"] == "role":
                self._members.setdefault(grant["name"], []).append(grant)
        self._groups_of = {
            f"user:{user['name']}": [f"group:{group}" for group in user.get("groups", ())] for user in users
        }
        """The groups of each local user."""
        self._users_in: dict[str, list[str]] = {}
        for who, groups in self._groups_of.items():
            for group in groups:
                self._users_in.setdefault(group, []).append(who)
        self.groups_today = dict(stated_groups or {})
        """The names of each user's groups. For a login from outside, they are those of its last request."""
        self.groups_today.update((f"user:{user['name']}", user.get("groups", ())) for user in users)
        self.named_by_policy = {need["holders"][0] for need in self._needs_of_kind("permit", "condition")}
        self.token_owners = {need["holders"][0] for need in self._needs_of_kind("tokens")}
        self._lifts: dict[tuple[str, str], list[Item]] = {}
        """By namespace and mask, the reads that would get other records without the right to lift it."""
        for need in self._needs_of_kind("mask"):
            lift, read = need["rights"]
            self._lifts.setdefault((need["namespace"], lift["resource"]), []).append(
                read | {"implies": False}
            )
        self._found: dict[tuple[str, ...], Objection] = {}
        self.denying_roles: set[str] = set()
        """The roles whose deletion would take a denial from some member."""
        # The first objection to a thing stands, so the certain ones come first.
        for need in self._needs_of_kind("denial"):
            self._keep_members(need, Objection(need["reason"]))
        for need in self._needs_of_kind("setting"):
            self._keep_login(need, need["holders"], Objection(need["reason"]))
        self._keep_for_role_managers(role_managers, grants)
        self._keep_for_delegates(grants)
        for need in self._needs_of_kind("condition"):
            self._keep_members(need, Objection(need["reason"], certain=False))
        for need in self._needs_of_kind("name"):
            self._found.setdefault(("user", need["holders"][0]), Objection(need["reason"], certain=False))
        self._keep_possible_runners()

    def against_grant(self, grant: Item) -> Objection | None:
        return self._found.get(_key(grant))

    def against_token(self, token_id: str, owner: str) -> Objection | None:
        return self._found.get(("token", token_id)) or self._found.get(("tokens of", owner))

    def against_user(self, user: str) -> Objection | None:
        return self._found.get(("user", user))

    def unrecorded_rights(self, grant: Item) -> list[Item]:
        """Returns the requests that need this grant too, although their decisions do not say so."""
        found: list[Item] = []
        for need in self._needs_of_kind("internal"):
            # In a tenant, a token with a scope must also prove that its Alter is not just a namespace's.
            proofs = [_ALTER_CLUSTER, _REACH_USERS] if need["namespace"] else [_ALTER_CLUSTER]
            if share_a_namespace(grant, need) and _allows_any_right(grant, proofs):
                found += need["rights"]
        for (namespace, mask), reads in self._lifts.items():
            lift = {"actions": ["unmask"], "resource": mask, "prefix": False}
            if share_a_namespace(grant, {"namespace": namespace}) and _allows_any_right(grant, [lift]):
                found += reads
        return found

    def to_last_acls(self, spare: Sequence[Item], used: Iterable[Item]) -> list[Objection | None]:
        """Returns for each of the `spare` ACLs whether revoking them all would open its resource.

        A wider ACL keeps a resource closed even if it is spare itself, because the widest is never let go.
        """
        if "open" not in self._needs:
            return [None] * len(spare)
        staying = {_Resources.of(acl["allows"][0]) for acl in used}
        staying.update(_Resources.of(need["rights"][0]) for need in self._needs_of_kind("closed"))
        patterns = [_Resources.of(acl["allows"][0]) for acl in spare]
        present = staying.union(patterns)
        found: list[Objection | None] = []
        for names in patterns:
            if names in staying or not present.isdisjoint(names.wider_patterns()):
                found.append(None)
            else:
                what = names.resource + "*" * names.prefix
                found.append(
                    Objection(f"no ACL in use or Deny covers {what}, which is open to all without one")
                )
        return found

    def _needs_of_kind(self, *kinds: str) -> Iterator[Item]:
        return (need for kind in kinds for need in self._needs.get(kind, ()))

    def _keep_members(self, need: Item, objection: Objection) -> None:
        """Keeps the memberships of the role or group that a need names."""
        [named] = need["holders"]
        if named.startswith("group:"):
            self._keep_users(named, named, objection)
        for role in self._members if named == "role:*" else [named]:
            for membership in self._members.get(role, ()):
                if share_a_namespace(need, membership):
                    self._found.setdefault(_key(membership), objection)
                    self.denying_roles.add(role)
                    self._keep_users(membership["holder"], role, objection)

    def _keep_users(self, member: str, member_of: str, objection: Objection) -> None:
        """Keeps a user, or the users of a group, because deleting a user ends its memberships."""
        reason = f"disable it instead: deleting it takes its name out of {member_of}, and {objection.reason}"
        for who in self._users_in.get(member, [member]):
            self._found.setdefault(("user", who), objection._replace(reason=reason))

    def _keep_login(self, need: Item, holders: Sequence[str], objection: Objection) -> None:
        """Keeps a login's user, the need's tokens, and every grant that gives the login one of the rights."""
        self._found.setdefault(("user", holders[0]), objection)
        for token_id in need["tokens"]:
            self._found.setdefault(("token", token_id), objection)
        self._keep_grants(need, holders, objection)

    def _keep_grants(self, need: Item, holders: Sequence[str], objection: Objection) -> None:
        """Keeps every grant that gives a login one of the need's rights."""
        for grant in self._grants_giving(need, {*holders, "user:*"}, need["rights"]):
            self._found.setdefault(_key(grant), objection)
        # A role in a token's scope lets a request pass by its permissions, and needs no membership.
        for role in need["scope_roles"]:
            for grant in self._rights_of(role, need, need["rights"]):
                if grant["kind"] == "permission":
                    self._found.setdefault(_key(grant), objection)

    def _rights_of(self, holder: str, need: Item, rights: Sequence[Item]) -> list[Item]:
        return [
            each
            for each in self._held.get(holder, ())
            if share_a_namespace(need, each) and _allows_any_right(each, rights)
        ]

    def _grants_giving(self, need: Item, holders: Collection[str], rights: Sequence[Item]) -> Iterator[Item]:
        """Yields the ACLs, memberships and permissions that may give the holders one of the rights."""
        for holder in holders:
            yield from self._rights_of(holder, need, rights)
            for membership in self._held.get(holder, ()):
                if membership["kind"] == "role" and share_a_namespace(need, membership):
                    of_role = self._rights_of(membership["name"], need, rights)
                    yield from of_role
                    if of_role or membership["name"] in self.named_by_policy:
                        yield membership

    def _user_and_groups(self, who: str, further: Iterable[str] = ()) -> list[str]:
        return [who, *(f"group:{group}" for group in (*self.groups_today.get(who, ()), *further))]

    def _keep_for_role_managers(self, managers: Iterable[RoleManager], grants: Iterable[Item]) -> None:
        """The decision about a policy or a grouping names neither the resources nor the right that passed."""
        objection = Objection("it has served to view or change the tenant's policies or groupings")
        to_manage = _IN_ANY_NAMESPACE | {"rights": [_ALTER_CLUSTER, _right_on_any_resource(RBAC_ACTIONS)]}
        scope_roles: set[str] = set()
        for manager in managers:
            self._keep_grants(to_manage, self._user_and_groups(manager.principal, manager.groups), objection)
            scope_roles.update(entry for entry in manager.scope if entry.startswith("role:"))
        for grant in grants:  # A token's scope must also contain all that it passes on.
            if grant["kind"] == "permission" and grant["holder"] in scope_roles:
                self._found.setdefault(_key(grant), objection)

    def _keep_for_delegates(self, grants: Iterable[Item]) -> None:
        """Keeps the rights that a delegate has on the resources whose permissions it may pass on."""
        actions = {action for grant in grants for each in grant["allows"] for action in each["actions"]}
        if actions.isdisjoint(DELEGATING_ACTIONS):
            return
        passed_on = list(actions.difference(RBAC_ACTIONS))
        objection = Objection("a delegate must hold the rights that it passes on")
        to_delegate = [_right_on_any_resource(DELEGATING_ACTIONS)]
        members = (holder for holder in self._held if holder.startswith(("user:", "group:")))
        for who in {*members, *self.groups_today}:
            holders = self._user_and_groups(who)
            for grant in self._grants_giving(_IN_ANY_NAMESPACE, {*holders, "user:*"}, to_delegate):
                covered = (
                    each for each in grant["allows"] if _allows_any_right({"allows": [each]}, to_delegate)
                )
                rights = [each | {"actions": passed_on} for each in covered]
                need = _IN_ANY_NAMESPACE | {"namespace": grant["namespace"], "rights": rights}
                self._keep_grants(need, holders, objection)

    def _keep_possible_runners(self) -> None:
        """For a source whose runner is unknown, keeps all who may use its transactional id."""
        if "runner" not in self._needs:
            return
        logins = {holder: [holder] for holder in self._held if holder.startswith(("user:", "group:"))}
        logins |= {who: [who, *groups] for who, groups in self._groups_of.items()}
        groups = [holder for holder in logins if holder.startswith("group:")]
        outsiders = [who for who in logins if who.startswith("user:") and who not in self._groups_of]
        for need in self._needs["runner"]:
            objection = Objection(need["reason"], certain=False)
            its_id = [each for each in need["rights"] if each["resource"].startswith("transactional-id:")]
            runners = set(need["holders"])
            for who, holders in logins.items():
                names = {*holders, "user:*"}
                if not names.isdisjoint(need["holders"]) or any(self._grants_giving(need, names, its_id)):
                    runners.add(who)
            # A login from outside may be in any group, and get its id and its topics through different ones.
            if any(who.startswith("group:") for who in runners):
                runners.update(outsiders)
            if not runners.issubset(self._groups_of):
                runners.update(groups)
            for who in runners.intersection(logins):
                self._keep_login(need, logins[who], objection)
                self._found.setdefault(("tokens of", who), objection)
