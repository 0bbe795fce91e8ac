"""Finds the leaders of one topic's partitions for `produce` and `fetch`, and paces their retries."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from typing import Any

from rivven.cluster.metadata.topic_state import Topic
from rivven.errors import ErrorCode, RivvenError, UnknownTopicOrPartition
from rivven.http.relay.in_process_client import Caller, InProcessClient
from rivven.protocol.api import ApiKey

PATIENCE_S = 8.0
"""How long a write or a read waits for a partition to have a leader that serves."""

FIRST_PAUSE_S = 0.05
LONGEST_PAUSE_S = 0.5

UNAVAILABLE = frozenset(
    {
        ErrorCode.NOT_LEADER_OR_FOLLOWER,
        ErrorCode.LEADER_NOT_AVAILABLE,
        ErrorCode.BROKER_NOT_AVAILABLE,
        ErrorCode.REQUEST_TIMED_OUT,
        ErrorCode.NOT_ENOUGH_REPLICAS,
        ErrorCode.NOT_ENOUGH_REPLICAS_AFTER_APPEND,
        ErrorCode.KAFKA_STORAGE_ERROR,
    }
)
"""The errors of `produce` and `fetch` that are no fault of the caller and may pass: HTTP's status 503."""


class Leaders:
    """The leaders of a topic during one write or read. The topic is known by its id, not by its name."""

    def __init__(self, kafka: InProcessClient, call: Caller, topic: Topic, patience_s: float) -> None:
        self._kafka = kafka
        self._call = call
        self._topic_id = topic.topic_id
        self._now = asyncio.get_running_loop().time
        self._deadline = self._now() + patience_s
        self._pause_s = FIRST_PAUSE_S
        self.stored = ""
        """The topic's stored name, as of the last `group`."""

    def require_topic(self) -> Topic:
        """Returns the topic as it is now, with its stored name. Raises UnknownTopicOrPartition."""
        topic = self._kafka.metadata.image.topics_by_id.get(self._topic_id)
        if topic is None or topic.kept:
            raise UnknownTopicOrPartition("the topic was deleted")
        return topic

    def group(self, partitions: Iterable[tuple[int, int]]) -> dict[int, list[int]]:
        """Groups pairs of a label and a partition by leader, and returns the labels.

        Raises UnknownTopicOrPartition if the topic is gone or lacks one of the partitions.
        """
        topic = self.require_topic()
        self.stored = topic.name
        led: dict[int, list[int]] = {}
        for label, index in partitions:
            if not 0 <= index < topic.partitions:
                raise UnknownTopicOrPartition("there is no such partition")
            led.setdefault(self._kafka.leader(topic.name, index), []).append(label)
        return led

    async def send(
        self, key: ApiKey, request: Any, node: int, *, refuse_in_debt: bool, client_id: str = ""
    ) -> Any:
        if refuse_in_debt:
            return await self._kafka.send_unless_in_debt(self._call, key, request, node, self.stored)
        return await self._kafka.send(self._call, key, request, node, client_id)

    async def pause(self) -> bool:
        """Waits before the next attempt. Returns False at once if the time for attempts is over."""
        if self._now() + self._pause_s > self._deadline:
            return False
        await asyncio.sleep(self._pause_s)
        self._pause_s = min(2 * self._pause_s, LONGEST_PAUSE_S)
        return True


def not_known_yet(node: int) -> RivvenError:
    """The error for a leader that has not heard of a topic or a partition which this node knows."""
    return RivvenError(f"node {node} does not know the partition yet", ErrorCode.LEADER_NOT_AVAILABLE)
