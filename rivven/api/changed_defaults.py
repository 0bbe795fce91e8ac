"""Finds the topics that keep less once the broker's defaults change."""

from __future__ import annotations

import logging
from collections.abc import Iterable, Mapping

from rivven.cluster.metadata.topic_state import Topic
from rivven.core.time_slices import iterate_with_pauses
from rivven_shared.effects.effect import format_count
from rivven_shared.effects.retention import WATCHED_SETTINGS, Contents, RetentionChange

_log = logging.getLogger("rivven.api")


async def find_affected_topics(
    topics: Iterable[Topic], old: Mapping[str, str], new: Mapping[str, str]
) -> list[RetentionChange]:
    """Returns the change of each topic on which going from the defaults `old` to `new` has an effect."""
    if all(old[name] == new[name] for name in WATCHED_SETTINGS):
        return []
    found = []
    async for topic in iterate_with_pauses(list(topics), 20):
        change = RetentionChange(topic.name, {**old, **topic.configs}, {**new, **topic.configs})
        # Retention pauses in a deleted topic.
        if topic.kept is None and change.effects(Contents()):
            found.append(change)
    return found


async def log_affected_topics(
    topics: Iterable[Topic], old: Mapping[str, str], new: Mapping[str, str]
) -> None:
    """Warns in the log, because Kafka's answer to a change of settings has no room for a warning."""
    if affected := await find_affected_topics(topics, old, new):
        example = affected[0].effects(Contents())[0].text
        _log.warning("the new defaults affect %s; for one, %s", format_count(len(affected), "topic"), example)
