"""Tracks how long a node's records have waited for their upload. No I/O.

Producers set record timestamps, so the age is measured by watching each partition's end offset. That dates
only the records which a replica gets while it is in sync, because it has those before they are committed.
What it gets while it catches up may be much older. If the bucket lacks such records, they are newer only
than the time up to which all nodes had uploaded theirs.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable
from typing import TYPE_CHECKING, Final, NamedTuple

from rivven.cluster.tiering.remote_log_view import uploads_records

if TYPE_CHECKING:
    from rivven.cluster.partition import Partition
    from rivven.cluster.tiering.remote_log_view import RemotePart

STEPS_MAX: Final = 64
"""The most (offset, time) samples kept per partition. Later records get the time of the last sample."""
_UNKNOWN: Final = -1


class UploadProgress(NamedTuple):
    partition: Hashable
    end: int
    """The end offset, or 0 without records. Those behind an open transaction count, though they must wait."""
    uploaded: int
    in_sync: bool
    """Whether this replica is in the ISR, and so leads or may be elected at any moment."""
    excluded: bool = False
    """Whether the topic's uploads are turned off. The status names such a topic, and it has no part in the
    age.
    """
    new_manifest: bool = False
    """Whether the manifest was begun anew, so that the backup's earlier age says nothing about it."""
    lost: bool = False
    """Whether the bucket lacks records that it once had, of whatever age."""
    may_have_joined: bool = False
    """Whether the ISR may have changed since the partition was created."""


def upload_progress(partition: Partition, part: RemotePart, *, in_sync: bool) -> UploadProgress:
    """Counts records from their arrival. A follower learns late that they were acknowledged, and if their
    leader dies, only after the election.
    """
    log, row = part.log, partition.row
    return UploadProgress(
        partition.log.key,
        partition.log_end_offset if partition.log_end_offset > part.start else 0,
        part.end,
        in_sync,
        excluded=not uploads_records(partition.log.config),
        new_manifest=log is not None and log.found_no_head,
        lost=log is not None and log.taken and log.end < part.highest_end,
        may_have_joined=row is not None and row.partition_epoch > 0,
    )


class UploadBacklog:
    """Measures the upload backlog. Followers count too, so that the age does not drop when a leader dies."""

    def __init__(self) -> None:
        self._sampled_ms = 0
        self._leased_ms = 0
        """The time of the last sample at which this node had a lease."""
        self._synced_ms: dict[Hashable, int] = {}
        """By partition: the last sample at which this replica was surely in sync, or 0 once it has left."""
        self._cluster_ms = 0
        self._waiting: dict[Hashable, list[tuple[int, int]]] = {}
        """By lagging partition: (offset, time) pairs. The records below the offset came after the time."""

    def sample(
        self,
        partitions: Iterable[UploadProgress],
        now_ms: int,
        earlier_ms: int,
        *,
        cluster_ms: int = 0,
        leased: bool = True,
    ) -> int:
        """Samples the partitions' upload progress. Returns the time up to which all records of this node's
        in-sync replicas are in the bucket, or 0 if there is none. `earlier_ms` is the time assumed for
        records that already existed at the first call.

        `cluster_ms` is a time up to which all nodes had uploaded their records. It counts from the next call
        on, because it may omit what this node has just taken over. A node that is not `leased` may have left
        an ISR without knowing it.
        """
        waiting, synced, complete_ms = {}, {}, now_ms
        for partition, end, uploaded, in_sync, excluded, new_manifest, lost, may_have_joined in partitions:
            synced_ms = self._synced_ms.get(partition, 0 if may_have_joined else self._leased_ms)
            if not in_sync:
                synced_ms = 0
            synced[partition] = now_ms if in_sync and leased else synced_ms
            if end <= uploaded:
                continue
            # A truncation lowers the end, and no upload might reach the former one for a long time.
            steps = [(min(at, end), ms) for at, ms in self._waiting.get(partition, ()) if at > uploaded]
            if len(steps) == STEPS_MAX:
                steps[-1] = end, steps[-1][1]
            elif not steps or end > steps[-1][0]:
                after_ms = max(synced_ms, self._cluster_ms)
                steps.append((end, min(after_ms, self._sampled_ms)))
            if lost or (not steps[0][1] and (excluded or new_manifest)):
                steps[0] = steps[0][0], _UNKNOWN
            waiting[partition] = steps
            if in_sync and not excluded:
                complete_ms = min(complete_ms, max(0, steps[0][1] or earlier_ms))
        self._waiting, self._synced_ms = waiting, synced
        self._sampled_ms, self._cluster_ms = now_ms, cluster_ms
        if leased:
            self._leased_ms = now_ms
        return complete_ms
