"""The commands for share groups, which a `ShareRequest` wraps, and their replies.

Commands with a msgspec tag also travel between nodes. The state machine may answer such a command for only
its first partitions, so that no command runs long.
"""

from __future__ import annotations

from typing import NamedTuple
from uuid import UUID

from rivven.errors import ErrorCode
from rivven.groups.share.delivery import Offer, Run, Span, Window
from rivven.groups.share.worker_acks import FailureCause, WorkerAcks
from rivven.machine.command import Command
from rivven.types import PartitionById

PageKey = tuple[UUID, int, int]
"""Identifies a page of a share group's waiting jobs: topic id, partition and page number."""

JOIN, LEAVE = 0, -1

WORKER_RACK = "rivven-worker"
"""A member whose rack id ends with this asks for insured locks (`delivery`).

The rack is the only field of a heartbeat that a client may choose and that means nothing else to a share
group: quotas depend on the client id.
"""


class ShareMember(NamedTuple):
    epoch: int
    previous_epoch: int
    rack_id: str | None
    client_id: str
    client_host: str
    names: tuple[str, ...]
    assigned: tuple[tuple[UUID, int], ...]
    """The assigned topics, as (topic id, partition count). A member is assigned all their partitions."""

    @property
    def wants_insurance(self) -> bool:
        return (self.rack_id or "").endswith(WORKER_RACK)


class Beat(Command[ShareMember | None], frozen=True):
    """A share group member's heartbeat. Fields that are None are unchanged. Answered with the `ShareMember`,
    or with None if the member leaves.
    """

    member_id: str
    epoch: int
    names: tuple[str, ...] | None = None
    rack_id: str | None = None
    client_id: str = ""
    client_host: str = ""


class SetWindows(Command[None], frozen=True):
    """An operator resets or removes the delivery state of partitions in a share group without members.
    Answered with None."""

    windows: dict[PartitionById, Window | None]


class CopyProgress(Command[bool], frozen=True):
    """A bridge replaces the delivery state of partitions with that of its source. Answered with whether the
    group follows the bridge. One that is in use here does not, and stays as it is.
    """

    windows: dict[PartitionById, Window]
    pages: dict[PartitionById, list[bytes]]
    """The waiting jobs of each partition in `windows`."""
    mirrors: frozenset[UUID]
    """The ids of the bridge's topics."""
    replaces: bool = True
    """If false, a partition that has a delivery state keeps it."""


class FindArchiving(Command[Window], frozen=True):
    """Asks which failed records wait to be written to the dead-letter topic. Answered with a `Window` that
    has only those records.
    """

    partition: PartitionById


class FindCauses(Command[dict[int, FailureCause]], frozen=True):
    """Asks why the records that wait for the dead-letter topic have failed. Answered with each known
    `FailureCause`, by offset.
    """

    partition: PartitionById


class ApplyWorkerAcks(Command[list[ErrorCode]], frozen=True):
    """Applies a worker's acknowledgements and lock renewals for its jobs. Answered with an `ErrorCode` for
    each partition that was handled, which may be only the first few.
    """

    acks: list[tuple[PartitionById, WorkerAcks]]


class FinishArchiving(Command[None], frozen=True):
    """Marks failed records of a share group as finished, once their copies in the dead-letter topic are
    committed. Answered with None.
    """

    partition: PartitionById
    leader_epoch: int
    spans: list[Span]


class SharePosition(NamedTuple):
    """Where a partition's leader should read for a share group. Offset and leader epoch are None if the group
    has no delivery state for the partition yet.
    """

    offset: int | None
    leader_epoch: int | None
    end: int | None = None
    """For a share group that runs jobs: the first offset that the group has not looked at. The leader must
    report delay headers from there on.
    """
    oldest: int | None = None
    """The lowest offset of a waiting job, so that the partition's leader can report when retention has
    deleted it."""
    due_in_ms: int | None = None
    """The time until the next waiting job is due."""


class FindPositions(Command[list[SharePosition]], frozen=True, tag=1):
    """Asks where to read for a member. Answered with a `SharePosition` for each partition."""

    member_id: str
    places: list[PartitionById]
    """The partitions. Nodes of all versions send the field under this name."""


class Acquire(Command[list[tuple[Run, ...]]], frozen=True, tag=2, omit_defaults=True):
    """Locks, for a member, records that the partitions' leader has read and offers. Answered with the locked
    offset ranges of each partition.
    """

    member_id: str
    offers: list[tuple[PartitionById, Offer]]
    records_max: int
    exact: bool
    """Whether `records_max` is a strict limit. Otherwise the last record batch is locked whole."""
    alone: bool = True
    """False if an earlier part of the same command has already locked records. The field is never sent to
    another node."""


class Acknowledge(Command[list[ErrorCode]], frozen=True, tag=3):
    """Acknowledges records. Answered with an `ErrorCode` for each partition.

    `closing` also releases the member's other locks in these partitions.
    """

    member_id: str
    spans: list[tuple[PartitionById, list[Span]]]
    closing: bool = False
    unsent: bool = False
    """Whether the leader releases records that it has held back from the member, so that their delivery does
    not count.
    """
