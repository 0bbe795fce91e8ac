"""The records of streams groups in `__consumer_offsets`: an int16 version, then MessagePack.

A key is the int16 `STREAMS_KEY`, then (group id, kind of record, member id). The member id is empty in
records of the whole group. `_VALUES` has the type of each kind's value, and a null value deletes. Pure.
"""

from __future__ import annotations

from typing import Any

from msgspec import MsgspecError, msgpack
from msgspec.structs import astuple

from rivven.groups.consumer.group import Assignment, MemberProgress, TargetEpoch
from rivven.groups.events import STREAMS_KEY, Key, StreamsStored
from rivven.groups.streams.commands import TaskRole
from rivven.groups.streams.group import ApplicationRun, StreamsMember
from rivven.groups.streams.topology import StreamsTopology
from rivven.machine.state_machine import JournalRecord

_Owned = dict[TaskRole, dict[int, int]]
"""A streams member's tasks in stored form: by subtopology and role, each partition number with the member
epoch at which it was assigned.
"""

_VALUE_VERSION = bytes(2)
_KEY = msgpack.Decoder(tuple[str, Key, str])
_VALUES: dict[Key, msgpack.Decoder[Any]] = {
    Key.EPOCH: msgpack.Decoder(int),
    Key.MEMBER: msgpack.Decoder(StreamsMember),
    Key.TARGET_EPOCH: msgpack.Decoder(TargetEpoch),
    Key.TARGET: msgpack.Decoder(dict[TaskRole, frozenset[int]]),
    Key.ASSIGNMENT: msgpack.Decoder(tuple[int, int, MemberProgress, _Owned, _Owned]),
    Key.TOPOLOGY: msgpack.Decoder(StreamsTopology),
    Key.RUN: msgpack.Decoder(ApplicationRun),
}


def encode(event: StreamsStored) -> JournalRecord:
    key = STREAMS_KEY.to_bytes(2) + msgpack.encode((event.group_id, event.key, event.member_id))
    value = astuple(event.value) if isinstance(event.value, Assignment) else event.value
    return JournalRecord(key, None if value is None else _VALUE_VERSION + msgpack.encode(value))


def decode(key: bytes, data: bytes | None) -> StreamsStored:
    if data is not None and data[:2] != _VALUE_VERSION:
        raise ValueError("a record of a streams group has an unknown version")
    try:
        group_id, kind, member_id = _KEY.decode(key[2:])
        value = None if data is None else _VALUES[kind].decode(data[2:])
    except MsgspecError as error:
        raise ValueError(f"a record of a streams group does not parse: {error}") from error
    if value and kind is Key.ASSIGNMENT:
        value = Assignment(*value)
    return StreamsStored(group_id, kind, member_id, value)
