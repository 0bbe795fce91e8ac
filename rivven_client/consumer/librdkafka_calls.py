"""Translates between the ledger's offsets and librdkafka's partitions, messages and errors."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any

from rivven_client.consumer.offset_ledger import Offsets
from rivven_client.failures import FailureKind, Unavailable, from_kafka_error
from rivven_client.types import PartitionByName

if TYPE_CHECKING:
    from confluent_kafka import Message, TopicPartition


ANSWER_S_MAX = 15.0

_REBALANCING = frozenset(
    {
        "REBALANCE_IN_PROGRESS",
        "ILLEGAL_GENERATION",
        "UNKNOWN_MEMBER_ID",
        "STALE_MEMBER_EPOCH",
        "_ASSIGNMENT_LOST",
    }
)
_NO_COORDINATOR = frozenset(
    {"_WAIT_COORD", "COORDINATOR_NOT_AVAILABLE", "COORDINATOR_LOAD_IN_PROGRESS", "NOT_COORDINATOR"}
)


def call_librdkafka[Result](function: Callable[..., Result], *arguments: Any) -> Result:
    """Calls librdkafka, and raises its error as ClientFailed."""
    from confluent_kafka import KafkaException

    try:
        return function(*arguments)
    except KafkaException as raised:
        failure = from_kafka_error(raised.args[0])
        if raised.args[0].name() in _REBALANCING | _NO_COORDINATOR:
            failure = Unavailable(
                f"the consumer group is rebalancing or has no coordinator: {failure.reason}",
                FailureKind.BUSY,
            ).with_code_of(failure)
        raise failure from None


def partition_of(message: Message) -> PartitionByName:
    return message.topic() or "", message.partition() or 0


def end_offsets_of(messages: Sequence[Any], *, one_topic: bool) -> Offsets:
    """Returns the offset after the last message of each partition. No Python runs for each message."""
    if not messages:
        return {}
    kind = type(messages[0])
    keys: Iterable[Any] = map(kind.partition, messages)
    if not one_topic:
        keys = zip(map(kind.topic, messages), keys, strict=True)
    lasts = dict(zip(keys, messages, strict=True))
    return {partition_of(last): last.offset() + 1 for last in lasts.values()}


def first_offsets_of(messages: Sequence[Message]) -> Offsets:
    """Returns the offset of the first message of each partition."""
    return {partition_of(message): message.offset() or 0 for message in reversed(messages)}


def from_topic_partitions(parts: Iterable[TopicPartition]) -> list[PartitionByName]:
    return [(part.topic, part.partition) for part in parts]


def offsets_of(parts: Iterable[TopicPartition]) -> Offsets:
    """Returns the offsets by topic and partition, omitting partitions without a valid offset."""
    return {
        (part.topic, part.partition): part.offset for part in parts if part.offset >= 0 and not part.error
    }


def to_topic_partitions(partitions: Iterable[PartitionByName]) -> list[TopicPartition]:
    from confluent_kafka import TopicPartition

    return [TopicPartition(*partition) for partition in partitions]


def topic_partitions_at(offsets: Mapping[PartitionByName, int]) -> list[TopicPartition]:
    from confluent_kafka import TopicPartition

    return [TopicPartition(*partition, offset) for partition, offset in offsets.items()]
