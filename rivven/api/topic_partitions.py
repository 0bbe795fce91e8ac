"""DescribeTopicPartitions (75): topics by name, a bounded number of partitions per answer (KIP-966)."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from heapq import merge
from operator import attrgetter

from rivven.api.advertised_topology import Brokers, Topology
from rivven.api.permissions import DESCRIBE_TOPIC
from rivven.api.request_context import RequestContext
from rivven.cluster.metadata.topic_state import Topic
from rivven.cluster.replicas import Replicas
from rivven.core.time_slices import current_time_slice
from rivven.errors import ErrorCode, InvalidRequest
from rivven.protocol import messages as m
from rivven.types import Operation, ResourceType

_NAME = attrgetter("name")
_Asked = m.DescribeTopicPartitionsRequest.TopicRequest
_Topic = m.DescribeTopicPartitionsResponse.DescribeTopicPartitionsResponseTopic
_Partition = m.DescribeTopicPartitionsResponse.DescribeTopicPartitionsResponsePartition
_Cursor = m.DescribeTopicPartitionsResponse.Cursor

PARTITIONS_PER_ANSWER_MAX = 2_000
"""Kafka's max.request.partition.size.limit; a client that asks for more gets a cursor earlier."""

NAMES_SORTED_AT_ONCE = 5_000
"""How many names are sorted between two pauses: about a millisecond of work."""

DESCRIBE_TOPIC_PARTITIONS_RULES = (DESCRIBE_TOPIC,)


def describe_topic_partitions_failed(
    request: m.DescribeTopicPartitionsRequest, _version: int, code: ErrorCode
) -> m.DescribeTopicPartitionsResponse:
    """The response to an unexpected error. Only named topics can carry the code."""
    return m.DescribeTopicPartitionsResponse(
        topics=[_Topic(name=topic.name, error_code=code) for topic in request.topics]
    )


class TopicPartitionsHandler:
    """Handles DescribeTopicPartitions 0."""

    def __init__(self, topology: Topology, replicas: Replicas) -> None:
        self._topology = topology
        self._replicas = replicas

    async def describe_topic_partitions(
        self, context: RequestContext, request: m.DescribeTopicPartitionsRequest
    ) -> m.DescribeTopicPartitionsResponse:
        """The named topics, or all that the caller may describe, starting at the cursor."""
        context.access.used = True  # A malformed request needs no authorisation.
        start_name, start_index = "", 0
        if request.cursor is not None:
            start_name, start_index = request.cursor.topic_name, request.cursor.partition_index
            if start_index < 0:
                raise InvalidRequest(
                    "the cursor of the DescribeTopicPartitions request has a negative partition index"
                )
        room = max(1, min(request.response_partition_limit, PARTITIONS_PER_ANSWER_MAX))
        response, turn = m.DescribeTopicPartitionsResponse(), current_time_slice()
        brokers = self._topology.brokers(context.session.listener)
        before = None
        for asked in await self._sorted_requested_topics(context, request.topics):
            name = asked.name
            if turn.over():
                await turn.next()
            if name < start_name or name == before:
                continue
            if room == 0:
                response.next_cursor = _Cursor(topic_name=name, partition_index=0)
                break
            before = name
            topic = context.names.topic(DESCRIBE_TOPIC, asked)
            if (
                topic is ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
                and context.names.invalid_name_reason(name) is not None
            ):
                topic = ErrorCode.INVALID_TOPIC_EXCEPTION
            if isinstance(topic, ErrorCode):
                response.topics.append(_Topic(name=name, error_code=topic))
                continue
            first = start_index if name == start_name else 0
            last = min(topic.partitions, first + room)
            response.topics.append(self._describe_topic(context, brokers, topic, first, last))
            room -= max(0, last - first)
            if last < topic.partitions:
                response.next_cursor = _Cursor(topic_name=name, partition_index=last)
                break
        return response

    @staticmethod
    async def _sorted_requested_topics(context: RequestContext, asked: Iterable[_Asked]) -> Iterator[_Asked]:
        """The requested topics by name, with any repeats. They are sorted in parts to avoid a long stall."""
        context.names.pin()
        if not asked:
            visible = await current_time_slice().through(
                context.names.visible(Operation.DESCRIBE, ResourceType.TOPIC, context.names.topics())
            )
            asked = (_Asked(name=name) for name in visible)
        parts = current_time_slice().slices(asked, NAMES_SORTED_AT_ONCE)
        return merge(*[sorted(some, key=_NAME) async for some in parts], key=_NAME)

    def _describe_topic(
        self, context: RequestContext, brokers: Brokers, topic: Topic, first: int, last: int
    ) -> _Topic:
        return _Topic(
            name=topic.name,
            topic_id=topic.topic_id,
            is_internal=topic.internal,
            partitions=[self._describe_partition(brokers, topic, index) for index in range(first, last)],
            topic_authorized_operations=context.names.operations(ResourceType.TOPIC, topic.name),
        )

    def _describe_partition(self, brokers: Brokers, topic: Topic, index: int) -> _Partition:
        # Both lists of eligible leaders are nullable, but the Java client does not check for null.
        entry = brokers.describe(_Partition(partition_index=index, last_known_elr=[]), topic, self._replicas)
        synced = topic.rows[index].synced if topic.rows else ()
        entry.eligible_leader_replicas = [node for node in synced if node not in entry.isr_nodes]
        return entry
