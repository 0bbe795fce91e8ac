"""Limits the batch size of a slow consumer, so that it polls again within `max.poll.interval.ms`."""

from __future__ import annotations

import time

SHARE = 1 / 3
"""The fraction of `max.poll.interval.ms` that the application should need for one batch of records."""


class Pace:
    """Sizes a consumer's next batch by how long the application took for each record of the last one."""

    def __init__(self, poll_interval_s: float) -> None:
        self._allowed_s = SHARE * poll_interval_s
        self._record_s = 0.0
        self._out: tuple[float, int] | None = None

    def start_batch_timer(self, count: int) -> None:
        """Starts timing a batch of `count` records that the application has received."""
        self._out = time.monotonic(), count

    def stop_batch_timer(self) -> None:
        """Stops timing the last batch, because the application asks for more records."""
        if self._out is not None:
            (since, count), self._out = self._out, None
            self._record_s = (time.monotonic() - since) / count

    def size(self, wanted: int) -> int:
        """How many records the next batch may have."""
        self.stop_batch_timer()
        if wanted * self._record_s <= self._allowed_s:
            return wanted
        return max(1, int(self._allowed_s / self._record_s))
