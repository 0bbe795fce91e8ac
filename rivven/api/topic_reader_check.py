"""Finds out whether groups read a topic, for `deletion.protection=while_read`. It asks every coordinator."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Sequence
from typing import Any
from uuid import UUID

from msgspec import msgpack

from rivven.cluster.metadata.image import MetadataImage
from rivven.cluster.metadata.topic_names import GROUP_TOPIC
from rivven.cluster.metadata.topic_settings import PROTECTION, WHILE_READ
from rivven.cluster.metadata.topic_state import Topic
from rivven.cluster.peer_interfaces import Buffers, Call, PeerCalls, decoded
from rivven.core.time_slices import iterate_with_pauses
from rivven.errors import ErrorCode, RivvenError
from rivven.groups.groups import GroupMachine
from rivven.groups.offsets import CONSUMER, subscribed_topics
from rivven.groups.service import GroupCoordinator

ASK_SECONDS = 5.0
"""How long a deletion waits for coordinators that load or move."""
RETRY_SECONDS = 0.2

_Topics = list[tuple[UUID, str]]


class TopicReaders:
    """Asks the coordinators whether groups read a topic. It names no group, which could be confidential."""

    def __init__(self, node_id: int, groups: GroupCoordinator, links: PeerCalls | None) -> None:
        self._node_id = node_id
        self._groups = groups
        self._links = links

    async def refusals(self, topics: Sequence[Topic]) -> dict[UUID, RivvenError]:
        """Returns the refusal, by topic id, for each topic that a group reads or may be reading."""
        asked = [(topic.topic_id, topic.name) for topic in topics]
        try:
            async with asyncio.timeout(ASK_SECONDS):
                read, reason = await self._ask_all(asked), "a group reads the topic"
        except TimeoutError:
            read = {topic.topic_id for topic in topics}
            reason = "a coordinator does not say whether its groups read the topic; try again"
        message = f"{PROTECTION} is {WHILE_READ}, and {reason}"
        return {topic_id: RivvenError(message, ErrorCode.POLICY_VIOLATION) for topic_id in read}

    async def serve(self, body: memoryview) -> Buffers:
        """Answer another node's READERS call, which asks whether groups coordinated here read some topics."""
        return [msgpack.encode(await self._topics_read_locally(*decoded(body, tuple[list[int], _Topics])))]

    async def _ask_all(self, topics: _Topics) -> set[UUID]:
        read, left = set[UUID](), set(range(self._groups.image().topics[GROUP_TOPIC].partitions))

        async def ask(node: int, shards: list[int]) -> None:
            try:
                read.update(await self._ask(node, shards, topics))
            except RivvenError:
                await asyncio.sleep(RETRY_SECONDS)
            else:
                left.difference_update(shards)

        while left and len(read) < len(topics):
            rows, by_node = self._groups.image().topics[GROUP_TOPIC].rows, dict[int, list[int]]()
            for index in left:
                by_node.setdefault(rows[index].leader if rows else self._node_id, []).append(index)
            await asyncio.gather(*(ask(*each) for each in by_node.items()))
        return read

    async def _ask(self, node: int, shards: list[int], topics: _Topics) -> list[UUID]:
        if self._links is None or node in (self._node_id, -1):  # This node refuses a shard without a leader.
            return await self._topics_read_locally(shards, topics)
        answer = await self._links.call(node, Call.READERS, [msgpack.encode((shards, topics))], ASK_SECONDS)
        return decoded(answer, list[UUID])

    async def _topics_read_locally(self, shards: list[int], topics: _Topics) -> list[UUID]:
        since, found = self._groups.moment(), set[Any]()
        wanted = {key for topic in topics for key in topic}
        for index in shards:
            machine = await self._groups.current(index, since)
            async for group_id in iterate_with_pauses(machine.group_ids(), 16):
                found |= wanted.intersection(_topics_read_by_group(machine, group_id, self._groups.image()))
        return [topic_id for topic_id, name in topics if topic_id in found or name in found]


def _topics_read_by_group(machine: GroupMachine, group_id: str, image: MetadataImage) -> Iterator[object]:
    """The stored names or ids of the topics that a group's members subscribe to, or are assigned."""
    if share := machine.share_groups.get(group_id):
        for sharer in share.members.values():
            yield from (*sharer.names, *dict(sharer.assigned))
    elif consumers := machine.consumer_groups.get(group_id):
        for names in {consumers.subscription_of(member).names for member in consumers.members.values()}:
            yield from names
        for assignment in consumers.assignments.values():  # A pattern is not matched right after a load.
            yield from assignment.assigned
        if consumers.members:
            yield from consumers.subscribed_topics() or ()
    elif (group := machine.group(group_id, 0)) and group.members and group.protocol_type == CONSUMER:
        subscribed = subscribed_topics(group, image)
        yield from machine.offsets_of(group_id) if subscribed is None else subscribed
