"""Keeps the users and groups of identity providers and certificates apart from local ones.

The operator of an external source can choose any name. An external name is therefore never accepted as that
of a local user, a super user or a local group, or if it has a special meaning in rules.
"""

from __future__ import annotations

from typing import Protocol

from msgspec import Struct

from rivven.identity.jwt_format import quote_untrusted
from rivven.identity.users import Users
from rivven.types import ANONYMOUS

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


class ExternalNames(Struct, frozen=True):
    """Checks the names from all external sources by the same rules."""

    local: LocalNames

    def problem(self, user: str, groups: tuple[str, ...] = ()) -> str | None:
        """Returns why these prefixed user and group names are refused, for the operator, or None."""
        if len(groups) > GROUPS_MAX:
            return f"member of more than {GROUPS_MAX} groups"
        problem = self._problem_of("user", user)
        return problem or next(filter(None, (self._problem_of("group", name) for name in groups)), None)

    def _problem_of(self, what: str, name: str) -> str | None:
        if not name or len(name) > NAME_CHARACTERS_MAX:
            return (
                f"the {what} name {quote_untrusted(name)} is not 1 to {NAME_CHARACTERS_MAX} characters long"
            )
        if name in RESERVED or not name.isprintable() or name != name.strip():
            return f"the {what} name {quote_untrusted(name)} means something else here"
        if self.local.is_user(name):
            return f"the {what} name {quote_untrusted(name)} is that of a local user"
        if self.local.is_super_user(name):
            return f"the {what} name {quote_untrusted(name)} is that of a super user"
        if self.local.is_group(name):
            return f"the {what} name {quote_untrusted(name)} is that of a local group"
        return None
