"""Tracks stalls of this process, so that they do not count towards the timeouts of other nodes."""

from __future__ import annotations

from collections import deque

from rivven.clock import Clock

STALL_SECONDS = 0.25
"""A longer gap between two clock readings is a stall. The metadata log reads the clock at each tick."""
REMEMBERED = 1024


class Stalls:
    """The recent stalls of this process. Every query first reads the clock to detect a new stall, because
    after a stall any timer may be the first to run.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._checked_at: float | None = None
        self._stalls: deque[tuple[float, float]] = deque(maxlen=REMEMBERED)

    def stalled_seconds_since(self, moment: float) -> float:
        """Returns the seconds that the process was stalled since the monotonic time `moment`."""
        now, lost = self._clock.monotonic(), 0.0
        if self._checked_at is not None and now - self._checked_at > STALL_SECONDS:
            self._stalls.append((self._checked_at, now))
        self._checked_at = now
        for began, ended in reversed(self._stalls):
            if ended <= moment:
                break
            lost += ended - max(began, moment)
        return lost

    def running_seconds_since(self, moment: float) -> float:
        """Returns the seconds since the monotonic time `moment`, without stalls."""
        return self._clock.monotonic() - moment - self.stalled_seconds_since(moment)
