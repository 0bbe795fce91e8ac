"""Counts the due, delayed and dead jobs of the work queues that this node coordinates.

A queue's lag includes jobs that wait for their time, so it does not tell whether the workers are behind.
The metrics and the health check use these counts instead.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple
from uuid import UUID

from msgspec import convert

from rivven.background.node import Node
from rivven.cluster.metadata.group_configs import DEAD_LETTER_TOPIC, GroupConfigs
from rivven.cluster.metadata.topic_names import GROUP_TOPIC
from rivven.cluster.metadata.topic_state import Topic
from rivven.core.time_slices import current_time_slice
from rivven.errors import RivvenError
from rivven.groups.share.group import ShareGroup, has_jobs
from rivven.groups.share.job_counts import PartitionJobs
from rivven.groups.share.waiting_jobs import OpenRecords, count_due_jobs
from rivven.http.relay.job_questions import CountJobs
from rivven.protocol.namespaces import prefix_of
from rivven.shards.sharding import shard_of

ASK_SECONDS: Final = 1.0
"""How long the coordinators of all redrives may take together. A scrape has waited for the leaders before."""

_PartitionBounds = Mapping[int, tuple[int, int]]


class TopicJobs(NamedTuple):
    """A queue's unfinished jobs in one topic."""

    due: int
    delayed: int
    """Those that wait for the time of their first delivery, or of a retry."""


class QueueBacklog(NamedTuple):
    """One queue's counts. The group has its stored name, and the topics have those of its namespace."""

    group: str
    topics: dict[str, TopicJobs]
    letter_topic: str
    dead: int | None = None
    """The dead letters that no redrive has passed. None without a dead-letter topic, or if it is unknown."""


def coordinated_queues(s: Node) -> list[ShareGroup]:
    """The share groups with jobs that this node reports."""
    if s.membership is not None and not s.membership.leased:
        return []  # Other nodes may coordinate them by now.
    groups = (group for shard in s.groups.share_groups() for group in shard.values())
    return [group for group in groups if has_jobs(s.metadata.image, group.group_id)]


async def topic_ids_of(s: Node, queues: Iterable[ShareGroup]) -> set[UUID]:
    """The topics whose offsets `measure_backlogs` needs."""
    found: set[UUID] = set()
    async for (queue,) in current_time_slice().slices(list(queues), 1):
        found.update(topic_id for topic_id, _ in queue.partitions(s.metadata.image))
        if (letters := _letter_topic(s, queue.group_id)) is not None:
            found.add(letters.topic_id)
    return found


async def measure_backlogs(
    s: Node, queues: Iterable[ShareGroup], bounds: Mapping[UUID, _PartitionBounds]
) -> list[QueueBacklog]:
    """`bounds` has the start offsets and high watermarks. A partition without them is left out."""
    found = [
        QueueBacklog(
            queue.group_id, await _count_unfinished(s, queue, bounds), _letter_name(s, queue.group_id)
        )
        async for (queue,) in current_time_slice().slices(list(queues), 1)
    ]
    deadline = asyncio.get_running_loop().time() + ASK_SECONDS
    return [each._replace(dead=await _count_dead(s, each, bounds, deadline)) for each in found]


async def _count_unfinished(
    s: Node, queue: ShareGroup, bounds: Mapping[UUID, _PartitionBounds]
) -> dict[str, TopicJobs]:
    found: dict[str, TopicJobs] = {}
    for name, partitions in queue.windows_by_topic(s.metadata.image, s.groups.steady_ms()):
        topic, names = s.metadata.image.topics.get(name), s.metadata.image.translation_for(queue.group_id)
        if topic is not None and names.knows(name) and (known := bounds.get(topic.topic_id)):
            found[names.local_topic(name)] = await _count_in_topic(partitions, known, s.clock.expiry_ms())
    return found


async def _count_in_topic(
    partitions: Mapping[int, OpenRecords], bounds: _PartitionBounds, expiry_ms: int
) -> TopicJobs:
    unfinished = delayed = 0
    due_pages: list[tuple[bytes, int]] = []
    # The group changes at every pause, so all that is read of it is read before the first.
    for index, records in partitions.items():
        if index not in bounds:
            continue
        start, end = bounds[index]
        unfinished += records.lag(start, end)
        if records.waiting is not None:
            delayed += records.waiting.count_retained_jobs(start).jobs
            due_pages += [(page, start) for page in records.waiting.pages_with_due_jobs(expiry_ms)]
    async for some in current_time_slice().slices(due_pages, 16):
        delayed -= sum(count_due_jobs(page, start, expiry_ms) for page, start in some)
    return TopicJobs(unfinished - delayed, delayed)


async def _count_dead(
    s: Node, queue: QueueBacklog, bounds: Mapping[UUID, _PartitionBounds], deadline: float
) -> int | None:
    """A letter counts until the redrives of all of the queue's topics have passed it."""
    if (letters := _letter_topic(s, queue.group)) is None or not (known := bounds.get(letters.topic_id)):
        return None
    stored = {index: range(start, end) for index, (start, end) in known.items() if start < end}
    if not stored:
        return 0
    try:
        async with asyncio.timeout_at(deadline):
            redrives = [
                await _redrive_position(s, queue.group, name, letters, stored) for name in queue.topics
            ]
    except RivvenError, TimeoutError:
        return None
    dead = sum(part.ready for redrive in redrives for part in redrive.values())  # These are held back.
    for index, offsets in stored.items():
        passed = min((each[index].end if index in each else 0 for each in redrives), default=0)
        dead += max(0, offsets.stop - max(offsets.start, passed))
    return dead


async def _redrive_position(
    s: Node, group: str, topic: str, letters: Topic, stored: Mapping[int, range]
) -> dict[int, PartitionJobs]:
    """How far a redrive has come in the partitions in which it has begun. Raises RivvenError."""
    from rivven_client.jobs.dead_letters import position_group_of  # Only a queue with letters needs it.

    name = position_group_of(group, topic)
    places = [(letters.topic_id, index) for index in stored]
    question = CountJobs(name, places, [offsets.start for offsets in stored.values()])
    answer = await s.questions.ask(_coordinator_of(s, name), question)
    return {
        index: convert(part[: len(PartitionJobs._fields)], PartitionJobs)  # A newer node may say more.
        for index, part in zip(stored, answer, strict=True)
        if part is not None
    }


def _coordinator_of(s: Node, group: str) -> int:
    topic = s.metadata.image.topics.get(GROUP_TOPIC)
    if topic is None or not topic.rows:
        return s.metadata.node_id
    return topic.rows[shard_of(group, len(topic.rows))].leader


def _letter_name(s: Node, group: str) -> str:
    return s.metadata.image.of(GroupConfigs).text(group, DEAD_LETTER_TOPIC)


def _letter_topic(s: Node, group: str) -> Topic | None:
    name = _letter_name(s, group)
    return s.metadata.image.topics.get(prefix_of(group) + name) if name else None
