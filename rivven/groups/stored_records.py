"""Durable events as records of `__consumer_offsets`, in Kafka's own layouts.

Pure. Key and value each start with an int16 version:

    offset   key 1 group, topic, partition    value 3 offset, leader epoch, metadata, commit time
                                               value 1 when the client chose an expiry (v3 has none)
    group    key 2 group                       value 3 protocol, generation, leader, members
    removed  the same key                      null

The other types of groups have their own keys, and their modules are imported only when one occurs. Records
with unknown keys are left alone. The principal that pays for a record's memory, and an offset's topic id,
are record headers, because Kafka's layouts have no field for them.
"""

from __future__ import annotations

import struct
from functools import lru_cache
from typing import Any
from uuid import UUID

from msgspec.structs import replace

from rivven.groups.events import (
    SHARE_KEY,
    STREAMS_KEY,
    CommittedOffset,
    ConsumerStored,
    DurableEvent,
    GroupRemoved,
    Key,
    OffsetRemoved,
    OffsetStaged,
    OffsetStored,
    ShareStored,
    StreamsStored,
)
from rivven.groups.group import GroupStored, StoredMember
from rivven.machine.state_machine import JournalRecord
from rivven.protocol import messages as m
from rivven.protocol.codec import parse_data, write_data
from rivven.protocol.exceptions import ProtocolError
from rivven.shards.memory_pools import charged_record, principal_of, topic_id_of, with_principal
from rivven.shards.transactional_records import TransactionalRecord, TransactionEnded

_VERSION = struct.Struct(">h")

OFFSET_KEY_VERSIONS = (0, 1)
OFFSET_KEY = 1
GROUP_KEY = 2
OFFSET_VALUE = 3
OFFSET_VALUE_WITH_EXPIRY = 1
GROUP_VALUE = 3

INDEX_KEY = struct.pack(">hhhi", OFFSET_KEY, 0, 0, -1)
"""The key of `shards.live_records`' indexes: the offset of partition -1, for an empty group and topic."""

_StoredMemberStruct = m.GroupMetadataValue.MemberMetadata


def encode(event: DurableEvent) -> JournalRecord:
    """The record of a durable event; a removal is a tombstone."""
    if isinstance(event, OffsetStaged):
        return TransactionalRecord.of(event.producer, *_offset_fields(event.offset))
    if isinstance(event, OffsetStored):
        return charged_record(*_offset_fields(event))
    return with_principal(_encode(event), getattr(event, "principal", ""))


def _offset_fields(offset: OffsetStored) -> tuple[bytes, bytes, str, bytes]:
    """The key, value, principal and topic id of an offset's record."""
    committed = offset.committed
    key = _offset_key(offset.group_id, offset.topic, offset.partition)
    topic_id = b"" if committed.topic_id is None else committed.topic_id.bytes
    return key, _offset_value(committed), committed.principal, topic_id


@lru_cache(maxsize=4096)
def _topic_id(header: bytes) -> UUID | None:
    """Parse a topic id header. The cache lets the offsets of a topic share one UUID object."""
    return UUID(bytes=header) if header else None


def _encode(event: DurableEvent) -> JournalRecord:
    assert not isinstance(event, OffsetStaged | OffsetStored)
    match event:
        case OffsetRemoved(group_id, topic, partition):
            return JournalRecord(_offset_key(group_id, topic, partition), None)
        case GroupStored():
            return JournalRecord(_group_key(event.group_id), _group_value(event))
        case GroupRemoved(group_id):
            return JournalRecord(_group_key(group_id), None)
        case TransactionEnded():
            return TransactionalRecord.of(event, None, None)
        case ShareStored():
            from rivven.groups.share import stored_records as share_records

            return share_records.encode(event)
        case ConsumerStored(record=record) if record:
            return record
        case StreamsStored():
            from rivven.groups.streams import stored_records as streams_records

            return streams_records.encode(event)
        case ConsumerStored():
            from rivven.groups.consumer import stored_records

            return stored_records.encode(event)


def decode(record: JournalRecord) -> DurableEvent | None:
    """The event of a record, None for an unknown kind of key. Raises ValueError if unreadable."""
    try:
        if not isinstance(record, TransactionalRecord):
            event = _decode(record)
            if isinstance(event, ConsumerStored | ShareStored | GroupStored):
                return replace(event, principal=principal_of(record))
            return event
        if isinstance(record.part, TransactionEnded):
            return record.part
        offset = _decode(record)
        if not isinstance(offset, OffsetStored):
            raise ValueError("a transaction in __consumer_offsets holds something other than an offset")
        return OffsetStaged(record.part, offset)
    except (ProtocolError, struct.error) as error:
        raise ValueError(f"a record of __consumer_offsets does not parse: {error}") from error


