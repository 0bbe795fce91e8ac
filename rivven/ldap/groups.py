"""Finds a user's groups, level by level. It finds all or fails, because a missing one could escape a Deny."""

from __future__ import annotations

from typing import Final

from ldap.filter import escape_filter_chars

from rivven.ldap.connection import NO_ATTRIBUTES, Connection
from rivven.ldap.entries import DnParts, Entry, NoAnswer, comparable, first_value, is_below
from rivven.ldap.limits import VISITED_GROUPS_MAX
from rivven.ldap.settings import LdapSettings
from rivven.plugins import report_step

_MEMBERS_PER_SEARCH: Final = 50


def find_groups(connection: Connection, settings: LdapSettings, user: Entry, name: str) -> list[str]:
    """Returns the names of the user's groups below `group_base`. Raises NoAnswer."""
    base = settings.group_base
    if base is None:
        report_step("group_base is not set, so there are no groups")
        return []
    if settings.groups_by == "memberOf":
        # With a mistyped base, every user would be in no group.
        if connection.read(base, "(objectClass=*)", NO_ATTRIBUTES) is None:
            raise NoAnswer(f"group_base {base} does not exist, or cannot be read")
        level = user.values("memberOf")
    else:
        member = name if settings.member_attribute == "memberUid" else user.dn
        level = _search_by_members(connection, settings, base, [member])
    is_nested = settings.nested_groups and settings.member_attribute != "memberUid"
    visited: dict[DnParts, str] = {}
    relation = "member of"
    while new := {key: dn for dn in sorted(level) if (key := comparable(dn)) not in visited}:
        visited |= new
        if len(visited) > VISITED_GROUPS_MAX:
            raise NoAnswer(f"{user.dn} is in more than {VISITED_GROUPS_MAX} groups")
        for dn in new.values():
            report_step(f"{relation} {dn}" + ("" if is_below(dn, base) else ", which is outside group_base"))
        level = _parents(connection, settings, base, list(new.values())) if is_nested else []
        relation = "nested member of"
    if not visited:
        report_step(f"found no group (groups_by: {settings.groups_by})")
    return sorted({first_value(dn) for dn in visited.values() if is_below(dn, base)})


def _parents(connection: Connection, settings: LdapSettings, base: str, groups: list[str]) -> list[str]:
    if settings.groups_by == "search":
        return _search_by_members(connection, settings, base, groups)
    parents = []
    for dn in groups:
        group = connection.read(dn, "(objectClass=*)", ["memberOf"])
        if group is None:
            raise NoAnswer(f"the group {dn} cannot be read, so the groups that contain it are unknown")
        parents += group.values("memberOf")
    return parents


def _search_by_members(
    connection: Connection, settings: LdapSettings, base: str, members: list[str]
) -> list[str]:
    found = []
    for start in range(0, len(members), _MEMBERS_PER_SEARCH):
        some = members[start : start + _MEMBERS_PER_SEARCH]
        conditions = "".join(f"({settings.member_attribute}={escape_filter_chars(each)})" for each in some)
        found += [group.dn for group in connection.search(base, f"(|{conditions})", NO_ATTRIBUTES)]
    return found
