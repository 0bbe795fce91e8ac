"""Finds a user's groups, level by level. It finds all or fails, because a missing one could escape a Deny.

`memberOf` can name a group that the server withholds: one of another domain, or one that we may not read.
Its name is known, but not who controls it. So it is deny-only wherever it lies, and so is each group that the
user is in only through it.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Final, NamedTuple

import ldap.dn
from ldap.filter import escape_filter_chars

from rivven.ldap.connection import NO_ATTRIBUTES, Connection
from rivven.ldap.entries import (
    DnParts,
    Entry,
    NoAnswer,
    OverLimit,
    Withheld,
    comparable,
    first_value,
    is_below,
)
from rivven.ldap.limits import VISITED_GROUPS_MAX
from rivven.ldap.settings import LdapSettings
from rivven.plugins import report_step

_CONDITIONS_PER_SEARCH: Final = 50

_MEMBER_ATTRIBUTES: Final = ("member", "uniqueMember")
"""The attributes from which servers make `memberOf`."""


class Groups(NamedTuple):
    """The sorted names of a user's groups."""

    granting: list[str]
    deny_only: tuple[str, ...] = ()


def find_groups(connection: Connection, settings: LdapSettings, user: Entry, name: str) -> Groups:
    """Returns the user's groups. Raises NoAnswer."""
    if settings.group_base is None:
        report_step("group_base is not set, so there are no groups")
        return Groups([])
    walk = _Walk(connection, settings, settings.group_base, user)
    granting, withheld = walk.follow(walk.find_own_groups(name), "member of")
    if not walk.visited:
        report_step(f"found no group (groups_by: {settings.groups_by})")
    deny_only = list[str]()
    while withheld:
        deny_only += withheld
        containing, withheld = walk.follow(walk.find_groups_around(withheld), "through that, member of")
        deny_only += containing
    return Groups(_names_of(granting), tuple(_names_of(deny_only)))


class _Walk:
    """Visits each group of one user once."""

    def __init__(self, connection: Connection, settings: LdapSettings, base: str, user: Entry) -> None:
        self._connection = connection
        self._settings = settings
        self._base = base
        self._user = user
        self._is_nested = settings.nested_groups and settings.member_attribute != "memberUid"
        self.visited: set[DnParts] = set()

    def find_own_groups(self, name: str) -> list[str]:
        """Returns the DNs of the groups that list the user."""
        settings = self._settings
        if settings.groups_by == "search":
            member = name if settings.member_attribute == "memberUid" else self._user.dn
            return self._search_by_members([settings.member_attribute], [member])
        # With a mistyped base, every user would be in no group.
        if self._connection.read(self._base, "(objectClass=*)", NO_ATTRIBUTES) is None:
            raise NoAnswer(f"group_base {self._base} does not exist, or cannot be read")
        return self._user.values("memberOf")

    def find_groups_around(self, withheld: list[str]) -> list[str]:
        """Returns the DNs of the groups below `group_base` that list these, whose `memberOf` is unknown."""
        return self._search_by_members(_MEMBER_ATTRIBUTES, withheld) if self._is_nested else []

    def follow(self, level: list[str], relation: str) -> tuple[list[str], list[str]]:
        """Returns the DNs of the readable groups below `group_base`, and those of all withheld groups."""
        readable, withheld = list[str](), list[str]()
        while new := self._visit(level):
            level, unread = self._find_parents(new)
            for dn in new:
                if dn in unread:
                    report_step(f"{relation} {dn}, which cannot be read and counts only for denials")
                    withheld.append(dn)
                elif is_below(dn, self._base):
                    report_step(f"{relation} {dn}")
                    readable.append(dn)
                else:
                    report_step(f"{relation} {dn}, which is outside group_base")
            relation = "nested member of"
        return readable, withheld

    def _visit(self, level: list[str]) -> list[str]:
        """Returns those of the groups that are new."""
        new = {key: dn for dn in sorted(level) if (key := comparable(dn)) not in self.visited}
        self.visited.update(new)
        if len(self.visited) > VISITED_GROUPS_MAX:
            raise NoAnswer(f"{self._user.dn} is in more than {VISITED_GROUPS_MAX} groups")
        return list(new.values())

    def _find_parents(self, groups: list[str]) -> tuple[list[str], set[str]]:
        """Returns the groups that count because they contain these, and those of these that are withheld."""
        if self._settings.groups_by == "search":
            attributes = [self._settings.member_attribute]
            return self._search_by_members(attributes, groups) if self._is_nested else [], set()
        found = self._search_folders(groups)
        parents, withheld = list[str](), set[str]()
        for dn in groups:
            entry = found.get(comparable(dn)) or self._read(dn)
            if entry is None:
                withheld.add(dn)
            elif self._is_nested:
                parents += entry.values("memberOf")
        return parents, withheld

    def _search_folders(self, groups: list[str]) -> dict[DnParts, Entry]:
        """Reads the groups of a folder together, to save round trips. A group that it misses may exist."""
        conditions_by_folder: dict[str, list[str]] = {}
        for dn in groups:
            first, *folder = ldap.dn.str2dn(dn)
            attribute, value, _ = first[0]
            conditions_by_folder.setdefault(ldap.dn.dn2str(folder), []).append(_equals(attribute, value))
        found = list[Entry]()
        for folder_dn, conditions in conditions_by_folder.items():
            if len(conditions) == 1:
                continue
            with suppress(Withheld, OverLimit):
                for any_of in _alternatives(conditions):
                    found += self._connection.search(folder_dn, any_of, ["memberOf"])
        return {comparable(entry.dn): entry for entry in found}

    def _read(self, dn: str) -> Entry | None:
        try:
            return self._connection.read(dn, "(objectClass=*)", ["memberOf"])
        except Withheld:
            return None

    def _search_by_members(self, attributes: Iterable[str], members: list[str]) -> list[str]:
        conditions = [_equals(attribute, member) for attribute in attributes for member in members]
        found = list[Entry]()
        for any_of in _alternatives(conditions):
            found += self._connection.search(self._base, any_of, NO_ATTRIBUTES)
        return [group.dn for group in found]


def _equals(attribute: str, value: str) -> str:
    return f"({attribute}={escape_filter_chars(value)})"


def _alternatives(conditions: list[str]) -> Iterator[str]:
    """Yields filters that together match what meets any of the conditions."""
    for start in range(0, len(conditions), _CONDITIONS_PER_SEARCH):
        yield f"(|{''.join(conditions[start : start + _CONDITIONS_PER_SEARCH])})"


def _names_of(groups: list[str]) -> list[str]:
    return sorted({first_value(dn) for dn in groups})
