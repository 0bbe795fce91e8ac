"""What groups of type `consumer` store, and what classic consumers embed in their requests.

Declarations only, imported with the first such group. Kafka's five keys have only two layouts.
"""

from __future__ import annotations

from uuid import UUID

from rivven.protocol import schema as s
from rivven.protocol.schema import Data, Struct


class ConsumerGroupKey(Data, versions="0"):
    group_id: str = s.string()


class ConsumerGroupMemberKey(Data, versions="0"):
    group_id: str = s.string()
    member_id: str = s.string()


class ConsumerGroupMetadataValue(Data, versions="0", flexible_from=0):
    epoch: int = s.i32()


class ConsumerGroupMemberMetadataValue(Data, versions="0", flexible_from=0):
    class ClassicProtocol(Struct):
        name: str = s.string()
        metadata: bytes = s.blob()

    class ClassicMemberMetadata(Struct):
        session_timeout_ms: int = s.i32()
        supported_protocols: list[ConsumerGroupMemberMetadataValue.ClassicProtocol] = s.array(
            "ClassicProtocol"
        )

    instance_id: str | None = s.string(nullable="")
    rack_id: str | None = s.string(nullable="")
    client_id: str = s.string()
    client_host: str = s.string()
    subscribed_topic_names: list[str] = s.array("string")
    subscribed_topic_regex: str | None = s.string(nullable="")
    rebalance_timeout_ms: int = s.i32(default=-1)
    server_assignor: str | None = s.string(nullable="")
    classic_member_metadata: ClassicMemberMetadata | None = s.struct(
        "ClassicMemberMetadata", nullable="", tag=0
    )


class ConsumerGroupTargetAssignmentMetadataValue(Data, versions="0", flexible_from=0):
    assignment_epoch: int = s.i32()
    assignment_timestamp: int = s.i64(tag=0)


class ConsumerGroupTargetAssignmentMemberValue(Data, versions="0", flexible_from=0):
    class TopicPartition(Struct):
        topic_id: UUID = s.uuid()
        partitions: list[int] = s.array("i32")

    topic_partitions: list[TopicPartition] = s.array("TopicPartition")


class ConsumerGroupCurrentMemberAssignmentValue(Data, versions="0", flexible_from=0):
    class TopicPartitions(Struct):
        topic_id: UUID = s.uuid()
        partitions: list[int] = s.array("i32")
        assignment_epochs: list[int] = s.array("i32", tag=0)

    member_epoch: int = s.i32()
    previous_member_epoch: int = s.i32()
    state: int = s.i8()
    assigned_partitions: list[TopicPartitions] = s.array("TopicPartitions")
    partitions_pending_revocation: list[TopicPartitions] = s.array("TopicPartitions")


class ConsumerProtocolSubscription(Data, versions="0-3"):
    class TopicPartition(Struct):
        topic: str = s.string(entity="topicName")
        partitions: list[int] = s.array("i32")

    topics: list[str] = s.array("string")
    user_data: bytes | None = s.blob(nullable="", default=None)
    owned_partitions: list[TopicPartition] = s.array("TopicPartition", "1+")
    generation_id: int = s.i32("2+", default=-1)
    rack_id: str | None = s.string("3+", nullable="", default=None)


class ConsumerProtocolAssignment(Data, versions="0-3"):
    class TopicPartition(Struct):
        topic: str = s.string(entity="topicName")
        partitions: list[int] = s.array("i32")

    assigned_partitions: list[TopicPartition] = s.array("TopicPartition")
    user_data: bytes | None = s.blob(nullable="", default=None)
