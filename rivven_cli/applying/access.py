"""`rivven apply` handlers for users, roles, role members and ACLs."""

from __future__ import annotations

import json
import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict, astuple
from pathlib import Path
from typing import Annotated, Literal

from msgspec import Meta

from rivven.cluster.metadata.acls import NAME_CHARACTERS_MAX
from rivven.cluster.metadata.roles import DESCRIPTION_LENGTH_MAX, PERMISSIONS_MAX
from rivven.cluster.metadata.users import check_group, settings_in
from rivven.config.amounts import truth_of
from rivven.core.actions import Permit, check_role_name, grants_of, only_in_tenants, parse_member
from rivven.identity.passwords import GENERATED_ITERATIONS, require_complexity
from rivven.identity.users import check_user_name
from rivven.protocol.scram import ScramMechanism
from rivven.text import is_address
from rivven_cli.actions import RESOURCE_TYPES, parse_principal
from rivven_cli.applying.things import (
    ApplySite,
    FileEntry,
    Handler,
    LoginEntry,
    Members,
    PlannedChange,
    ThingKey,
    WantedThing,
    filled,
)
from rivven_cli.commands.acl import rules_of_words
from rivven_cli.output import warn
from rivven_cli.unheard import revoking
from rivven_client import rest, security, trials
from rivven_client.failures import NotAllowed, Refused
from rivven_client.security import Rule
from rivven_shared.rule_names import doubt_about_principal, doubt_about_resource, never_matches

Actions = Annotated[list[str], Meta(min_length=1)]


def _judge(doubt: str, wanted: WantedThing, stored: bool) -> None:
    """Refuses a new rule that can never match. A stored one only gets a warning, so old files still apply."""
    if doubt and not stored:
        raise ValueError(never_matches(doubt))
    if doubt:
        warn(f"{wanted.where}: {never_matches(doubt)}")


def _worth_exporting(what: str, doubt: str) -> bool:
    """Another cluster would refuse the whole file for one rule that can never match."""
    if doubt:
        warn(f"the file leaves out {what}, because {never_matches(doubt)}")
    return not doubt


class UserFileEntry(LoginEntry, frozen=True, kw_only=True):
    groups: list[str] | None = None
    enabled: bool | str | None = None
    iterations: Annotated[int, Meta(ge=4096, le=1_000_000)] | None = None


class MovedUserEntry(UserFileEntry, frozen=True, kw_only=True):
    """The user of a `KafkaUser`. Its clients may have a password that Strimzi has generated."""


def _looks_generated(password: str) -> bool:
    """Whether a password is like Strimzi's: 32 or more random letters and digits."""
    return bool(re.fullmatch("[A-Za-z0-9]{32,256}", password)) and len(set(password)) >= 16


