"""Decides when a tenant's queued requests get their next time slice on the event loop, and its length.

A Produce that waits for the disk or for followers needs several loop iterations, and the commit thread needs
the GIL. Each step would wait behind a flooding tenant's time slice, so those slices pause meanwhile.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Hashable

from rivven.clock import Clock
from rivven.core.fair_share import tenant_of_holder
from rivven.core.time_slices import Scheduler
from rivven.rights.quotas import TokenBucket

SHARED_TURN_S = 0.000_1
"""The length of a tenant's time slice, unless the tenant is the node's only active one."""

PAUSED_PART = 0.5
"""The largest fraction of the time for which tenants' queued requests are paused in favour of a waiting
Produce.

The limit is needed because some Produce may always be waiting.
"""

PAUSE_SECONDS_MIN, PAUSE_SECONDS_MAX = 0.001, 0.01
"""The shortest pause, which is the event loop's timer resolution, and the longest single pause."""

Turn = Callable[[float], None]


class Pacing:
    """Decides when tenants' queued requests get their time slices on the event loop.

    Connections call it only while `watching` or `waiting` is set.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self.watching = False
        """Whether any requests have queued for a time slice in this period or the one before."""
        self.waiting: set[Hashable] = set()
        """The connections that are not limited to time slices, and are waiting for a Produce response."""
        self.lined_up_s = self._lined_up_until = 0.0
        """The total time that requests have waited for or used time slices. The loop is busy meanwhile."""
        self._period_began = 0.0
        self._alone: str | None = None
        self._allowance = TokenBucket(PAUSED_PART, PAUSE_SECONDS_MAX, 0.0)
        self._paused: list[tuple[Scheduler, Hashable, Turn]] = []
        self._pause: tuple[float, asyncio.TimerHandle] | None = None

    def begin_period(self, alone: str | None) -> None:
        """Begins a new period of measuring the tenants' activity.

        `alone` is the tenant, if any, that was the only active one in the period before.
        """
        self.watching = self._lined_up_until > self._period_began
        self._alone, self._period_began = alone, self._clock.monotonic()
        self.waiting.clear()  # A Produce that has failed is never answered.

    def line_up(self, turns: Scheduler, who: Hashable, turn: Turn) -> None:
        """Call `turn` when the queued requests of `who` may go on, with the seconds that they may take."""
        self.watching, since = True, self._clock.monotonic()

        def run(_future: object) -> None:
            if self.waiting and self._pause_if_due():
                self._paused.append((turns, who, turn))
            else:
                turn(turns.seconds if tenant_of_holder(who) == self._alone else SHARED_TURN_S)
            now = self._clock.monotonic()
            self.lined_up_s += now - max(since, self._lined_up_until)
            self._lined_up_until = now

        turns.line_up(who).add_done_callback(run)

    def produced(self, connection: Hashable, who: Hashable, *, waits: bool) -> None:
        """Records that a connection which is not limited to time slices has started a Produce.

        If that request `waits`, the time slices of queued tenants pause.
        """
        if tenant_of_holder(who) != self._alone:
            self._alone = None
            if waits:
                self.waiting.add(connection)

    def answered(self, connection: Hashable) -> None:
        self.waiting.discard(connection)
        if not self.waiting:
            self._end_pause()

    def _pause_if_due(self) -> bool:
        if self._pause is None:
            now, allowance = self._clock.monotonic(), self._allowance
            allowance.use(0, now)
            if allowance.level >= PAUSE_SECONDS_MIN:
                self._pause = now, asyncio.get_running_loop().call_later(allowance.level, self._end_pause)
        return self._pause is not None

    def _end_pause(self) -> None:
        if self._pause is None:
            return
        (began, timer), self._pause = self._pause, None
        timer.cancel()
        # The pause is charged at its start time, so that the allowance refills during the pause too.
        self._allowance.use(self._clock.monotonic() - began, began)
        paused, self._paused = self._paused, []
        for each in paused:
            self.line_up(*each)
