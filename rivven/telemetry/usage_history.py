"""Keeps the last hour of a few usage figures, for the console's charts. It is pure: the caller measures.

A *step* is the interval between two samples, and a *row* holds one sample's figures. A row is kept only if
something has changed, so whatever is idle costs one row. There are no figures for single topics, so the
node and each active namespace need at most 7 KB.
"""

from __future__ import annotations

from array import array
from bisect import bisect_right
from collections.abc import Collection, Mapping
from itertools import pairwise

STEP_MS = 30_000
STEPS = 120

RATES = ("produced_records", "produced_bytes", "fetched_bytes", "requests")
"""The figures that are recorded as counters and charted as rates per second."""
FIGURES = (*RATES, "connections", "storage")

NODE = -1
"""The key of the whole node's history. A namespace's history has the namespace's number as its key."""

Charts = dict[str, list[float | None]]
"""Each figure's value per step, oldest first. Steps before the broker's start are None."""

_WIDTH = 1 + len(FIGURES)


class History:
    def __init__(self, started_ms: int) -> None:
        self._started_ms = started_ms
        self._rows: dict[int, array[float]] = {}
        """The samples, each with its time and its values, by the key of the node or namespace."""

    def note(self, key: int, now_ms: int, figures: Mapping[str, float]) -> None:
        """Record the figures of a node or namespace. Call this right after each step begins."""
        rows, at = self._rows.setdefault(key, array("d")), now_ms - now_ms % STEP_MS
        while rows and rows[-_WIDTH] >= at:  # The clock was set back.
            del rows[-_WIDTH:]
        values = array("d", [figures.get(name, 0) for name in FIGURES])
        if rows[1 - _WIDTH :] != values:
            rows.extend([at, *values])
        while len(rows) > _WIDTH and rows[_WIDTH] <= at - (STEPS + 1) * STEP_MS:
            del rows[:_WIDTH]

    def keep_only(self, keys: Collection[int]) -> None:
        self._rows = {key: rows for key, rows in self._rows.items() if key in keys}

    def charts(self, key: int, from_ms: int, now_ms: int, figures: Mapping[str, float]) -> Charts:
        """Returns the values of each charted figure from `from_ms` on, one per interval.

        The last interval ends now, with the current values in `figures`.
        """
        rows = self._rows.get(key) or array("d")
        times = rows[::_WIDTH]

        def figures_at(ms: int) -> list[float]:
            end = bisect_right(times, ms) * _WIDTH
            return rows[end - len(FIGURES) : end].tolist() if end else [0.0] * len(FIGURES)

        edges = [(ms, figures_at(ms)) for ms in range(from_ms, from_ms + STEPS * STEP_MS, STEP_MS)]
        edges.append((now_ms, [figures.get(name, 0) for name in FIGURES]))
        charts: Charts = {name: [] for name in FIGURES}
        for (begin, before), (end, after) in pairwise(edges):
            seconds = max(end - max(begin, self._started_ms), 1_000) / 1000
            for name, old, new in zip(FIGURES, before, after, strict=True):
                value = max(new - old, 0) / seconds if name in RATES else new
                charts[name].append(value if end > self._started_ms else None)
        return charts


def chart_start_ms(now_ms: int) -> int:
    """Returns the time at which the console's charts begin.

    It is chosen so that their last interval is at least `STEP_MS` long, which keeps the rates steady.
    """
    return now_ms - now_ms % STEP_MS - STEPS * STEP_MS