class UserHandler(Handler):
    kind, section, entry = "user", "users", UserFileEntry

    def __init__(self, site: ApplySite) -> None:
        super().__init__(site)
        self.known: dict[str, Members] = {}
        """All users as the Admin API lists them, after `present`."""

    def wanted(self, entry: UserFileEntry, folder: Path) -> Iterator[WantedThing]:
        check_user_name(entry.name)
        members = entry.given("iterations")
        if entry.groups is not None:
            for group in entry.groups:
                check_group(group)
            members["groups"] = list(settings_in(entry.groups).groups)
        if entry.enabled is not None:
            members["enabled"] = truth_of(entry.enabled)
            if not isinstance(members["enabled"], bool):
                raise ValueError("enabled must be true or false")
        key = ThingKey(self.kind, self.site.tenant, entry.name)
        password = entry.password(folder)
        if entry.iterations and password is None:
            raise ValueError("iterations needs password_file or password_env, to hash the password with them")
        generated = isinstance(entry, MovedUserEntry) and _looks_generated(password or "")
        yield WantedThing(key, members, password=password, more={"generated": generated})

    def present(self, keys: Collection[ThingKey] | None) -> dict[ThingKey, Members]:
        self.known = {each["name"]: each for each in rest.list_users(self.site.api)}
        return {
            ThingKey(self.kind, self.site.tenant, name): {
                "groups": sorted(each["groups"]),
                "enabled": each["enabled"],
            }
            for name, each in self.known.items()
            if keys is not None or each["source"] != "file"
        }

    def complete(self, wanted: WantedThing, before: Members | None) -> None:
        if before is not None and "iterations" in wanted.members:
            rounds, asked = self.known[wanted.key.name]["mechanisms"].values(), wanted.members["iterations"]
            before["iterations"] = max(set(rounds) - {asked}, default=asked)
        if wanted.password is not None:
            api, name = self.site.api, wanted.key.name
            if before is None or not rest.compare_password(api, name, wanted.password)["same"]:
                wanted.members["password"] = "(new)"  # noqa: S105 - what the diff shows
                if wanted.more["generated"]:
                    wanted.members["iterations"] = GENERATED_ITERATIONS

    def check(self, change: PlannedChange, planned: Mapping[ThingKey, PlannedChange]) -> None:
        self.site.require(self.site.tenant)
        if change.before is not None and self.known[change.key.name]["source"] == "file":
            raise ValueError("the user is in the users file, and is changed there")
        if change.wanted and change.wanted.password and "password" in change.differing:
            if not change.wanted.more["generated"]:
                require_complexity(change.wanted.password)
        elif "iterations" in change.differing:
            change.note = "its sessions end"
        elif change.before is None:
            change.note = "nobody knows its password until `rivven user passwd`"
        if change.before is None:
            with suppress(Refused):  # An older node lacks the route.
                rights = security.user_rights(self.site.api, change.key.name, change.after.get("groups", ()))
                notes = [change.note, *(f"already applies: {right}" for right in rights)]
                change.note = "; ".join(filter(None, notes))

    def make(self, changes: Sequence[PlannedChange]) -> None:
        [change], api = changes, self.site.api
        name, new = change.key.name, change.differing
        if change.wanted is None:
            rest.delete_user(api, name)
            return
        # Only Kafka's API takes a number of rounds. Until that call, a new user has a random password.
        rounds = change.after.get("iterations")
        password = {"password": None if rounds else change.wanted.password}
        if change.before is None:
            rest.create_user(api, body={"name": name, "groups": new.get("groups", []), **password})
            if new.get("enabled") is False:
                rest.change_user(api, name, body={"enabled": False})
        else:
            old, groups = set(change.before["groups"]), set(change.after["groups"])
            if new.keys() & {"groups", "enabled"}:
                moves = {"add_groups": sorted(groups - old), "remove_groups": sorted(old - groups)}
                rest.change_user(api, name, body={"enabled": new.get("enabled"), **moves})
            if "password" in new and not rounds:
                rest.put_password(api, name, body=password)
        if rounds and change.wanted.password and new.keys() & {"password", "iterations"}:
            session, mechanisms = self.site.session, [each.value for each in ScramMechanism]
            try:
                with revoking(session):
                    security.put_user(session.connection, name, change.wanted.password, mechanisms, rounds)
            except (Refused, NotAllowed):
                if change.before is None:  # The runner takes a refused creation as not made.
                    rest.delete_user(api, name)
                raise


class PermitEntry(FileEntry, frozen=True, kw_only=True):
    resource: str
    actions: Actions


def _permit_entry(given: str | PermitEntry) -> PermitEntry:
    if isinstance(given, PermitEntry):
        return given
    resource, _, actions = given.rpartition(":")
    if not actions or not resource or (resource in RESOURCE_TYPES and resource != "cluster"):
        how = "RESOURCE:ACTION,ACTION, as in topic:orders:consume, and in quotes if it has a comma"
        raise ValueError(f"{given!r} is no permission: write {how}")
    return PermitEntry(resource=resource, actions=[each.strip() for each in actions.split(",")])


class RoleFileEntry(FileEntry, frozen=True, kw_only=True):
    name: str
    description: Annotated[str, Meta(max_length=DESCRIPTION_LENGTH_MAX)] | None = None
    permissions: Annotated[list[str | PermitEntry], Meta(max_length=PERMISSIONS_MAX)] | None = None
    members: list[str] = []


