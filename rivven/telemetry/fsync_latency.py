"""Tracks the durations of the last minute's disk syncs (`rivven_commit_seconds`), and judges whether the disk
is the bottleneck.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable
from typing import Literal, NamedTuple

from rivven.telemetry.instruments import Histogram

SLOT_SECONDS, SLOTS = 10, 6
SLOW_ROUND_SECONDS = 0.02
"""The duration from which a round of disk syncs counts as slow.

The disk is the bottleneck if slow rounds fill half the time.
"""
COUNTED_SECONDS = 2.0
"""The most time that one round of disk syncs counts for, so that a single stall decides nothing."""
CRAWLING_SECONDS, CRAWLING_ROUNDS = 0.2, 5
"""A second test for the disk being the bottleneck, under any load: most rounds of disk syncs, and at least
CRAWLING_ROUNDS of them, take longer than CRAWLING_SECONDS.
"""

WalState = Literal["used", "unused", "no_room", "off"]


class CommitFigures(NamedTuple):
    """Statistics of the last minute's disk syncs.

    `p99_ms` is a histogram bucket's bound, None above the last.
    """

    rounds: int
    mean_ms: float
    p99_ms: float | None
    files: float
    disk_is_limit: bool


class _CommitSlot:
    __slots__ = ("crawling", "ends", "files", "seconds", "slow_seconds")

    def __init__(self, ends: float) -> None:
        self.ends = ends
        self.seconds = Histogram()
        self.files = self.crawling = 0
        self.slow_seconds = 0.0


class RecentCommits:
    """Tracks the durations of the last minute's disk syncs.

    It needs no timer, so an idle broker pays nothing.
    """

    def __init__(self, monotonic: Callable[[], float]) -> None:
        self._monotonic = monotonic
        self._began = monotonic()
        self._slots = deque([_CommitSlot(self._began + SLOT_SECONDS)], SLOTS)

    def add(self, files: int, seconds: float) -> None:
        slot = self._slots[-1]
        if (now := self._monotonic()) >= slot.ends:
            self._slots.append(slot := _CommitSlot(now + SLOT_SECONDS))
        slot.seconds.observe(seconds)
        slot.files += files
        if seconds > SLOW_ROUND_SECONDS:
            slot.slow_seconds += min(seconds, COUNTED_SECONDS)
            slot.crawling += seconds > CRAWLING_SECONDS

    def figures(self) -> CommitFigures:
        now, whole = self._monotonic(), Histogram()
        span = min(max(now - self._began, SLOT_SECONDS), SLOTS * SLOT_SECONDS)
        slots = [slot for slot in self._slots if now - slot.ends < (SLOTS - 1) * SLOT_SECONDS]
        for slot in slots:
            whole.counts = [sum(pair) for pair in zip(whole.counts, slot.seconds.counts, strict=True)]
            whole.total += slot.seconds.total
        rounds, p99, crawling = whole.count, whole.quantile(0.99), sum(slot.crawling for slot in slots)
        return CommitFigures(
            rounds,
            round(1000 * whole.total / max(1, rounds), 2),
            1000 * p99 if math.isfinite(p99) else None,
            round(sum(slot.files for slot in slots) / max(1, rounds), 1),
            2 * sum(slot.slow_seconds for slot in slots) >= span
            or (crawling >= CRAWLING_ROUNDS and 2 * crawling > rounds),
        )
