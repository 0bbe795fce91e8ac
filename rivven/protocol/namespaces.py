"""Stored names: a topic, group or transactional id of a namespace carries that namespace's prefix. Pure.

The topic `orders` of `acme/prod` is stored as `@acme/prod.7/orders`. The number is never used again, so a
namespace that is made anew inherits nothing. Names of the root have no prefix.

A *local* name is a stored name without its prefix.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from types import MappingProxyType
from typing import Final

from rivven.protocol.exceptions import ProtocolError

_PREFIX: Final = re.compile(r"@(?:([a-z0-9-]+/[a-z0-9-]+)\.[0-9]+)?/")
_ESCAPE: Final = "@/"
"""The prefix that is added to a topic or group name outside tenants if that name would otherwise look like
one with a namespace prefix.
"""

_NONE: Final[Mapping[str, str]] = MappingProxyType({})


def prefix_for(realm: str, number: int) -> str:
    """Returns the prefix of the stored names of the namespace `realm`. The root has no prefix."""
    return f"@{realm}.{number}/" if realm else ""


def prefix_of(stored: str) -> str:
    """The prefix of the namespace that owns a stored name."""
    found = _PREFIX.match(stored)
    return found[0] if found and found[1] else ""


def realm_number_of(stored: str) -> int:
    """Returns the number of the namespace that owns a stored name. The name must be a namespace's."""
    return int(prefix_of(stored).removesuffix("/").rpartition(".")[2])


def realm_of(stored: str) -> str:
    """Returns the namespace that owns a stored name, such as `acme/prod`, or "" for a
    name outside any tenant.
    """
    found = _PREFIX.match(stored)
    return (found and found[1]) or ""


def tenant_of(realm: str) -> str:
    """Returns the tenant of a realm: `acme` for both `acme/prod` and `acme`, and "" for the root."""
    return realm.partition("/")[0]


def strip_namespace_prefix(stored: str) -> str:
    """Returns a stored name without its namespace prefix, as that namespace's clients know it."""
    found = _PREFIX.match(stored)
    return stored if found is None else stored[found.end() :]


def resembles_prefixed_name(name: str) -> bool:
    """Whether a topic or group name outside tenants looks like one with a namespace prefix, and so must be
    escaped once there is a tenant.
    """
    return _PREFIX.match(name) is not None


class ForeignName(ProtocolError):
    """Raised when a response would reveal a name that belongs to another namespace."""

    def __init__(self) -> None:
        super().__init__("an answer names something of another namespace")


class Translation:
    """Adds and removes the namespace prefix of topic, group and transactional id names, for the clients of
    one namespace.

    With an empty prefix it serves the clients outside tenants. An empty name means "none" in the protocol, so
    it stays empty and belongs to no namespace.
    """

    __slots__ = ("_imports", "aliases", "prefix")

    def __init__(self, prefix: str, imports: Mapping[str, str] = _NONE) -> None:
        """Creates the translation.

        `imports` maps the alias of each topic that is imported from another namespace to that topic's
        prefixed name.
        """
        self.prefix = prefix
        self._imports = imports or _NONE
        self.aliases = {stored: alias for alias, stored in imports.items()} or _NONE
        """The local alias of each imported topic, by its stored name: the reverse of `imports`."""

    def owns(self, stored: str) -> bool:
        """Whether a stored name belongs to this namespace."""
        return stored.startswith(self.prefix) if self.prefix else not prefix_of(stored)

    def stored(self, name: str) -> str:
        """Adds the namespace prefix to a client's group id or transactional id, or to the name of one of the
        namespace's own topics.
        """
        if self.prefix:
            return name and self.prefix + name
        return _ESCAPE + name if resembles_prefixed_name(name) else name

    def local(self, stored: str) -> str:
        """Strip this namespace's prefix from a stored name.

        Raises `ForeignName` for another namespace's name.
        """
        if self.prefix and stored.startswith(self.prefix):
            return stored[len(self.prefix) :]
        if stored and not self.owns(stored):
            raise ForeignName
        return strip_namespace_prefix(stored)

    def knows(self, stored: str) -> bool:
        """Whether a stored topic has a name in this namespace, as its own topic or as an import."""
        return self.owns(stored) or stored in self.aliases

    def stored_topic(self, name: str) -> str:
        """Returns the stored name for a topic that a client names, which may be the alias of an import."""
        return self._imports.get(name) or self.stored(name)

    def local_topic(self, stored: str) -> str:
        """Returns the name by which this namespace's clients know a stored topic: the
        reverse of `stored_topic`.
        """
        return self.aliases.get(stored) or self.local(stored)


ROOT_TRANSLATION: Final = Translation("")
"""The name translation for the clients outside tenants, which is used once a tenant exists."""