class RoleHandler(Handler):
    kind, section, entry = "role", "roles", RoleFileEntry

    def __init__(self, site: ApplySite) -> None:
        super().__init__(site)
        self._sources: dict[str, str] = {}

    def wanted(self, entry: RoleFileEntry, folder: Path) -> Iterator[WantedThing]:
        realm, members = self.site.realm, entry.given("description")
        permissions = [*map(_permit_entry, entry.permissions or ())]
        for each in permissions:
            grants_of(permit := Permit(each.resource, tuple(each.actions)))
            if only_in_tenants(permit) and not realm:
                raise ValueError(f"{each.resource}:{','.join(each.actions)} is only for a tenant's roles")
        if entry.permissions is not None:
            members["permissions"] = [each.given("resource", "actions") for each in permissions]
        yield WantedThing(ThingKey(self.kind, realm, check_role_name(entry.name)), members)
        for member in entry.members:
            yield WantedThing(ThingKey("member", realm, f"{entry.name} {parse_member(member)}"), {})

    def present(self, keys: Collection[ThingKey] | None) -> dict[ThingKey, Members]:
        found = list(rest.list_roles(self.site.api, realm=self.site.realm))
        self._sources = {each["name"]: each["source"] for each in found}
        return {
            ThingKey(self.kind, self.site.realm, each["name"]): {
                "description": each["description"],
                "permissions": each["permissions"],
            }
            for each in found
        }

    def complete(self, wanted: WantedThing, before: Members | None) -> None:
        stored = {each["resource"] for each in before["permissions"]} if before else set()
        for each in wanted.members.get("permissions", ()):
            _judge(doubt_about_resource(each["resource"]), wanted, each["resource"] in stored)

    def exported(self) -> list[Members]:
        found, members = [], dict[str, list[str]]()
        for key in sorted(MemberHandler(self.site).present(None)):
            name, member = member_of(key)
            if _worth_exporting(f"{member} of {name}", doubt_about_principal(member)):
                members.setdefault(name, []).append(member)
        for (_, _, name), role in sorted(self.present(None).items()):
            own: Members = {}
            if self._sources[name] == "metadata":
                permissions = [
                    each
                    for each in role["permissions"]
                    if _worth_exporting(f"a permission of {name}", doubt_about_resource(each["resource"]))
                ]
                own = {**filled(role), "permissions": permissions}
            if own or name in members:
                found.append({"name": name, **own, **filled({"members": members.get(name)})})
        return found

    def check(self, change: PlannedChange, planned: Mapping[ThingKey, PlannedChange]) -> None:
        self.site.require(self.site.realm)
        if change.before is None and "permissions" not in change.after:
            raise ValueError("there is no such role yet, so it needs permissions")
        if (source := self._sources.get(change.key.name, "metadata")) != "metadata":
            raise ValueError(f"the role's source is {source}, so only its members can be named here")

    def make(self, changes: Sequence[PlannedChange]) -> None:
        [change], site = changes, self.site
        _, realm, name = change.key
        if change.wanted is None:
            rest.delete_role(site.api, name, realm=realm)
        elif change.before is None:
            rest.create_role(site.api, body={"name": name, **change.after}, realm=realm)
        else:
            rest.put_role(site.api, name, body=change.after, realm=realm)


def member_of(key: ThingKey) -> tuple[str, str]:
    """The role, and the member as `user:NAME` or `group:NAME`."""
    role, _, principal = key.name.partition(" ")
    return role, principal[0].lower() + principal[1:]


class MemberHandler(Handler):
    """Treats each role membership as its own resource, so that several apply sets can grant one role."""

    kind, section, entry = "member", "", FileEntry

    def wanted(self, entry: FileEntry, folder: Path) -> Iterator[WantedThing]:
        return iter(())  # Members are declared inside their role's entry.

    def present(self, keys: Collection[ThingKey] | None) -> dict[ThingKey, Members]:
        site = self.site
        return {
            ThingKey(self.kind, site.realm, f"{role['name']} {parse_member(each['member'])}"): {}
            for role in rest.list_roles(site.api, realm=site.realm)
            for each in rest.list_members(site.api, role["name"], realm=site.realm)
            if keys is not None or each["source"] == "metadata"
        }

    def complete(self, wanted: WantedThing, before: Members | None) -> None:
        _judge(doubt_about_principal(member_of(wanted.key)[1]), wanted, before is not None)

    def check(self, change: PlannedChange, planned: Mapping[ThingKey, PlannedChange]) -> None:
        self.site.require(self.site.realm)

    def make(self, changes: Sequence[PlannedChange]) -> None:
        [change], site = changes, self.site
        role, member = member_of(change.key)
        if change.wanted is None:
            rest.remove_member(site.api, role, member, realm=site.realm)
        else:
            rest.add_members(site.api, role, [member], realm=site.realm)

    def shown(self, key: ThingKey) -> str:
        return "{1} of {0}".format(*member_of(key))


