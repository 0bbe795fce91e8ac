"""Tells whether an API token's scope limits it, for the warnings of the Admin API and the command. Pure."""

from __future__ import annotations

from collections.abc import Collection

_UNLIMITED_ENTRIES = frozenset({"*:*", "*:all", "*:admin", "role:admin"})
"""The entries of a scope that take nothing away from the owner's rights."""


def has_all_rights_of_owner(scope: Collection[str] | None) -> bool:
    return not scope or not _UNLIMITED_ENTRIES.isdisjoint(scope)
