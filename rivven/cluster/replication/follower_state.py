"""A follower's decisions, without I/O: which offset to report, where to truncate, and when to rebuild."""

from __future__ import annotations

from typing import Protocol

from rivven.cluster.metadata.partition_state import NO_LEADER, PartitionRow
from rivven.cluster.replication.messages import Diverged


class LogView(Protocol):
    """The part of `log.store.LogStore` that leader and follower decisions read."""

    log_start_offset: int
    log_end_offset: int
    leader_epoch: int
    tombstones_end: int

    @property
    def acknowledgeable_end(self) -> int: ...
    def epoch_end_offset(self, epoch: int) -> tuple[int, int]: ...
    def epoch_for_offset(self, offset: int) -> int: ...


def may_report(log: LogView) -> bool:
    """Whether a follower may report its end offset to the leader, which takes it as an acknowledgement.

    That needs the log to be stored up to its end.
    """
    return log.acknowledgeable_end == log.log_end_offset


def learnt_high_watermark(log: LogView, told: int) -> int:
    """Returns the follower's high watermark: the one that the leader has `told` it, capped at what the
    follower has stored. The leader must have found no log divergence.
    """
    return min(told, log.acknowledgeable_end)


def truncation_offset(log: LogView, diverged: Diverged) -> int:
    """Returns the offset to truncate a diverged log to. The next fetch checks the rest for divergence."""
    return min(diverged.end, log.epoch_end_offset(min(diverged.epoch, log.leader_epoch))[1])


def may_lose_committed(log: LogView, high_watermark: int, row: PartitionRow) -> bool:
    """Whether committed records may be truncated: only if an unclean election followed the last of them."""
    return row.unclean_epoch > log.epoch_for_offset(high_watermark - 1)


def predates_unclean_election(log: LogView, row: PartitionRow) -> bool:
    """Whether the log may have committed records that an unclean election has lost since."""
    return log.leader_epoch < row.unclean_epoch


def may_restart(log: LogView, offset: int, row: PartitionRow, node_id: int) -> bool:
    """Whether a follower may replace its log by an empty one that begins at `offset`.

    A member of the ISR that would give up records may not: if the leader died before the new copy is
    complete, that part of a log would be elected. It must leave the ISR first, as a damaged replica does.
    """
    return node_id not in row.synced or log.log_end_offset <= offset


def failure_is_forgotten(row: PartitionRow, node_id: int) -> bool:
    """Whether the metadata no longer lists a damaged replica as failed, so that it must be reported again.
    That happens if the replica was reassigned away and back unnoticed.
    """
    return node_id in row.replicas and node_id not in row.failed


def may_renew(row: PartitionRow, node_id: int, *, reported: bool) -> bool:
    """Whether a damaged replica may be replaced by an empty log.

    That must wait until its failure is committed in the metadata, because until then a leader may add it to
    the ISR based on the offset that it reported earlier.
    """
    return reported and node_id not in row.synced and row.leader not in (NO_LEADER, node_id)
