"""Since when the records of a node have waited for their upload. Pure.

Timestamps of records are the producers' own, so the age comes from watching each partition's end.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable
from typing import Final, NamedTuple

STEPS_MAX: Final = 64
"""The times that are remembered of one partition. Later records count as being as old as the last of them."""


class UploadProgress(NamedTuple):
    partition: Hashable
    end: int
    """The high watermark. Records behind an open transaction count too, although they cannot go yet."""
    uploaded: int
    in_sync: bool
    """Whether this replica leads, or may lead at any moment."""


class UploadBacklog:
    """Followers count too, so that the age does not drop when a leader dies."""

    def __init__(self) -> None:
        self._looked_ms = 0
        self._waiting: dict[Hashable, list[tuple[int, int]]] = {}
        """For each partition that is behind: records below this offset came after that time."""

    def look(self, partitions: Iterable[UploadProgress], now_ms: int, earlier_ms: int) -> int:
        """The time up to which the bucket has all records of the partitions that are in sync here.

        `earlier_ms` stands for the records that were there at the first look.
        """
        waiting, complete_ms = {}, now_ms
        for partition, end, uploaded, in_sync in partitions:
            if end <= uploaded:
                continue
            steps = [step for step in self._waiting.get(partition, ()) if step[0] > uploaded]
            if len(steps) == STEPS_MAX:
                steps[-1] = end, steps[-1][1]
            elif not steps or end > steps[-1][0]:
                steps.append((end, self._looked_ms))
            waiting[partition] = steps
            if in_sync:
                complete_ms = min(complete_ms, steps[0][1] or earlier_ms)
        self._waiting, self._looked_ms = waiting, now_ms
        return complete_ms
