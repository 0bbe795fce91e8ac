"""Tells a bridge which patterns of its consent match a topic or group that its login may not see.

A listing just omits what a deny ACL or a policy hides, so the bridge cannot notice that by itself.

The answer has only the consent's own patterns, and the request has no argument. If a bridge could choose the
patterns, it could spell out a hidden name letter by letter.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

from msgspec import Struct, json

from rivven.api.request_context import RequestContext
from rivven.core.time_slices import iterate_with_pauses
from rivven.groups.service import GroupCoordinator
from rivven.protocol.namespaces import strip_namespace_prefix
from rivven.types import Operation, ResourceType

HIDDEN_KEY: Final = "rivven.bridge.hidden"
"""The config key of the `Selection` of those patterns. A node answers for the groups that it coordinates."""


class Selection(Struct, frozen=True):
    """Names and patterns of topics and groups."""

    topics: frozenset[str] = frozenset()
    groups: frozenset[str] = frozenset()


async def tell_hidden_patterns(context: RequestContext, coordinator: GroupCoordinator) -> str:
    """Returns the value of `HIDDEN_KEY`, for a bridge that is admitted already. Raises RivvenError."""
    names, translation = context.names, context.translation
    topics = {
        stored: strip_namespace_prefix(stored)
        for stored, topic in names.topics().items()
        if names.owns(stored) and not (topic.internal or topic.kept)
    }
    groups = {
        each.group_id: each.group_id if translation is None else translation.local(each.group_id)
        for each in await coordinator.list_groups(names.prefix)
        if names.owns(each.group_id)
    }
    # No wildcard of a bridge selects a topic that begins with `__`.
    selectable = ((stored, name) for stored, name in topics.items() if not name.startswith("__"))
    consent = context.session.credential.consent
    found = Selection(
        await _hiding(context, ResourceType.TOPIC, selectable, consent.topics if consent else ["*"]),
        await _hiding(context, ResourceType.GROUP, groups.items(), consent.groups if consent else ["*"]),
    )
    return json.encode(found, order="deterministic").decode()


async def _hiding(
    context: RequestContext, kind: ResourceType, names: Iterable[tuple[str, str]], patterns: Sequence[str]
) -> frozenset[str]:
    """Returns the patterns that match a hidden name. `names` has each as it is stored, and as it is shown."""
    prefixes = tuple(each.removesuffix("*") for each in patterns if each.endswith("*"))
    found: set[str] = set()
    async for stored, name in iterate_with_pauses(names, 16):
        if name.startswith(prefixes) and not context.access.sees(Operation.DESCRIBE, kind, stored):
            found.update(f"{each}*" for each in prefixes if name.startswith(each))
    return frozenset(found)
