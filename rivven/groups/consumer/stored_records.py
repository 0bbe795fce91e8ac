"""Encodes `consumer` groups as records of `__consumer_offsets`, in Kafka's layouts with value version 0.

A group has one record for its epoch and one for the epoch of its target assignment. Each member has three:
its metadata, its target (what it should get) and its current assignment. Key and value each begin with an
int16: the kind of record (`Key`) and the version. A null value deletes. Pure.

Targets and assignments can be large, so they are encoded by hand, in the protocol's flexible form. There an
array begins with its length plus one as a varint, and a structure ends with its tagged fields.
"""

from __future__ import annotations

import struct
from collections.abc import Collection
from typing import Any

from rivven.groups.commands import Partitions, Subscription
from rivven.groups.consumer.group import (
    Assignment,
    Classic,
    ConsumerMember,
    MemberProgress,
    Owned,
    TargetEpoch,
)
from rivven.groups.events import ConsumerStored, Key
from rivven.groups.subscription import interned
from rivven.machine.state_machine import JournalRecord
from rivven.protocol.codec import parse_data, write_data
from rivven.protocol.messages import consumer_records as r
from rivven_shared.varints import uvarint

_Member = r.ConsumerGroupMemberMetadataValue
_Target = r.ConsumerGroupTargetAssignmentMemberValue
_Assignment = r.ConsumerGroupCurrentMemberAssignmentValue

_NO_TAGS = b"\0"
_ONLY_TAG_0 = b"\1\0"  # One tagged field follows, with tag 0. Its size and content come next.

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
    if (value := event.value) is None:
        return JournalRecord(key, None)
    if event.key is Key.TARGET:
        data = _target_bytes(value)
    elif event.key is Key.ASSIGNMENT:
        data = struct.pack(">iib", value.epoch, value.previous_epoch, value.progress)
        data += _owned_bytes(value.assigned) + _owned_bytes(value.revoking) + _NO_TAGS
    else:
        data = write_data(layout.__name__, 0, _to_stored(event.key, value))
    return JournalRecord(key, bytes(2) + data)


def decode(kind: Key, key: bytes, data: bytes | None) -> ConsumerStored:
    key_layout, layout = _LAYOUTS[kind]
    names = parse_data(key_layout, 0, key, 2)
    value = None
    if data is not None:
        value = _from_stored(kind, parse_data(layout.__name__, int.from_bytes(data[:2]), data, 2))
    return ConsumerStored(names.group_id, kind, getattr(names, "member_id", ""), value)


def _to_stored(kind: Key, value: Any) -> Any:
    """Converts a group epoch, a target epoch or a member to the structure of Kafka's record."""
    match kind:
        case Key.EPOCH:
            return r.ConsumerGroupMetadataValue(epoch=value)
        case Key.TARGET_EPOCH:
            return r.ConsumerGroupTargetAssignmentMetadataValue(
                assignment_epoch=value.epoch, assignment_timestamp=value.since_ms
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


def _from_stored(kind: Key, value: Any) -> Any:
    """Converts the parsed value of a consumer group's record to the value that the group keeps in memory."""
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
                MemberProgress(value.state),
                _read_owned(value.assigned_partitions),
                _read_owned(value.partitions_pending_revocation),
            )
    if classic := value.classic_member_metadata:
        protocols = tuple((protocol.name, protocol.metadata) for protocol in classic.supported_protocols)
        classic = Classic(classic.session_timeout_ms, protocols)
    return ConsumerMember(
        value.instance_id,
        value.rack_id,
        value.client_id,
        value.client_host,
        Subscription(interned(frozenset(value.subscribed_topic_names)), value.subscribed_topic_regex or ""),
        value.rebalance_timeout_ms,
        value.server_assignor,
        classic,
    )


def _target_bytes(target: Partitions) -> bytes:
    """Encode a target assignment by hand, like `_owned_bytes`, to reuse the bytes of equal partition lists.
    Most of thousands of topics have the same partitions."""
    tails = {indexes: _encode_ints(sorted(indexes)) + _NO_TAGS for indexes in set(target.values())}
    return _encode_array([key.bytes + tails[indexes] for key, indexes in target.items()]) + _NO_TAGS


def _owned_bytes(owned: Owned) -> bytes:
    """Encodes a member's partitions by topic. The epochs at which it got them are in the tagged field 0. A
    topic with the same partitions and epochs as the one before reuses its bytes.
    """
    topics = []
    previous = None
    tail = b""
    for key, since in owned.items():
        if since != previous:
            previous = since
            epochs = _encode_ints(since.values())
            tail = _encode_ints(since) + _ONLY_TAG_0 + uvarint(len(epochs)) + epochs
        topics.append(key.bytes + tail)
    return _encode_array(topics)


def _encode_array(items: list[bytes]) -> bytes:
    return uvarint(len(items) + 1) + b"".join(items)


def _encode_ints(numbers: Collection[int]) -> bytes:
    return uvarint(len(numbers) + 1) + struct.pack(f">{len(numbers)}i", *numbers)


def _read_owned(topics: list[Any]) -> Owned:
    return {
        topic.topic_id: dict(zip(topic.partitions, topic.assignment_epochs, strict=True)) for topic in topics
    }
