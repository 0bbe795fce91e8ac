"""Times the syncs of a data directory, to tell whether its disk is slow or hangs."""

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
    def __init__(self) -> None:
        self.began: float | None = None
        self.ended = 0.0
        self.seconds: deque[float] = deque([0.0], SLOW_IN_A_ROW)


class SyncTimes:
    """The latest syncs of each kind. Those of one kind run one after the other."""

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
        now, longest, hanging = self._monotonic(), 0.0, False
        for series in self._kinds.values():
            single = 0.0 if series.began is None else now - series.began
            hanging |= single >= HANGING_SECONDS
            if now - series.ended < REMEMBERED_SECONDS:
                single = max(single, series.seconds[-1])
                if min(series.seconds) >= SLOW_SECONDS:
                    longest = max(longest, series.seconds[-1])
            if single >= VERY_SLOW_SECONDS:
                longest = max(longest, single)
        return SyncDelay(round(longest * 1000), hanging)