def _decode(record: JournalRecord) -> DurableEvent | None:
    if record.key is None:
        raise ValueError("a record of __consumer_offsets has no key")
    version = _version(record.key)
    if version in OFFSET_KEY_VERSIONS:
        key = parse_data("OffsetCommitKey", version, record.key, _VERSION.size)
        if record.value is None:
            return OffsetRemoved(key.group, key.topic, key.partition)
        committed = _read_offset(record.value, principal_of(record), _topic_id(topic_id_of(record)))
        return OffsetStored(key.group, key.topic, key.partition, committed)
    if version == GROUP_KEY:
        group_id = parse_data("GroupMetadataKey", version, record.key, _VERSION.size).group
        if record.value is None:
            return GroupRemoved(group_id)
        return _read_group(group_id, record.value)
    if version == SHARE_KEY:
        from rivven.groups.share import stored_records as share_records

        return share_records.decode(record.key, record.value)
    if version == STREAMS_KEY:
        from rivven.groups.streams import stored_records as streams_records

        return streams_records.decode(record.key, record.value)
    if version in Key.__members__.values() and version < Key.TOPOLOGY:
        from rivven.groups.consumer import stored_records

        return stored_records.decode(Key(version), record.key, record.value)
    return None


def _version(data: bytes) -> int:
    version: int = _VERSION.unpack_from(data)[0]
    return version


def _with_version(name: str, version: int, data: Any) -> bytes:
    return _VERSION.pack(version) + write_data(name, version, data)


def _offset_key(group_id: str, topic: str, partition: int) -> bytes:
    key = m.OffsetCommitKey(group=group_id, topic=topic, partition=partition)
    return _with_version("OffsetCommitKey", OFFSET_KEY, key)


def _offset_value(committed: CommittedOffset) -> bytes:
    version = OFFSET_VALUE if committed.expire_ms < 0 else OFFSET_VALUE_WITH_EXPIRY
    value = m.OffsetCommitValue(
        offset=committed.offset,
        leader_epoch=committed.leader_epoch,
        metadata=committed.metadata,
        commit_timestamp=committed.commit_ms,
        expire_timestamp=committed.expire_ms,
    )
    return _with_version("OffsetCommitValue", version, value)


def _read_offset(data: bytes, principal: str, topic_id: UUID | None) -> CommittedOffset:
    value = parse_data("OffsetCommitValue", _version(data), data, _VERSION.size)
    return CommittedOffset(
        value.offset,
        value.leader_epoch,
        value.metadata,
        value.commit_timestamp,
        value.expire_timestamp,
        principal,
        topic_id,
    )


def _group_key(group_id: str) -> bytes:
    return _with_version("GroupMetadataKey", GROUP_KEY, m.GroupMetadataKey(group=group_id))


def _group_value(stored: GroupStored) -> bytes:
    value = m.GroupMetadataValue(
        protocol_type=stored.protocol_type,
        generation=stored.generation,
        protocol=stored.protocol,
        leader=stored.leader,
        current_state_timestamp=stored.state_since_ms,
        members=[
            _StoredMemberStruct(
                member_id=member.member_id,
                group_instance_id=member.instance_id,
                client_id=member.client_id,
                client_host=member.client_host,
                rebalance_timeout=member.rebalance_timeout_ms,
                session_timeout=member.session_timeout_ms,
                subscription=member.subscription,
                assignment=member.assignment,
            )
            for member in stored.members
        ],
    )
    return _with_version("GroupMetadataValue", GROUP_VALUE, value)


def _read_group(group_id: str, data: bytes) -> GroupStored:
    value = parse_data("GroupMetadataValue", _version(data), data, _VERSION.size)
    return GroupStored(
        group_id=group_id,
        protocol_type=value.protocol_type,
        generation=value.generation,
        protocol=value.protocol,
        leader=value.leader,
        state_since_ms=value.current_state_timestamp,
        members=tuple(
            StoredMember(
                member_id=member.member_id,
                instance_id=member.group_instance_id,
                client_id=member.client_id,
                client_host=member.client_host,
                rebalance_timeout_ms=member.rebalance_timeout,
                session_timeout_ms=member.session_timeout,
                subscription=member.subscription,
                assignment=member.assignment,
            )
            for member in value.members
        ),
    )
