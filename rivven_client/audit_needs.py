"""Finds the grants, tokens and users that are not safe to revoke, although the trail may show no use of them.

The facts are the rows of `GET /v1/audit/needs`. Revoking can do harm in three ways:

1. It lets somebody in, because a Deny or a `forbid` names a role that a member loses. A deleted user's
   name loses its roles and groups, and may be taken again.
2. It lets everybody in, because a resource loses its last ACL under `allow_everyone_if_no_acl_found`.
3. It stops a *setting*, which is something stored that later acts with a user's rights.

Any set of unused things may be revoked at once. So a setting keeps every grant that could serve it, and not
just one. And an ACL counts as spare only beside another one that the report does not call unused.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import NamedTuple

from rivven_client.audit_uses import IMPLIED
from rivven_client.calls import Item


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

    def wider(self) -> Iterator[_Resources]:
        """Yields every other pattern that includes this one."""
        longest = len(self.resource) - self.prefix
        return (_Resources(self.resource[:length], True) for length in range(1, longest + 1))


def overlap(one: Item, other: Item) -> bool:
    """Whether two grants or needs apply in a common namespace. An empty namespace stands for all."""
    return not one["namespace"] or other["namespace"] in ("", one["namespace"])


def _serves(grant: Item, rights: Iterable[Item]) -> bool:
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


def _key(grant: Item) -> tuple[str, ...]:
    return grant["kind"], grant["namespace"], grant["holder"], grant["name"]


class Objections:
    """The reasons not to revoke each grant, token and user. `needs` are the broker's facts."""

    def __init__(self, needs: Iterable[Item], grants: Sequence[Item], users: Iterable[Item]) -> None:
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
        self._named_by_policy = {need["holders"][0] for need in self._of_kind("permit", "condition")}
        self._found: dict[tuple[str, ...], Objection] = {}
        self.denying_roles: set[str] = set()
        """The roles whose deletion would take a denial from some member."""
        # The first objection to a thing stands, so the certain ones come first.
        for need in self._of_kind("denial"):
            self._keep_members(need, Objection(need["reason"]))
        for need in self._of_kind("setting"):
            self._keep_login(need, need["holders"], Objection(need["reason"]))
        for need in self._of_kind("condition"):
            self._keep_members(need, Objection(need["reason"], certain=False))
        for need in self._of_kind("name"):
            self._found.setdefault(("user", need["holders"][0]), Objection(need["reason"], certain=False))
        self._keep_possible_runners()

    def to_grant(self, grant: Item) -> Objection | None:
        return self._found.get(_key(grant))

    def to_token(self, token_id: str, owner: str) -> Objection | None:
        return self._found.get(("token", token_id)) or self._found.get(("tokens of", owner))

    def to_user(self, user: str) -> Objection | None:
        return self._found.get(("user", user))

    def unrecorded_rights(self, grant: Item) -> list[Item]:
        """Returns the requests that need this grant too, although their decisions do not say so."""
        alters_cluster = [{"actions": ["alter"], "resource": "cluster", "prefix": False}]
        if "internal" not in self._needs or not _serves(grant, alters_cluster):
            return []
        return [each for need in self._needs["internal"] if overlap(grant, need) for each in need["rights"]]

    def to_last_acls(self, spare: Sequence[Item], used: Iterable[Item]) -> list[Objection | None]:
        """Returns for each of the `spare` ACLs whether revoking them all would open its resource.

        A wider ACL keeps a resource closed even if it is spare itself, because the widest is never let go.
        """
        if "open" not in self._needs:
            return [None] * len(spare)
        staying = {_Resources.of(acl["allows"][0]) for acl in used}
        staying.update(_Resources.of(need["rights"][0]) for need in self._of_kind("closed"))
        patterns = [_Resources.of(acl["allows"][0]) for acl in spare]
        present = staying.union(patterns)
        found: list[Objection | None] = []
        for names in patterns:
            if names in staying or not present.isdisjoint(names.wider()):
                found.append(None)
            else:
                what = names.resource + "*" * names.prefix
                found.append(
                    Objection(f"no ACL in use or Deny covers {what}, which is open to all without one")
                )
        return found

    def _of_kind(self, *kinds: str) -> Iterator[Item]:
        return (need for kind in kinds for need in self._needs.get(kind, ()))

    def _keep_members(self, need: Item, objection: Objection) -> None:
        """Keeps the memberships of the role or group that a need names."""
        [named] = need["holders"]
        if named.startswith("group:"):
            self._keep_users(named, named, objection)
        for role in self._members if named == "role:*" else [named]:
            for membership in self._members.get(role, ()):
                if overlap(need, membership):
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
        for grant in self._serving(need, {*holders, "user:*"}, need["rights"]):
            self._found.setdefault(_key(grant), objection)
        # A role in a token's scope lets a request pass by its permissions, and needs no membership.
        for role in need["scope_roles"]:
            for grant in self._rights_of(role, need, need["rights"]):
                if grant["kind"] == "permission":
                    self._found.setdefault(_key(grant), objection)

    def _rights_of(self, holder: str, need: Item, rights: Sequence[Item]) -> list[Item]:
        return [each for each in self._held.get(holder, ()) if overlap(need, each) and _serves(each, rights)]

    def _serving(self, need: Item, holders: Collection[str], rights: Sequence[Item]) -> Iterator[Item]:
        """Yields the ACLs, memberships and permissions that may give the holders one of the rights."""
        for holder in holders:
            yield from self._rights_of(holder, need, rights)
            for membership in self._held.get(holder, ()):
                if membership["kind"] == "role" and overlap(need, membership):
                    of_role = self._rights_of(membership["name"], need, rights)
                    yield from of_role
                    if of_role or membership["name"] in self._named_by_policy:
                        yield membership

    def _keep_possible_runners(self) -> None:
        """For a source whose runner is unknown, keeps all who may use its transactional id."""
        if "runner" not in self._needs:
            return
        logins = {holder: [holder] for holder in self._held if holder.startswith(("user:", "group:"))}
        logins |= {who: [who, *groups] for who, groups in self._groups_of.items()}
        for need in self._needs["runner"]:
            objection = Objection(need["reason"], certain=False)
            its_id = [each for each in need["rights"] if each["resource"].startswith("transactional-id:")]
            for who, holders in logins.items():
                names = {*holders, "user:*"}
                if not names.isdisjoint(need["holders"]) or any(self._serving(need, names, its_id)):
                    self._keep_login(need, holders, objection)
                    self._found.setdefault(("tokens of", who), objection)
