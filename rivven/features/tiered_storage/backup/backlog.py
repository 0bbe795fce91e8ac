"""Tracks how long a node's records have waited for their upload. No I/O.

Producers set record timestamps, so the age is measured by watching each partition's high watermark.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable
from typing import Final, NamedTuple

STEPS_MAX: Final = 64
"""The most (offset, time) samples kept per partition. Later records get the time of the last sample."""


class UploadProgress(NamedTuple):
    partition: Hashable
    end: int
    """The high watermark. Records after an open transaction count, though they cannot be uploaded yet."""
    uploaded: int
    in_sync: bool
    """Whether this replica is in the ISR, and so leads or may be elected at any moment."""


class UploadBacklog:
    """Measures the upload backlog. Followers count too, so that the age does not drop when a leader dies."""

    def __init__(self) -> None:
        self._sampled_ms = 0
        self._waiting: dict[Hashable, list[tuple[int, int]]] = {}
        """By lagging partition: (offset, time) pairs. The records below the offset arrived after the time."""

    def sample(self, partitions: Iterable[UploadProgress], now_ms: int, earlier_ms: int) -> int:
        """Samples the partitions' upload progress. Returns the time up to which all records of this node's
        in-sync replicas are in the bucket. `earlier_ms` is the time assumed for records that already existed
        at the first call.
        """
        waiting, complete_ms = {}, now_ms
        for partition, end, uploaded, in_sync in partitions:
            if end <= uploaded:
                continue
            steps = [step for step in self._waiting.get(partition, ()) if step[0] > uploaded]
            if len(steps) == STEPS_MAX:
                steps[-1] = end, steps[-1][1]
            elif not steps or end > steps[-1][0]:
                steps.append((end, self._sampled_ms))
            waiting[partition] = steps
            if in_sync:
                complete_ms = min(complete_ms, steps[0][1] or earlier_ms)
        self._waiting, self._sampled_ms = waiting, now_ms
        return complete_ms
