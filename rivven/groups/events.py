"""What can happen to groups and offsets: the durable events and the volatile ones.

Declarations only. Each durable event is the latest value of one key of `__consumer_offsets`, so the newest
event per key is all that compaction must keep. Volatile events never reach a journal.
"""

from __future__ import annotations

from enum import IntEnum
from typing import Any, NamedTuple
from uuid import UUID

from msgspec import Struct

from rivven.groups.group import Group, GroupStored
from rivven.machine.state_machine import JournalRecord
from rivven.shards.transactional import ProducerEpoch, TransactionEnded


class CommittedOffset(NamedTuple):
    """A group's position in one partition. `expire_ms` is set only by old clients that chose it."""

    offset: int
    leader_epoch: int
    metadata: str
    commit_ms: int
    expire_ms: int = -1
    principal: str = ""
    """Whose share of the pool it uses. The other durable events name theirs in the same way."""
    topic_id: UUID | None = None
    """The offset does not count for another topic of the same name. Older versions stored none."""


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
    """Durable: an offset that counts once this producer's transaction is committed."""

    producer: ProducerEpoch
    offset: OffsetStored


class Key(IntEnum):
    """The records of a group that the broker assigns. Those of type `consumer` begin with this number."""

    EPOCH = 3
    MEMBER = 5
    TARGET_EPOCH = 6
    TARGET = 7
    ASSIGNMENT = 8
    TOPOLOGY = 100
    """Only streams groups have this and the next."""
    RUN = 101


class ConsumerStored(Struct, frozen=True):
    """Durable: one such record has a new value, or is gone if that is None."""

    group_id: str
    key: Key
    member_id: str
    """Empty for what belongs to the whole group."""
    value: Any
    record: JournalRecord | None = None
    """Set if the event was encoded ahead, outside the machine."""
    principal: str = ""


class StreamsStored(ConsumerStored, frozen=True):
    """Durable: the same for a group of type `streams`."""


SHARE_KEY, STREAMS_KEY = 1000, 1001
"""The numbers that the keys of these groups begin with. They are far from those that Kafka uses."""


class ShareStored(Struct, frozen=True):
    """Durable: a part of a share group has a new value, or is gone if that is None."""

    group_id: str
    key: str | tuple[UUID, int] | None
    """A member id, a partition, or None for the group's epoch."""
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
    """Volatile: the group as it now stands, waiting tickets and deadlines included."""

    group: Group


class GroupRested(Struct, frozen=True):
    """Volatile: nothing is known about the group beyond what is durable."""

    group_id: str


class SessionRenewed(Struct, frozen=True):
    """Volatile: a member showed that it is alive. This does not affect one that waits for an answer."""

    group_id: str
    member_id: str
    deadline: int


class DeadlineSeen(Struct, frozen=True):
    """Volatile: the group was checked and has nothing due before its next deadline."""

    group_id: str


class ShareMemberSeen(Struct, frozen=True):
    """Volatile: a member of a share group stays until `deadline`."""

    group_id: str
    member_id: str
    deadline: int


class MemberCharged(Struct, frozen=True):
    """Volatile: this principal pays for a member, or for the group itself if the member id is empty."""

    group_id: str
    member_id: str
    principal: str


VolatileEvent = MemberCharged | ShareMemberSeen | GroupMoved | GroupRested | SessionRenewed | DeadlineSeen
