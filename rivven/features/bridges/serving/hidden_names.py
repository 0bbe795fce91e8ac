"""Tells a bridge whether any topic or group is hidden from the user who gave its consent.

A listing just omits what a deny ACL or a policy hides, so the bridge cannot notice that by itself.

The answer depends neither on the bridge's patterns nor on the consent's. Otherwise whoever chooses them could
spell out a hidden name letter by letter.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from msgspec import Struct, json

from rivven.api.request_context import RequestContext
from rivven.core.time_slices import iterate_with_pauses
from rivven.groups.service import GroupCoordinator
from rivven.protocol.namespaces import strip_namespace_prefix
from rivven.types import Operation, ResourceType

HIDDEN_KEY: Final = "rivven.bridge.hidden"
"""The config key of that answer: a `Selection` with `*` for each kind that has a hidden name.

A node answers for the groups that it coordinates.
"""


class Selection(Struct, frozen=True):
    """Names and patterns of topics and groups."""

    topics: frozenset[str] = frozenset()
    groups: frozenset[str] = frozenset()


async def tell_hidden_patterns(context: RequestContext, coordinator: GroupCoordinator) -> str:
    """Returns the value of `HIDDEN_KEY`, for a bridge that is admitted already. Raises RivvenError."""
    names = context.names
    # No wildcard of a bridge selects a topic that begins with `__`.
    topics = [
        stored
        for stored, topic in names.topics().items()
        if names.owns(stored) and not (topic.internal or topic.kept)
        if not strip_namespace_prefix(stored).startswith("__")
    ]
    groups = [each.group_id for each in await coordinator.list_groups(names.prefix)]
    found = Selection(
        await _hiding(context, ResourceType.TOPIC, topics),
        await _hiding(context, ResourceType.GROUP, filter(names.owns, groups)),
    )
    return json.encode(found, order="deterministic").decode()


async def _hiding(context: RequestContext, kind: ResourceType, names: Iterable[str]) -> frozenset[str]:
    """Returns `*` if one of these stored names is hidden, and otherwise nothing."""
    giver = context.access.of_owner()
    async for name in iterate_with_pauses(names, 16):
        if not giver.sees(Operation.DESCRIBE, kind, name):
            return frozenset("*")
    return frozenset()
