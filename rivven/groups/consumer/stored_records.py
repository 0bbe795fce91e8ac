"""These groups as records of `__consumer_offsets`, in Kafka's layouts. All values have version 0."""

from __future__ import annotations

from typing import Any

from rivven.groups.commands import Subscription
from rivven.groups.consumer.group import Assignment, Classic, Member, Owned, Progress, TargetEpoch
from rivven.groups.events import ConsumerStored, Key
from rivven.groups.subscription import interned
from rivven.machine.state_machine import JournalRecord
from rivven.protocol.codec import parse_data, write_data
from rivven.protocol.messages import consumer_records as r

_Member = r.ConsumerGroupMemberMetadataValue
_Target = r.ConsumerGroupTargetAssignmentMemberValue
_Assignment = r.ConsumerGroupCurrentMemberAssignmentValue

_LAYOUTS = {
    Key.EPOCH: ("ConsumerGroupKey", r.ConsumerGroupMetadataValue),
    Key.MEMBER: ("ConsumerGroupMemberKey", _Member),
    Key.TARGET_EPOCH: ("ConsumerGroupKey", r.ConsumerGroupTargetAssignmentMetadataValue),
    Key.TARGET: ("ConsumerGroupMemberKey", _Target),
    Key.ASSIGNMENT: ("ConsumerGroupMemberKey", _Assignment),
}


def encode(event: ConsumerStored) -> JournalRecord:
    key_layout, layout = _LAYOUTS[event.key]
    names = r.ConsumerGroupMemberKey(group_id=event.group_id, member_id=event.member_id)
    key = event.key.to_bytes(2) + write_data(key_layout, 0, names)
    if event.value is None:
        return JournalRecord(key, None)
    return JournalRecord(key, bytes(2) + write_data(layout.__name__, 0, _written(event.key, event.value)))


def decode(kind: Key, key: bytes, data: bytes | None) -> ConsumerStored:
    key_layout, layout = _LAYOUTS[kind]
    names, value = parse_data(key_layout, 0, key, 2), None
    if data is not None:
        value = _read(kind, parse_data(layout.__name__, int.from_bytes(data[:2]), data, 2))
    return ConsumerStored(names.group_id, kind, getattr(names, "member_id", ""), value)


def _written(kind: Key, value: Any) -> Any:
    match kind:
        case Key.EPOCH:
            return r.ConsumerGroupMetadataValue(epoch=value)
        case Key.TARGET_EPOCH:
            return r.ConsumerGroupTargetAssignmentMetadataValue(
                assignment_epoch=value.epoch, assignment_timestamp=value.since_ms
            )
        case Key.TARGET:
            topics = [
                _Target.TopicPartition(topic_id=key, partitions=sorted(indexes))
                for key, indexes in value.items()
            ]
            return _Target(topic_partitions=topics)
        case Key.ASSIGNMENT:
            return _Assignment(
                member_epoch=value.epoch,
                previous_member_epoch=value.previous_epoch,
                state=value.progress,
                assigned_partitions=_written_owned(value.assigned),
                partitions_pending_revocation=_written_owned(value.revoking),
            )
    classic = value.classic and _Member.ClassicMemberMetadata(
        session_timeout_ms=value.classic.session_timeout_ms,
        supported_protocols=[
            _Member.ClassicProtocol(name=name, metadata=data) for name, data in value.classic.protocols
        ],
    )
    return _Member(
        instance_id=value.instance_id,
        rack_id=value.rack_id,
        client_id=value.client_id,
        client_host=value.client_host,
        subscribed_topic_names=sorted(value.subscription.names),
        subscribed_topic_regex=value.subscription.pattern,
        rebalance_timeout_ms=value.rebalance_timeout_ms,
        server_assignor=value.assignor,
        classic_member_metadata=classic,
    )


def _read(kind: Key, value: Any) -> Any:
    match kind:
        case Key.EPOCH:
            return value.epoch
        case Key.TARGET_EPOCH:
            return TargetEpoch(value.assignment_epoch, value.assignment_timestamp)
        case Key.TARGET:
            return {topic.topic_id: frozenset(topic.partitions) for topic in value.topic_partitions}
        case Key.ASSIGNMENT:
            return Assignment(
                value.member_epoch,
                value.previous_member_epoch,
                Progress(value.state),
                _read_owned(value.assigned_partitions),
                _read_owned(value.partitions_pending_revocation),
            )
    if classic := value.classic_member_metadata:
        protocols = tuple((protocol.name, protocol.metadata) for protocol in classic.supported_protocols)
        classic = Classic(classic.session_timeout_ms, protocols)
    return Member(
        value.instance_id,
        value.rack_id,
        value.client_id,
        value.client_host,
        Subscription(interned(frozenset(value.subscribed_topic_names)), value.subscribed_topic_regex or ""),
        value.rebalance_timeout_ms,
        value.server_assignor,
        classic,
    )


def _written_owned(owned: Owned) -> list[Any]:
    return [
        _Assignment.TopicPartitions(
            topic_id=topic_id, partitions=list(epochs), assignment_epochs=list(epochs.values())
        )
        for topic_id, epochs in owned.items()
    ]


def _read_owned(topics: list[Any]) -> Owned:
    return {
        topic.topic_id: dict(zip(topic.partitions, topic.assignment_epochs, strict=True)) for topic in topics
    }
