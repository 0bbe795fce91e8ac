"""Limits the batch size of a slow consumer, so that it polls again within `max.poll.interval.ms`."""

from __future__ import annotations

import time

SHARE = 1 / 3
"""How much of `max.poll.interval.ms` a batch is planned to take."""


class Pace:
    """How long a program took for each record of its last batch."""

    def __init__(self, poll_interval_s: float) -> None:
        self._allowed_s = SHARE * poll_interval_s
        self._record_s = 0.0
        self._out: tuple[float, int] | None = None

    def handed_out(self, count: int) -> None:
        """Starts timing a batch of `count` records that the application has received."""
        self._out = time.monotonic(), count

    def came_back(self) -> None:
        """Stops timing the last batch, because the application asks for more records."""
        if self._out is not None:
            (since, count), self._out = self._out, None
            self._record_s = (time.monotonic() - since) / count

    def size(self, wanted: int) -> int:
        """How many records the next batch may have."""
        self.came_back()
        if wanted * self._record_s <= self._allowed_s:
            return wanted
        return max(1, int(self._allowed_s / self._record_s))
