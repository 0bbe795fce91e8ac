"""Computes the lag of a coordinator's groups, and chooses which to report when there are too many. Pure.

A group's *lag* in a partition is the number of records that it has yet to process. `rivven_shared.lag`
defines it for a consumer group. A share group finishes records out of order, so its `OpenRecords` count the
unfinished ones.
"""

from __future__ import annotations

import heapq
from collections.abc import Generator, Mapping
from contextlib import suppress
from itertools import zip_longest
from typing import TYPE_CHECKING, NamedTuple
from uuid import UUID

from rivven.errors import RivvenError
from rivven.groups.consumer.embedded_protocol import read_assignment
from rivven.groups.events import CommittedOffset
from rivven.groups.offsets import CONSUMER
from rivven_shared.lag import LagSum, TopicBounds

if TYPE_CHECKING:
    from rivven.cluster.metadata.image import MetadataImage
    from rivven.groups.groups import GroupMachine
    from rivven.groups.share.waiting_jobs import OpenRecords

type Progress = "Mapping[int, CommittedOffset | OpenRecords]"
"""How far a group has read in a topic's partitions, by index."""


class TopicLag(NamedTuple):
    """A group's lag in one topic."""

    records: int
    group: str
    topic: str


def has_subscribed(machine: GroupMachine, group_id: str) -> bool:
    """Whether a group has or had members, and not only commits."""
    stored = machine.stored.get(group_id)
    return group_id in machine.consumer_groups or (stored is not None and bool(stored.protocol_type))


def assigned_topics(
    machine: GroupMachine, group_id: str, image: MetadataImage
) -> Generator[None, None, set[str]]:
    """Returns the topics that are assigned to a group's members, yielding after each member.

    While a classic group rebalances, they are those of its last generation.
    """
    consumers, stored = machine.consumer_groups.get(group_id), machine.stored.get(group_id)
    if consumers is not None and consumers.kind == "streams":
        return set(consumers.subscribed_topics() or ())
    topic_ids = set[UUID]()
    if consumers is not None:
        for assignment in list(consumers.assignments.values()):
            topic_ids.update(assignment.assigned)
            yield
    elif stored is not None and stored.protocol_type == CONSUMER:
        for member in stored.members:
            with suppress(RivvenError):  # The group's leader may have sent any bytes.
                topic_ids.update(read_assignment(group_id, member.assignment, image)[0])
            yield
    topics = (image.topics_by_id.get(topic_id) for topic_id in topic_ids)
    return {topic.name for topic in topics if topic is not None and not topic.kept}


def sum_topic_lag(progress: Progress, topic: TopicBounds, *, subscribes: bool = False) -> LagSum:
    """Returns a group's lag in a topic. It looks only at the partitions in `progress`."""
    own: dict[int, int | None] = {}
    for index, reached in progress.items():
        if not isinstance(reached, CommittedOffset):
            known = topic.bounds.get(index)
            own[index] = None if known is None else reached.lag(*known)
        elif reached.offset >= 0:
            own[index] = topic.lag_at(index, reached.offset)
    return topic.sum_lags(own, subscribes=subscribes)


class LargestLags:
    """Selects at most `most` consumer lags to report. Each lag is added with an `owner`, and the owners'
    largest lags are taken in turn, so that one owner's groups cannot crowd out the others.
    """

    def __init__(self, most: int) -> None:
        self._most = most
        self._heaps: dict[str, list[TopicLag]] = {}
        self._added = 0
        self.unknown = 0
        """The number of partitions whose lag is unknown, and so missing from the sums."""

    @property
    def omitted(self) -> int:
        return max(0, self._added - self._most)

    def add(self, owner: str, group: str, topic: str, lag: LagSum) -> None:
        self.unknown += lag.unknown
        if lag.known:
            self._added += 1
            heap = self._heaps.setdefault(owner, [])
            push = heapq.heappush if len(heap) < self._most else heapq.heappushpop
            push(heap, TopicLag(lag.records, group, topic))

    def kept(self) -> Generator[None, None, list[TopicLag]]:
        """Returns the lags to report. As a generator, it yields wherever other work may run."""
        kept: list[TopicLag] = []
        ordered = []
        for heap in self._heaps.values():
            ordered.append(sorted(heap, reverse=True))
            yield
        # First every owner's largest lag, then every owner's second largest, and so on.
        for rank in zip_longest(*ordered):
            kept += sorted(filter(None, rank), reverse=True)
            if len(kept) >= self._most:
                break
        return kept[: self._most]
