"""Filters a long list of names to those that the caller may see, pausing for other requests."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from rivven.core.turns import this_turn
from rivven.rights.access import Access
from rivven.types import Operation, ResourceType

NAMES_AT_ONCE: Final = 100
"""Names about which the authorizers are asked in one go."""


async def visible_names(
    access: Access, operation: Operation, resource_type: ResourceType, names: Iterable[str]
) -> set[str]:
    """As `access.filter`, for any number of names."""
    turn, left = this_turn(), list(names)
    found = access.filter(operation, resource_type, left[:NAMES_AT_ONCE])
    for start in range(NAMES_AT_ONCE, len(left), NAMES_AT_ONCE):
        if turn.over():
            await turn.next()
        found |= access.filter(operation, resource_type, left[start : start + NAMES_AT_ONCE])
    return found
