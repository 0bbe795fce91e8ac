"""Keeps the users and groups of identity providers and certificates apart from local ones.

The operator of an external source can choose any name, so no external name may gain a local one's rights:

- A user with the name of a local user or a super user is refused.
- A group with the name of a local group is *deny-only*: its denials apply to the login, its grants do not.
  A source may also state such groups itself. `Subject.owner_groups` carries them to every engine.
- A name with a special meaning in rules is refused.

Users never collide with groups, because every rule says which of the two it names.
"""

from __future__ import annotations

import unicodedata
from collections.abc import Sequence
from typing import Protocol

from msgspec import Struct

from rivven.identity.oidc.jwt_format import quote_untrusted
from rivven.identity.users import Users
from rivven.types import ANONYMOUS, GroupSets

NAME_CHARACTERS_MAX = 255
"""Longest name of a user or group, with its prefix. Access rules and the audit log must hold it.

Limit (Authentication): name from a JWT or certificate, in characters. Refusal:
`SASL_AUTHENTICATION_FAILED` (58); 401.
"""

GROUPS_MAX = 200
"""The most groups of one login, because every authorization decision may check each group.

Limit (Authentication): groups in a JWT. Refusal: `SASL_AUTHENTICATION_FAILED` (58); 401.
"""

RESERVED = frozenset({"*", ANONYMOUS.name})
"""The wildcard and the anonymous user: names with a special meaning in ACLs."""


class LocalNames(Protocol):
    """The names of local users, super users and groups."""

    def is_user(self, name: str) -> bool:
        """Whether a local user has this name, enabled or not."""
        ...

    def is_super_user(self, name: str) -> bool:
        """Whether `authorization.super_users` has a principal of any type with this name."""
        ...

    def is_group(self, name: str) -> bool:
        """Whether a local user belongs to a group with this name."""
        ...


class OwnNames(Struct, frozen=True):
    """Implements `LocalNames` over the users and the names of super users."""

    users: Users
    super_users: frozenset[str]

    def is_user(self, name: str) -> bool:
        return self.users.find(name) is not None

    def is_super_user(self, name: str) -> bool:
        return name in self.super_users

    def is_group(self, name: str) -> bool:
        return name in self.users.known_groups()


class ExternalGroups(Struct, frozen=True):
    """The groups of an external login. No group is of both kinds."""

    granting: tuple[str, ...]
    deny_only: tuple[str, ...]

    @property
    def all(self) -> tuple[str, ...]:
        return tuple(sorted({*self.granting, *self.deny_only}))

    @property
    def owner_groups(self) -> GroupSets:
        """The `Subject.owner_groups` of a login whose `Subject.groups` are `granting`."""
        return (self.all,) if self.deny_only else ()


class ExternalNames(Struct, frozen=True):
    """Checks the names from all external sources by the same rules."""

    local: LocalNames

    def split_groups(self, groups: Sequence[str], deny_only: Sequence[str] = ()) -> ExternalGroups:
        """Decides which of the prefixed groups that a source has stated may grant something."""
        granting = tuple(group for group in groups if not self.local.is_group(group))
        return ExternalGroups(granting, tuple(sorted({*groups, *deny_only}.difference(granting))))

    def login_problem(self, user: str, groups: ExternalGroups) -> str | None:
        """Returns why a login with this prefixed name is refused, for the operator, or None."""
        if len(groups.granting) + len(groups.deny_only) > GROUPS_MAX:
            return f"member of more than {GROUPS_MAX} groups"
        return self.problem(user, groups.granting)

    def problem(self, user: str, granting: tuple[str, ...] = ()) -> str | None:
        """Returns why nobody from outside may act with this name and the rights of these groups, or None.

        A session ends for that. If a group has become local, the next login has it as a deny-only one.
        """
        return self._problem_of_user(user) or next(filter(None, map(self._problem_of_group, granting)), None)

    def _problem_of_user(self, name: str) -> str | None:
        if problem := _problem_of_form("user", name):
            return problem
        if self.local.is_user(name):
            return f"the user name {quote_untrusted(name)} is that of a local user"
        if self.local.is_super_user(name):
            return f"the user name {quote_untrusted(name)} is that of a super user"
        return None

    def _problem_of_group(self, name: str) -> str | None:
        if self.local.is_group(name):
            return f"the group name {quote_untrusted(name)} is that of a local group"
        return _problem_of_form("group", name)


def _problem_of_form(what: str, name: str) -> str | None:
    if not name or len(name) > NAME_CHARACTERS_MAX:
        return f"the {what} name {quote_untrusted(name)} is not 1 to {NAME_CHARACTERS_MAX} characters long"
    if name in RESERVED or not name.isprintable() or name != name.strip():
        return (
            f"the {what} name {quote_untrusted(name)} is reserved, or contains characters that are not"
            " allowed"
        )
    return None


def fold_name(name: str) -> str:
    """Returns a form that is equal for the spellings which a directory takes for one name."""
    return unicodedata.normalize("NFKC", name).casefold().strip()
