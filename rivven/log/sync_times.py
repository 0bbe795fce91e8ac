"""Times the syncs of a data directory, to tell whether its disk is slow or hangs.

Code that syncs calls `SyncTimes.begin` before and `SyncTimes.end` after. It names the *kind* of its sync,
such as a commit round. `SyncTimes.delay` judges the disk, for the node's heartbeats and the cluster's status.

The disk is *slow* if several syncs of one kind in a row were slow, or if a single one was or is very slow. It
*hangs* if a sync has still not returned after `HANGING_SECONDS`.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

from msgspec import Struct

SLOW_SECONDS, SLOW_IN_A_ROW = 0.2, 3
"""A disk counts as slow if this many syncs in a row take this long. Even a healthy disk has single slow
syncs.
"""
VERY_SLOW_SECONDS = 2.0
"""A disk counts as slow after a single sync that takes this long."""
HANGING_SECONDS = 5.0
REMEMBERED_SECONDS = 10.0
"""How long a finished sync counts towards the judgement that the disk is slow, if no other sync follows."""


class SyncDelay(Struct, frozen=True, omit_defaults=True):
    """How long the syncs of a slow disk take, or 0 for a healthy one."""

    ms: int = 0
    hanging: bool = False
    """Whether a sync has not returned for HANGING_SECONDS."""


class _Series:
    """The latest syncs of one kind, in monotonic seconds."""

    def __init__(self) -> None:
        self.began: float | None = None
        """When the running sync began, or None if none is running."""
        self.ended = 0.0
        self.seconds: deque[float] = deque([0.0], SLOW_IN_A_ROW)
        """The durations of the last finished syncs, the newest last."""


class SyncTimes:
    """Records how long the latest syncs of each kind took. Syncs of one kind must not overlap."""

    def __init__(self, monotonic: Callable[[], float]) -> None:
        self._monotonic = monotonic
        self._kinds: dict[str, _Series] = {}

    def begin(self, kind: str) -> None:
        series = self._kinds.get(kind) or self._kinds.setdefault(kind, _Series())
        series.began = self._monotonic()

    def end(self, kind: str) -> None:
        series = self._kinds[kind]
        if series.began is not None:
            series.ended = self._monotonic()
            series.seconds.append(series.ended - series.began)
            series.began = None

    def delay(self) -> SyncDelay:
        """Returns how long the disk's syncs take if it counts as slow, and whether one hangs."""
        now = self._monotonic()
        longest = 0.0
        hanging = False
        for series in self._kinds.values():
            running = 0.0 if series.began is None else now - series.began
            if running >= HANGING_SECONDS:
                hanging = True
            if running >= VERY_SLOW_SECONDS:
                longest = max(longest, running)
            if now - series.ended < REMEMBERED_SECONDS:
                latest = series.seconds[-1]
                all_slow = min(series.seconds) >= SLOW_SECONDS
                if all_slow or latest >= VERY_SLOW_SECONDS:
                    longest = max(longest, latest)
        return SyncDelay(round(longest * 1000), hanging)
