"""The rules of a follower: what it reports, what it cuts, and when it may give up its copy. Pure."""

from __future__ import annotations

from typing import Protocol

from rivven.cluster.metadata.partition_state import NO_LEADER, PartitionRow
from rivven.cluster.replication.messages import Diverged


class LogView(Protocol):
    """What the rules need of a log (`log.store.LogStore`)."""

    log_start_offset: int
    log_end_offset: int
    leader_epoch: int
    tombstones_end: int

    @property
    def acknowledgeable_end(self) -> int: ...
    def epoch_end_offset(self, epoch: int) -> tuple[int, int]: ...
    def epoch_for_offset(self, offset: int) -> int: ...


def may_report(log: LogView) -> bool:
    """The leader counts a position as stored, so a follower names its end only when its disk has it."""
    return log.acknowledgeable_end == log.log_end_offset


def learnt_high_watermark(log: LogView, told: int) -> int:
    """The follower's high watermark, from that of a leader that has found both logs to agree."""
    return min(told, log.acknowledgeable_end)


def cut_offset(log: LogView, diverged: Diverged) -> int:
    """Everything from this offset on differs from the leader's log. The next fetch checks what is left."""
    return min(diverged.end, log.epoch_end_offset(min(diverged.epoch, log.leader_epoch))[1])


def may_lose_committed(log: LogView, high_watermark: int, row: PartitionRow) -> bool:
    """Only an unclean election after the last committed record excuses a leader that lacks it."""
    return row.unclean_epoch > log.epoch_for_offset(high_watermark - 1)


def failure_is_forgotten(row: PartitionRow, node_id: int) -> bool:
    """Whether a damaged copy must be reported again. It was moved away and back before its node noticed."""
    return node_id in row.replicas and node_id not in row.failed


def may_renew(row: PartitionRow, node_id: int, *, reported: bool) -> bool:
    """Whether a damaged copy may become an empty one. Until its failure is committed, a leader may still put
    it into the synced set for what it had."""
    return reported and node_id not in row.synced and row.leader not in (NO_LEADER, node_id)
