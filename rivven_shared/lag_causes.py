"""Finds the causes of a consumer group's lag that follow from its offsets and members. Pure.

The broker knows when each thing happened, and names a cause only once it has lasted. The command uses the
same rules without these times if the broker is Apache Kafka or an older Rivven.
"""

from __future__ import annotations

import shlex
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, Literal

from rivven_shared.lag import NO_COMMIT, lag_of
from rivven_shared.listing import first_few

if TYPE_CHECKING:
    from rivven_shared.admin_answers import LagRow

CauseKind = Literal[
    "denial",
    "no_member",
    "not_assigned",
    "rebalances",
    "quota",
    "open_transaction",
    "no_commits",
    "records_deleted",
]

GRACE_SECONDS: Final = 10
"""How long records may wait before a cause is named: twice the clients' usual interval between commits."""

COMMIT_GAP_SECONDS: Final = 60
"""The same for a member that has committed before. Kafka Streams and Connect commit every 30 and 60 s."""

PARTITIONS_NAMED: Final = 5


@dataclass(frozen=True, slots=True)
class Cause:
    """One reason why a group lags, and what to do about it."""

    kind: CauseKind
    text: str
    advice: str
    command: str = ""


@dataclass(slots=True)
class PartitionLag:
    """What is known of a group's progress in one partition. None is unknown."""

    topic: str
    partition: int
    committed: int
    start: int | None
    end: int | None
    member: str | None = None
    committed_at_ms: int | None = None
    stable_end: int | None = None
    """The last stable offset, at which the oldest open transaction begins."""
    next_offset: int | None = None
    """The first record after the commit that is neither aborted nor a marker, or else the partition's end."""
    next_at_ms: int | None = None
    """The timestamp of that record."""
    transactional_id: str | None = None
    """The id of the transaction at `stable_end`."""

    @property
    def lag(self) -> int | None:
        return (
            None if self.start is None or self.end is None else lag_of(self.committed, self.start, self.end)
        )

    @property
    def position(self) -> int:
        """The offset of the next record that the group has to process."""
        return max(self.committed, self.start or 0, self.next_offset or 0)

    @property
    def has_waiting_records(self) -> bool:
        """Whether the lag has records for a consumer. It may consist of a transaction's marker alone."""
        return bool(self.lag) and self.position < (self.end or 0)

    @property
    def is_behind_open_transaction(self) -> bool:
        """Whether the group stands where a consumer with `read_committed` must stop."""
        if self.stable_end is None or not self.has_waiting_records:
            return False
        return self.committed <= self.stable_end <= self.position

    @property
    def deleted(self) -> int:
        """The number of offsets that were deleted after the committed one."""
        return 0 if self.committed == NO_COMMIT else max(0, (self.start or 0) - self.committed)

    def seconds_behind(self, now_ms: int) -> int | None:
        """Returns the age of the first waiting record, or 0 if none waits."""
        if self.lag is not None and not self.has_waiting_records:
            return 0
        if self.next_at_ms is None or self.next_at_ms < 0:
            return None
        return max(0, now_ms - self.next_at_ms) // 1000

    def to_row(self, now_ms: int | None) -> LagRow:
        """Returns the fields that the Admin API, the console and the command show."""
        return {
            "topic": self.topic,
            "partition": self.partition,
            "committed": None if self.committed == NO_COMMIT else self.committed,
            "start": self.start,
            "end": self.end,
            "lag": self.lag,
            "seconds_behind": None if now_ms is None else self.seconds_behind(now_ms),
            "committed_at_ms": self.committed_at_ms,
            "member": self.member,
        }


@dataclass(frozen=True, slots=True)
class GroupTimes:
    """The times by which a lasting condition is told from a momentary one."""

    now_ms: int
    rebalanced_at_ms: int
    """When the group last rebalanced or lost its last member. It is negative if it never had a member."""

    def has_stalled(self, partition: PartitionLag, seconds: int) -> bool:
        """Whether a record has waited for this long, during which there was no commit and no rebalance."""
        if partition.next_at_ms is None:
            return False
        since_ms = max(partition.next_at_ms, partition.committed_at_ms or 0, self.rebalanced_at_ms)
        return self.now_ms - since_ms >= seconds * 1000


def total_lag(lags: Sequence[int | None]) -> int | None:
    """Returns the sum of a group's lags, or None if there is none or one of them is unknown."""
    known = [lag for lag in lags if lag is not None]
    return sum(known) if known and len(known) == len(lags) else None


