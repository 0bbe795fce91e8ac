"""The newest changes of the metadata, kept in memory for programs that watch it."""

from __future__ import annotations

import asyncio
from collections import deque
from itertools import takewhile
from typing import Any, NamedTuple
from uuid import UUID

from msgspec.structs import replace

from rivven.cluster.metadata.image import ImageReplaced
from rivven.cluster.metadata.placement import RECOVERY_LEAP
from rivven.cluster.metadata.service import MetadataService
from rivven.cluster.metadata.topics import (
    TopicCreated,
    TopicDeleted,
    TopicEvent,
    TopicRenamed,
    creation_events,
)
from rivven.core.tasks import wait_for_event

KEPT_ITEMS_MAX = 10_000
"""The size limit of the feed of metadata changes, counted in events plus the partition states, ACLs and
members in them. The newest change is kept whatever its size.

Pool (Metadata): metadata changes kept for Admin API watches. Refusal: 410. Share: every watch reads the same
items. Kept in: cluster.metadata_change_feed.
"""

_HISTORY = 1 << 40
"""The amount by which the feed's index jumps at each metadata recovery, so that no index is used twice."""


class MetadataChange(NamedTuple):
    """The metadata events of one committed command. `topics` has the names of the topics that the events
    concern, which may be deleted by now.
    """

    at: int
    events: tuple[Any, ...]
    topics: dict[UUID, str]
    items: int


class ChangeFeed:
    """Buffers the metadata changes that are committed after its creation. Runs on the event loop."""

    def __init__(self, metadata: MetadataService, now_ms: int) -> None:
        self._metadata = metadata
        # A single node restarts its index at each start, so the start time keeps feed indexes unique.
        self._base = 0 if metadata.image.nodes.by_id else now_ms * 1000
        self._committed = asyncio.Event()
        self._reset()
        metadata.on_commit(self._record_commit)

    @property
    def index(self) -> int:
        """The position of the current metadata in the change feed. It jumps at a cluster recovery, because
        the recovery reuses the Raft indexes of lost entries.
        """
        recoveries = self._metadata.image.nodes.counter // RECOVERY_LEAP
        return self._base + recoveries * _HISTORY + self._metadata.index

    def since(self, index: int) -> list[MetadataChange] | None:
        """Returns the metadata changes after `index`, or None if the feed has already dropped some of them.

        `index` may come from another node that is ahead of this one.
        """
        if not self._oldest <= index <= self.index + (0 if self._base else _HISTORY // 2):
            return None
        return list(takewhile(lambda change: change.at > index, reversed(self._changes)))[::-1]

    async def wait(self, seconds: float) -> None:
        """Returns after the next metadata commit, or after `seconds`."""
        await wait_for_event(self._committed, seconds)

    def _reset(self) -> None:
        self._oldest, self._items = self.index, 0
        self._changes: deque[MetadataChange] = deque()
        self._names = {topic.topic_id: topic.name for topic in self._metadata.image.topics.values()}

    def _client_events(self, event: Any) -> tuple[Any, ...]:
        """Maps an event to the clients' view: a soft delete is a deletion, and a restore is a creation."""
        if isinstance(event, TopicRenamed) and event.kept is None:
            topic = self._metadata.image.topics_by_id.get(event.topic_id)
            return () if topic is None else creation_events(replace(topic, name=event.name))
        if isinstance(event, TopicCreated) or not isinstance(event, TopicEvent):
            return (event,)
        if event.topic_id not in self._names:
            return ()
        return (TopicDeleted(event.topic_id) if isinstance(event, TopicRenamed) else event,)

    def _record_commit(self, events: tuple[Any, ...]) -> None:
        self._committed.set()
        self._committed.clear()
        if events and isinstance(events[0], ImageReplaced):
            self._reset()
            return
        topics, items, shown = {}, len(events), []
        for event in (each for committed in events for each in self._client_events(committed)):
            shown.append(event)
            items += sum(len(getattr(event, name, ())) for name in ("rows", "bindings", "members", "uses"))
            if isinstance(event, TopicCreated):
                self._names[event.topic_id] = event.name
            if isinstance(event, TopicEvent):
                topics[event.topic_id] = self._names[event.topic_id]
            if isinstance(event, TopicDeleted):
                del self._names[event.topic_id]
        self._items += items
        while self._changes and self._items > KEPT_ITEMS_MAX:
            dropped = self._changes.popleft()
            self._oldest, self._items = dropped.at, self._items - dropped.items
        self._changes.append(MetadataChange(self.index, tuple(shown), topics, items))
