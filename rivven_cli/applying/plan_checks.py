"""Checks a whole plan of `rivven apply`: that it exceeds no quota, leaves an administrator, and removes no
deny ACL unnoticed."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, NamedTuple

from rivven.core.permission_actions import Permit, grants_of, parse_member
from rivven.types import Operation, ResourceType
from rivven_cli.applying.access import (
    AclHandler,
    MemberHandler,
    RoleHandler,
    UserHandler,
    is_suspended,
    rule_of,
)
from rivven_cli.applying.resources import ApplySite, Members, PlannedChange, ResourceKey
from rivven_client.admin import rest, security
from rivven_client.failures import ClientFailed, FailureKind

if TYPE_CHECKING:
    from rivven_shared.admin_answers import UserInfo

Things = Mapping[ResourceKey, Members]


class RightsView(NamedTuple):
    """The users, role memberships and cluster rights of one cluster state. Principals use ACL spelling."""

    users: dict[str, Members]
    roles: dict[str, set[str]]
    """The roles of each user or group, all written as principals."""
    granted: set[str]
    """The principals that may alter the cluster."""
    denied: set[str]

    def names(self, principal: str) -> set[str]:
        """Returns every principal that applies to a user or group: itself, `User:*`, its groups and roles."""
        own = {
            principal,
            "User:*",
            *(f"Group:{name}" for name in self.users.get(principal, {}).get("groups", ())),
        }
        return own.union(*(self.roles.get(name, ()) for name in own))

    def administers(self, principal: str, others: set[str]) -> bool:
        names = self.names(principal)
        return bool(names & (self.granted | others)) and not names & self.denied


def _rights_view(things: Things, site: ApplySite) -> RightsView:
    """Collects the users, role memberships and cluster rights among the resources `things`.

    Roles and ACLs of a namespace are left out, because they make nobody a tenant's administrator.
    """
    view = RightsView({}, {}, set(), set())
    for key, members in things.items():
        if key.kind == "user" and members.get("enabled", True):
            view.users[f"User:{key.name}"] = members
        # A membership's name is `ROLE MEMBER`. It gives nothing if its role is not among `things`.
        elif key.kind == "member" and ResourceKey("role", key.realm, key.name.partition(" ")[0]) in things:
            role, _, member = key.name.partition(" ")
            if not is_suspended(members):
                view.roles.setdefault(member, set()).add(f"Role:{role}")
        elif key.kind == "role" and key.realm == site.tenant:
            permits = (Permit(each["resource"], tuple(each["actions"])) for each in members["permissions"])
            for operation, pattern in (grant for permit in permits for grant in grants_of(permit)):
                # An administrator is whoever may alter the cluster.
                if pattern.resource_type is ResourceType.CLUSTER and operation in (
                    Operation.ALTER,
                    Operation.ALL,
                ):
                    view.granted.add(f"Role:{key.name}")
        elif key.kind == "acl" and not site.tenant:
            rule = rule_of(key)
            if rule.resource_type == "cluster" and rule.operation in ("alter", "all"):
                (view.granted if rule.permission == "allow" else view.denied).add(rule.principal)
    return view


def check_rights(site: ApplySite, changes: Iterable[PlannedChange]) -> None:
    """Checks a plan's changes to rights, and raises ValueError if no administrator would remain.

    A change that frees somebody from a deny ACL is marked as needing --allow-delete.
    """
    changes = [
        each
        for each in changes
        if each.key.kind in ("user", "role", "member") or _is_about_the_cluster(each.key)
    ]
    # A new ACL may deny cluster access. In the root, so may joining a role that has such a denial.
    denying = ("acl",) if site.tenant else ("acl", "member")
    taking = [each for each in changes if each.before is not None or each.key.kind in denying]
    if not taking:
        return
    users, before = UserHandler(site), dict[ResourceKey, Members]()
    beyond_a_namespace = site.realm == site.tenant or any(each.key.kind == "user" for each in taking)
    for handler in (RoleHandler(site), MemberHandler(site), AclHandler(site)):
        before |= handler.present(())
    if beyond_a_namespace:
        before |= users.present(())
    after = before | {each.key: each.after for each in changes}
    for each in changes:
        # Nobody can log in as a new user without a password.
        if each.wanted is None or (
            each.key.kind == "user" and not each.before and "password" not in each.after
        ):
            after.pop(each.key)
    old = _rights_view(before, site)
    rules = [rule_of(key) for key in before if key.kind == "acl"]
    if beyond_a_namespace:
        _require_an_administrator(site, users.known, old, _rights_view(after, site))
        if site.tenant:
            for namespace in rest.list_namespaces(site.api):
                rules += security.list_rules(site.connection(namespace["name"]), [{"permission": "deny"}])
    _mark_lifted_denials(site, taking, old, {rule.principal for rule in rules if rule.permission == "deny"})


def _is_about_the_cluster(key: ResourceKey) -> bool:
    return key.kind == "acl" and rule_of(key).resource_type == "cluster"


def _require_an_administrator(
    site: ApplySite, known: dict[str, UserInfo], old: RightsView, new: RightsView
) -> None:
    question = {"action": "ALTER", "resource": "cluster"}
    holders = rest.who_can(site.api, query=question, realm=site.tenant)["holders"]
    everybody = [parse_member(each["principal"]) for each in holders]
    supers = {f"User:{name}" for name, user in known.items() if user["super_user"]}
    others: set[str] = set()  # Administrators by configuration or policy, which apply leaves alone.
    for principal in sorted(everybody, key=lambda name: (name != "User:*", name)):
        if not old.administers(principal, others):
            others.add(principal)

    def administrators(view: RightsView, candidates: Iterable[str]) -> list[str]:
        return [name for name in candidates if name in supers or view.administers(name, others)]

    # Principals from a certificate or an identity provider count only if no local user is an administrator.
    outside = [name for name in everybody if name.removeprefix("User:") not in known]
    local = administrators(old, old.users)
    if (local or outside) and not administrators(new, [*new.users, *(() if local else outside)]):
        last = ", ".join((local or outside)[:5])
        raise ValueError(f"the last administrator would be removed or disabled: {last}")


def _mark_lifted_denials(
    site: ApplySite, changes: list[PlannedChange], old: RightsView, denied: set[str]
) -> None:
    policies = [] if site.tenant else rest.list_policies(site.api)
    forbidding = "".join("".join(each["text"].split()) for each in policies if each["effect"] == "forbid")
    for change in changes:
        kind, _, name = change.key
        left: set[str] = set()
        if kind == "user" and change.before and change.wanted:
            groups = set(change.before["groups"]) - set(change.after["groups"])
            left = left.union(*(old.names(f"Group:{group}") for group in groups))
        elif kind in ("role", "member") and change.wanted is None:
            left = {f"Role:{name.partition(' ')[0]}"}
        for principal in sorted(left - {"User:*"}):
            word, _, own = principal.partition(":")
            if (
                principal in denied
                or f"{word}::{json.dumps(own, ensure_ascii=False)}".replace(" ", "") in forbidding
            ):
                change.needs, change.note = "denials", f"something is denied to {principal}"


def check_quotas(site: ApplySite, planned: Mapping[ResourceKey, PlannedChange]) -> None:
    """Raises ValueError if the resources that a plan adds would exceed a tenant's or namespace's quota.

    Planned deletions free no room, because they run after the additions.
    """
    added: dict[str, Counter[str]] = {}
    for (kind, realm, _), change in planned.items():
        if realm and change.wanted and kind in ("topic", "queue", "user", "namespace"):
            partitions = change.after.get("partitions", 1) - (change.before or {}).get("partitions", 0)
            counts = {f"{kind}s": int(change.before is None), "partitions": partitions * (kind == "topic")}
            for name in {realm, realm.partition("/")[0]}:
                added.setdefault(name, Counter()).update(change.wanted.more.get("adds", counts))
    for realm, more in added.items():
        try:
            if site.tenant:  # Asking leaves no denial.
                site.require(realm, "DESCRIBE")
            tenant, _, short = realm.partition("/")
            found = (
                rest.get_namespace(site.api, tenant, short) if short else rest.get_tenant(site.api, tenant)
            )
            quotas, used = found["quotas"], found["used"]
        except ClientFailed as failure:
            if failure.kind not in (FailureKind.NOT_FOUND, FailureKind.DENIED, FailureKind.SETTINGS):
                raise
            quotas, used = {}, {"namespaces": 1, "users": 1}  # the usage of a new tenant
        own = planned.get(ResourceKey("namespace" if "/" in realm else "tenant", realm, realm))
        if own is not None:
            quotas = own.after.get("quotas", quotas)
        for name, count in (+more).items():
            if (total := used.get(name, 0) + count) > quotas.get(name, total):
                raise ValueError(f"{realm} would have {total} {name}, and its quota is {quotas[name]}")