def find_causes(
    partitions: Sequence[PartitionLag],
    times: GroupTimes | None,
    *,
    has_members: bool,
    unread: Collection[str] = (),
) -> list[Cause]:
    """Returns the causes that these partitions show. Without `times`, momentary conditions count too.

    `unread` are the topics of which it is known that no member of the group reads them.
    """

    def has_stalled(partition: PartitionLag) -> bool:
        return times is None or times.has_stalled(partition, GRACE_SECONDS)

    def is_left_behind(partition: PartitionLag) -> bool:
        if not (has_members and partition.topic in unread and partition.has_waiting_records):
            return False
        # A member may still commit in a topic that it does not subscribe to.
        return has_stalled(partition) or _was_abandoned([partition], times)

    left_behind = [each for each in partitions if is_left_behind(each)]
    waiting = [each for each in partitions if each.has_waiting_records and not is_left_behind(each)]
    blocked = [each for each in waiting if each.is_behind_open_transaction and has_stalled(each)]
    stalled = [each for each in waiting if not each.is_behind_open_transaction and has_stalled(each)]
    causes = []
    # Consumers that assign partitions to themselves are no members, and show only by their commits.
    if not has_members and (stalled or (waiting and _was_abandoned(partitions, times))):
        causes.append(_describe_missing_member(waiting))
    if left_behind:
        causes.append(_describe_unassigned_partitions(left_behind))
    if blocked:
        causes.append(_describe_open_transaction(blocked))
    if has_members:
        causes += _describe_missing_commits(stalled, times)
    if deleted := [each for each in partitions if each.deleted]:
        causes.append(_describe_deleted_records(deleted))
    return causes


def _was_abandoned(partitions: Sequence[PartitionLag], times: GroupTimes | None) -> bool:
    """Whether nobody has committed since the last member left."""
    return times is None or all((each.committed_at_ms or 0) <= times.rebalanced_at_ms for each in partitions)


def _describe_missing_member(waiting: Sequence[PartitionLag]) -> Cause:
    return Cause(
        "no_member",
        f"The group has no member, and a lag of {_sum_lags(waiting):,} in {_name_partitions(waiting)}.",
        "Start a consumer with this group.id. If one is running, look for errors in its log.",
    )


def _describe_unassigned_partitions(waiting: Sequence[PartitionLag]) -> Cause:
    return Cause(
        "not_assigned",
        f"No member is assigned to {_name_partitions(waiting)}, where the lag is {_sum_lags(waiting):,}.",
        "If the group should read these, subscribe a consumer to them. Otherwise delete the offsets with"
        f" kafka-consumer-groups.sh --delete-offsets --group GROUP --topic {shlex.quote(waiting[0].topic)},"
        " or wait until they expire after offsets.retention.minutes.",
    )


def _describe_open_transaction(blocked: Sequence[PartitionLag]) -> Cause:
    name = next((each.transactional_id for each in blocked if each.transactional_id), None)
    subject = f"The open transaction {shlex.quote(name)}" if name else "An open transaction"
    blocked = [each for each in blocked if each.transactional_id == name]
    return Cause(
        "open_transaction",
        f"{subject} holds back consumers with read_committed in {_name_partitions(blocked)}.",
        "Have its producer commit or abort it, or abort it yourself. Only one that its coordinator lists ends"
        " at its timeout: abort any other with kafka-transactions.sh."
        " A consumer with read_uncommitted is not held back: check that it polls and commits.",
        f"rivven transaction describe {shlex.quote(name)}" if name else "rivven transaction list",
    )


def _describe_missing_commits(stalled: Sequence[PartitionLag], times: GroupTimes | None) -> list[Cause]:
    never = [each for each in stalled if each.committed == NO_COMMIT]
    stopped = [
        each
        for each in stalled
        if each.committed != NO_COMMIT and times is not None and times.has_stalled(each, COMMIT_GAP_SECONDS)
    ]
    causes = []
    if never:
        causes.append(
            Cause(
                "no_commits",
                f"The group has never committed in {_name_partitions(never)},"
                f" where its lag is {_sum_lags(never):,}.",
                "Check that the consumer polls and commits. With auto.offset.reset=latest,"
                " it has skipped the older records, and commits only after a new one.",
            )
        )
    if stopped:
        causes.append(
            Cause(
                "no_commits",
                f"The group has not committed for over {COMMIT_GAP_SECONDS} seconds"
                f" in {_name_partitions(stopped)}, where its lag is {_sum_lags(stopped):,}.",
                "Check whether the consumer is paused, is stuck on a record, or fails to commit.",
            )
        )
    return causes


def _describe_deleted_records(deleted: Sequence[PartitionLag]) -> Cause:
    count = sum(each.deleted for each in deleted)
    return Cause(
        "records_deleted",
        f"Records were deleted before the group read them: up to {count:,} in {_name_partitions(deleted)}.",
        "Raise the topic's retention, or consume sooner. A consumer resumes where auto.offset.reset says.",
    )


def _sum_lags(partitions: Sequence[PartitionLag]) -> int:
    return sum(each.lag or 0 for each in partitions)


def _name_partitions(partitions: Sequence[PartitionLag]) -> str:
    names = [f"{each.topic}-{each.partition}" for each in partitions[:PARTITIONS_NAMED]]
    return first_few(names, PARTITIONS_NAMED, total=len(partitions))