class AclFileEntry(FileEntry, frozen=True, kw_only=True):
    principal: Annotated[str, Meta(max_length=NAME_CHARACTERS_MAX)]
    resource: str
    actions: Actions
    permission: Literal["allow", "deny"] = "allow"
    pattern: Literal["literal", "prefixed"] | None = None
    host: str = "*"


def rule_of(key: ThingKey) -> Rule:
    return Rule(*json.loads(key.name))


class AclHandler(Handler):
    kind, section, entry, together = "acl", "acls", AclFileEntry, 100

    def __init__(self, site: ApplySite) -> None:
        super().__init__(site)
        self._may_alter = False

    def _key(self, rule: Rule) -> ThingKey:
        return ThingKey(self.kind, self.site.namespace, json.dumps(astuple(rule), ensure_ascii=False))

    def wanted(self, entry: AclFileEntry, folder: Path) -> Iterator[WantedThing]:
        if entry.host != "*" and not is_address(entry.host):
            raise ValueError("the host of an ACL is '*' or one IP address")
        principal, allow = parse_principal(entry.principal), entry.permission == "allow"
        for rule in rules_of_words(
            principal, entry.resource, tuple(entry.actions), allow, entry.pattern, entry.host
        ):
            if rule.operation.startswith(("rbac", "manage")) or rule.operation.endswith("tokens"):
                raise ValueError(f"an ACL cannot grant this: use a role for {rule.operation}")
            yield WantedThing(self._key(rule), {})

    def present(self, keys: Collection[ThingKey] | None) -> dict[ThingKey, Members]:
        return {self._key(rule): {} for rule in security.list_rules(self.site.session.connection, [{}])}

    def complete(self, wanted: WantedThing, before: Members | None) -> None:
        _judge(rule_of(wanted.key).doubt(), wanted, before is not None)

    def exported(self) -> list[Members]:
        found: dict[tuple[str, ...], Members] = {}
        for key in self.present(None):
            rule = rule_of(key)
            odd = rule.pattern == "prefixed" and rule.resource == "*"
            if rule.resource_type not in RESOURCE_TYPES or rule.operation == "unknown" or odd:
                warn(f"a file cannot name this ACL, so it is left out: {self.shown(key)}")
                continue
            if not _worth_exporting(f"the ACL {self.shown(key)}", rule.doubt()):
                continue
            entry: Members = {"principal": rule.principal, "resource": _resource(rule)}
            if "*" in rule.resource and rule.resource != "*":
                entry |= {"resource": f"{rule.resource_type}:{rule.resource}", "pattern": rule.pattern}
            entry |= {"permission": rule.permission} | ({} if rule.host == "*" else {"host": rule.host})
            entry = found.setdefault(tuple(entry.values()), entry | {"actions": []})
            entry["actions"].append(rule.operation.upper().replace("-", "_"))
        return list(found.values())

    def check(self, change: PlannedChange, planned: Mapping[ThingKey, PlannedChange]) -> None:
        if not self._may_alter:
            trials.change_rules(self.site.session.connection)
            self._may_alter = True
        if change.wanted is None and rule_of(change.key).permission == "deny":
            change.needs = "denials"

    def make(self, changes: Sequence[PlannedChange]) -> None:
        session, rules = self.site.session, [rule_of(change.key) for change in changes]
        with revoking(session):
            if changes[0].wanted is None:
                security.delete_rules(session.connection, [asdict(rule) for rule in rules])
            else:
                security.create_rules(session.connection, rules)

    def shown(self, key: ThingKey) -> str:
        rule = rule_of(key)
        host = "" if rule.host == "*" else f" from {rule.host}"
        return f"{rule.permission} {rule.principal} {rule.operation} {_resource(rule)}{host}"

    def place(self, key: ThingKey) -> int:
        return 0 if rule_of(key).permission == "deny" else 1


def _resource(rule: Rule) -> str:
    if rule.resource_type == "cluster":
        return "cluster"
    return f"{rule.resource_type}:{rule.resource}{'*' if rule.pattern == 'prefixed' else ''}"
