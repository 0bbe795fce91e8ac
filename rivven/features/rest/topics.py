"""Finds a request's topic, and the partition whose turn it is to get records without a key."""

from __future__ import annotations

from uuid import UUID

from rivven.cluster.metadata.partition_state import NO_LEADER
from rivven.cluster.metadata.read_barrier import CatchUp
from rivven.cluster.metadata.service import MetadataService
from rivven.cluster.metadata.topic_state import Topic
from rivven.errors import ErrorCode, RivvenError, UnknownTopicOrPartition

CATCH_UP_SECONDS = 5.0

REMEMBERED_TOPICS = 10_000
"""Beyond this, all rotations begin anew, so that deleted topics are forgotten."""


class TopicFinder:
    """All requests of a port share one. Only the event loop uses it."""

    def __init__(self, metadata: MetadataService) -> None:
        self._metadata = metadata
        self._catch_up = CatchUp(metadata)
        self._turns: dict[UUID, int] = {}

    async def catch_up(self) -> None:
        """Waits for all earlier changes of topics. Raises RivvenError."""
        try:
            await self._catch_up.wait(CATCH_UP_SECONDS)
        except RivvenError, TimeoutError:
            reason = "this node cannot tell now whether the topic exists"
            raise RivvenError(reason, ErrorCode.BROKER_NOT_AVAILABLE) from None

    async def find(self, stored: str) -> Topic:
        """Returns a topic by its stored name. The caller must have a right on it. Raises RivvenError."""
        if stored not in self._metadata.image.topics:
            await self.catch_up()  # It may just have been created at another node, and nobody retries a 404.
        topic = self._metadata.image.topics.get(stored)
        if topic is None or topic.kept:
            raise UnknownTopicOrPartition("there is no such topic, and these routes create none")
        return topic

    def keyless_partition(self, topic: Topic) -> int:
        """Returns the next partition that has a leader, if any has."""
        turn = self._turns.get(topic.topic_id, topic.topic_id.int)
        for step in range(len(topic.rows)):
            partition = (turn + step) % topic.partitions
            if topic.rows[partition].leader != NO_LEADER:
                return partition
        return turn % topic.partitions

    def rotate(self, topic: Topic, used: int) -> None:
        if len(self._turns) > REMEMBERED_TOPICS:
            self._turns.clear()
        self._turns[topic.topic_id] = used + 1
