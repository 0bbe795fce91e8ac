"""The events that change the group coordinator's state: groups and their committed offsets. Declarations
only.

The state machine (`groups`) turns each command into events, and only applying them changes anything.

- A durable event is stored as the latest value of one key of `__consumer_offsets`, so the newest event per
  key is all that compaction must keep.
- A volatile event changes only memory, such as a session's deadline. A new coordinator starts without it.
"""

from __future__ import annotations

from enum import IntEnum
from typing import Any
from uuid import UUID

from msgspec import Struct

from rivven.groups.group import Group, GroupStored
from rivven.machine.state_machine import JournalRecord
from rivven.shards.transactional_records import ProducerEpoch, TransactionEnded
from rivven.types import PartitionById, PartitionByName


class CommittedOffset(Struct, frozen=True, gc=False):
    """A group's position in one partition. `expire_ms` is set only by old clients that chose it.

    A node may hold a million. None can be part of a cycle, so the garbage collector does not track them.
    """

    offset: int
    leader_epoch: int
    metadata: str
    commit_ms: int
    expire_ms: int = -1
    principal: str = ""
    """The principal that is charged for the offset's memory. Other durable events have the same field."""
    topic_id: UUID | None = None
    """The topic's id, so that the offset is void for a recreated topic. Older versions stored none."""


class GroupRemoved(Struct, frozen=True):
    """Durable: the group's own record is gone (its offsets have events of their own)."""

    group_id: str


class OffsetStored(Struct, frozen=True):
    """Durable: a group committed an offset."""

    group_id: str
    topic: str
    partition: int
    committed: CommittedOffset


class OffsetRemoved(Struct, frozen=True):
    """Durable: a committed offset expired, was deleted, or lost its topic."""

    group_id: str
    topic: str
    partition: int


class OffsetStaged(Struct, frozen=True):
    """Durable: a transactional offset, which takes effect once this producer's transaction commits."""

    producer: ProducerEpoch
    offset: OffsetStored


class Key(IntEnum):
    """The record types of a broker-assigned group. In a `consumer` group, the key begins with this number."""

    EPOCH = 3
    MEMBER = 5
    TARGET_EPOCH = 6
    TARGET = 7
    ASSIGNMENT = 8
    TOPOLOGY = 100
    """Only streams groups have `TOPOLOGY` and `RUN` records."""
    RUN = 101


class ConsumerStored(Struct, frozen=True):
    """Durable: one record of a `consumer` group has a new value, or is deleted if `value` is None."""

    group_id: str
    key: Key
    member_id: str
    """Empty in the records that belong to the whole group."""
    value: Any
    record: JournalRecord | None = None
    """The encoded record, if the event was encoded ahead of time, outside the state machine."""
    principal: str = ""


class StreamsStored(ConsumerStored, frozen=True):
    """Durable: like `ConsumerStored`, for a group of type `streams`."""


SHARE_KEY, STREAMS_KEY = 1000, 1001
"""The numbers that begin the record keys of share and streams groups, far from those that Kafka uses."""


class ShareStored(Struct, frozen=True):
    """Durable: a part of a share group has a new value, or is gone if that is None."""

    group_id: str
    key: str | PartitionById | tuple[UUID, int, int] | None
    """A member id, a partition, a page of a partition's waiting jobs, or None for the group's epoch."""
    value: Any
    principal: str = ""


DurableEvent = (
    ConsumerStored
    | ShareStored
    | GroupStored
    | GroupRemoved
    | OffsetStored
    | OffsetRemoved
    | OffsetStaged
    | TransactionEnded
)


class GroupMoved(Struct, frozen=True):
    """Volatile: a classic group has a new in-memory state, including waiting requests and deadlines."""

    group: Group


class GroupRested(Struct, frozen=True):
    """Volatile: an idle classic group's in-memory state is dropped, and only its durable state remains."""

    group_id: str


class SessionRenewed(Struct, frozen=True):
    """Volatile: a member's session is extended, unless the member is waiting for a response."""

    group_id: str
    member_id: str
    deadline: int


class DeadlineSeen(Struct, frozen=True):
    """Volatile: a classic group's timer has fired although nothing was due, and is set again to the group's
    next deadline.
    """

    group_id: str


class ShareMemberSeen(Struct, frozen=True):
    """Volatile: the session of a share group's member is extended until `deadline`."""

    group_id: str
    member_id: str
    deadline: int
    assigned_ms: int | None = None


class LocksTimed(Struct, frozen=True):
    """Volatile: a share partition's delivery state, with the expiry of its record locks on the monotonic
    clock.
    """

    group_id: str
    partition: PartitionById
    window: Any


class CausesKept(Struct, frozen=True):
    """Volatile: by offset, the failure causes of a share partition's records that wait to be written to the
    dead-letter topic.
    """

    group_id: str
    partition: PartitionById
    causes: dict[int, Any]


class LocksResumed(Struct, frozen=True):
    """Volatile: a new coordinator restarts, at this time, the record locks of share groups that it has read
    from the log."""

    steady_ms: int


FutureStamps = dict[PartitionByName, tuple[tuple[int, int | None], int]]
"""The offsets of a group that are dated in the future, by topic and partition. Each has the dates of its
commit and of the group becoming empty, and the monotonic time at which this was noticed."""


class StampsSeen(Struct, frozen=True):
    """Volatile: records which of a group's committed offsets have timestamps in the future, so that they can
    still expire.
    """

    group_id: str
    stamps: FutureStamps


class MemberCharged(Struct, frozen=True):
    """Volatile: this principal pays for a member, or for the group itself if the member id is empty."""

    group_id: str
    member_id: str
    principal: str


VolatileEvent = (
    MemberCharged
    | ShareMemberSeen
    | LocksTimed
    | CausesKept
    | LocksResumed
    | StampsSeen
    | GroupMoved
    | GroupRested
    | SessionRenewed
    | DeadlineSeen
)
