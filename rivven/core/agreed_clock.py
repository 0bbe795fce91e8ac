"""The clock of a running broker, which compares the machines' wall clocks instead of trusting one (ADR 0032).

Followers repeat their leader's deletions. So a leader whose wall clock is days ahead for a moment would empty
its partitions on all nodes. Stopping such a node would cost availability, and a time kept in the metadata log
would stop with the quorum. Instead, heartbeats carry each machine's clock, and each node judges for itself.

Terms
-----
- An *offset* is a date minus the time that has elapsed on this machine. Every time is kept as an offset: it
  then runs on by itself, and setting the wall clock does not move it.
- A *leap* is a change of the own clock's offset by more than `LEAP_MS`.
- The *agreed* time replaces the own clock in `now_ms`, but only if the two are over `OFFSET_MS_MAX` apart.
- The *limit* is the time that has certainly been reached. Whatever is deleted by age goes by `expiry_ms`,
  which is never more than `LEAP_MS` ahead of the limit.
- A *hold* is the `hold_seconds` for which the limit ignores a leap ahead.
- An operator *vouches* for a time with `release`, which ends a hold or a dispute.

States
------
`update` chooses the first row that fits, and `doubt` tells the operator why deletion is held back.

| machines  | condition                                  | `expiry_ms` follows                   | doubt   |
|-----------|--------------------------------------------|---------------------------------------|---------|
| not known | a node of a cluster has just started       | nothing: it is 0                      |         |
| 3 or more | over half are near the median of all heard | that median                           |         |
| 3 or more | a voter has recently told its majority     | that voter's time                     |         |
| 3 or more | an operator has vouched                    | the operator's time                   |         |
| 3 or more | otherwise                                  | nothing: it stands still              | dispute |
| 1 or 2    | an operator has vouched for another time   | the operator's time                   |         |
| 2         | the other machine is far behind            | the earlier of it and the next row    | dispute |
| 1 or 2    | the own clock leaped ahead during the hold | the own clock's lowest offset in hold | leap    |
| 1 or 2    | otherwise                                  | the own clock                         |         |

Why it is safe
--------------
- Deleting late loses nothing, so every doubt takes the earlier time. `expiry_ms` may stand still or go back.
- The limit is an offset, so a leap between two updates does not move it, although nobody has seen the leap
  yet.
- A report that waited while this process was paused would make its sender look slow, and is ignored.
- Nothing here is stored. `app/clock_skew_monitor` carries a hold over a restart, with `resume_hold`.

Threads
-------
The event loop owns all state. Other threads call only `monotonic`, `now_ms` and `expiry_ms`, which change
nothing and read each attribute once. `update` sets the new limit before it lets a stopped `expiry_ms` run
again.
"""

from __future__ import annotations

import math
import sys
import time
from collections import deque
from collections.abc import Callable, Collection
from typing import Literal, NamedTuple

from msgspec import Struct

from rivven.clock import Clock, SystemClock

OFFSET_MS_MAX = 60_000
"""Clocks that are at most this far apart agree."""
LEAP_MS = 10_000
"""A wall clock that moves this much more, or less, than the elapsed time has leaped."""
HEARD_SECONDS = 10.0
"""How long another machine's report of its time counts."""
BACKLOG_SECONDS = 2.0
"""For this long after this process was paused, other machines' reports of their time are ignored, because
they may be as old as the pause."""
DISPUTE_SECONDS = 5.0
"""The lack of a majority is reported only after this long, because every start begins without one."""
HOLD_SECONDS = 3600.0
"""How long a cluster of one or two machines waits, by default, before it trusts a forward jump of the wall
clock.
"""

Doubt = Literal["", "leap", "dispute"]


class ClockState(Struct, frozen=True, omit_defaults=True):
    """What a node reports about its own clock."""

    doubt: Doubt = ""
    """The reason why this node distrusts the time, and so suspends deletion by age. Empty if it does not."""
    hold_seconds: int = 0
    """If this node's clock has leaped ahead: the seconds until deletion by age goes by the new time."""
    leap_ms: int = 0
    """How far this node's clock has last leaped, if that was within the last hour, or else 0."""
    leap_age_seconds: int = 0


class _ClockReading(NamedTuple):
    """A clock's offset in milliseconds, and the elapsed seconds at which it was read."""

    offset: float
    at: float


_NEVER = _ClockReading(0, -math.inf)


def seconds_with_sleep() -> float:
    """A monotonic clock that runs on while the machine is suspended, so that waking up is no leap."""
    return time.clock_gettime(time.CLOCK_BOOTTIME if sys.platform == "linux" else time.CLOCK_MONOTONIC)


class AgreedClock:
    """A clock that checks this machine's time against the other nodes', so that a wrong clock deletes no data
    early. Implements `Clock`, whose methods any thread may call. The other methods are for the event loop,
    which must call `update` every second.
    """

    def __init__(
        self, own: Clock | None = None, *, clustered: bool = False, hold_seconds: float = HOLD_SECONDS
    ) -> None:
        self.own = own or SystemClock()
        """This machine's own clocks, without any correction."""
        self.monotonic = self.own.monotonic
        self.others: Callable[[], Collection[int] | None] = lambda: None if clustered else ()
        """Gives the ids of the cluster's other machines, or None until they are known."""
        self.hold_seconds = hold_seconds
        self.leaps = 0
        """How many leaps of the own clock this process has seen, in either direction."""
        self.skew_ms = 0
        """How far the own clock is ahead of the majority's, or of the other of two machines."""
        self.doubt: Doubt = ""
        self._elapsed = own.monotonic if own else seconds_with_sleep
        self._last = self._read()
        """The reading of this machine's wall clock at the latest call of `update`."""
        self._lowest = deque([self._last])
        """A sliding minimum of this machine's clock offsets over the time for which a forward jump is
        distrusted. It keeps only the readings that no later one undercuts, so the first is the lowest.
        """
        self._leap = _NEVER
        """The latest jump of this machine's wall clock. Its `offset` is the size of the jump."""
        self._heard: dict[int, _ClockReading] = {}
        """By node id: the latest report of another machine's clock."""
        self._refused: dict[int, _ClockReading] = {}
        """By node id: the clock for which a node was refused. It is only shown, and has no vote."""
        self._told = _NEVER
        """The majority's time, as a voter last reported it."""
        self._deaf_until = -math.inf
        """The elapsed seconds until which reports are ignored, after a pause of this process."""
        self._majority: float | None = None
        """The clock offset of the majority of machines, if this node gets their reports directly. Only this
        is passed on, so that no node's report comes back to it as a confirmation.
        """
        self._vouched: float | None = None
        """The offset of the time that an operator has vouched for, until the machines agree again."""
        self._agreed: float | None = None
        """The clock offset that replaces this machine's if that is wrong: the majority's newest, or else the
        one that an operator has vouched for."""
        self._limit = self._last.offset
        """The clock offset (wall time minus elapsed time) of the latest date that has certainly been
        reached."""
        self._stopped_ms: int | None = 0 if clustered else None
        """The date at which `expiry_ms` stands still while no majority of the machines' clocks agrees."""
        self._disputed_at = -math.inf
        """The elapsed seconds at which the latest dispute among three or more machines began."""
        self._earlier: float | None = None
        """In a cluster of two machines: the other machine's clock offset, while its clock is far behind this
        one's."""

    def now_ms(self) -> int:
        """The date: the own clock's, unless that is far from the agreed time."""
        own = self.own.now_ms()
        if (offset := self._agreed) is None:
            return own
        agreed = round(offset + self._elapsed() * 1000)
        return own if abs(own - agreed) <= OFFSET_MS_MAX else agreed

    def expiry_ms(self) -> int:
        """The date by which data may be deleted. It is never later than `now_ms`."""
        now_ms = self.now_ms()
        if (stopped_ms := self._stopped_ms) is not None:
            return min(now_ms, stopped_ms)
        # The limit was set before any leap since the last update, so no such leap is believed meanwhile.
        reached_ms = round(self._limit + self._elapsed() * 1000)
        return now_ms if now_ms - reached_ms <= LEAP_MS else reached_ms

    # -- what other nodes and the operator say ---------------------------------------------------------------

    def note(self, node_id: int, own_ms: int) -> None:
        """Records what another machine's own clock shows."""
        if (reading := self._reading_from_report(own_ms)) is not None:
            self._heard[node_id] = reading
            self._refused.pop(node_id, None)
            if self._stopped_ms is not None:
                self.update()

    def note_refused(self, node_id: int, own_ms: int) -> None:
        """Records the clock of a node that was refused for its wrong time. That clock has no vote, and is
        only shown in the status."""
        now = self._elapsed()
        self._refused[node_id] = _ClockReading(own_ms - now * 1000, now)

    def note_majority(self, agreed_ms: int) -> None:
        """Records the majority's time as a voter of the metadata quorum reports it. Only voters hear the
        clocks of all machines."""
        if (reading := self._reading_from_report(agreed_ms)) is not None:
            self._told = reading
            if self._stopped_ms is not None:
                self.update()

    def release(self, now_ms: int) -> None:
        """Accepts the current `now_ms` as correct, at an operator's request, until the machines' clocks agree
        again.
        """
        self.update()
        self._vouched = now_ms - self._elapsed() * 1000
        if abs(self._vouched - self._last.offset) <= OFFSET_MS_MAX:
            self._lowest = deque([self._last])  # The own clock is right, so its hold ends.
        self.update()

    def resume_hold(self, reached_ms: int, seconds: float) -> None:
        """After a restart, goes on distrusting a leap of the clock for `seconds` more.

        `reached_ms` is what `expiry_ms` was before the restart.
        """
        now = self._elapsed()
        # The reading is dated back, so that it leaves the sliding minimum in `seconds`.
        at = now - self.hold_seconds + min(seconds, self.hold_seconds)
        offset = reached_ms - now * 1000
        if offset < self._lowest[0].offset:
            self._lowest.appendleft(_ClockReading(offset, at))
        self.update()

    def _reading_from_report(self, ms: int) -> _ClockReading | None:
        """Turns another machine's report into a reading. Returns None if the report may be stale."""
        now = self._elapsed()
        # After a pause, a report may be handled before the regular update has noticed that pause.
        if now - self._last.at > HEARD_SECONDS:
            self.update()
        return _ClockReading(ms - now * 1000, now) if now >= self._deaf_until else None

    # -- what this node says ---------------------------------------------------------------------------------

    def majority_ms(self) -> int:
        """The time on which a majority of machines agrees, from their direct reports. 0 without one."""
        return 0 if self._majority is None else round(self._majority + self._elapsed() * 1000)

    def date_skew_ms(self) -> int:
        """Like `skew_ms`, but for `now_ms`, which replaces a clock that is far off by the agreed time."""
        is_replaced = self._agreed is not None and abs(self.skew_ms) > OFFSET_MS_MAX
        return 0 if is_replaced else self.skew_ms

    def alternative_times_ms(self) -> tuple[int, ...]:
        """The dates that may be right if `now_ms` is wrong: this machine's own, and the latest that has
        certainly been reached."""
        reached = () if self._stopped_ms is not None else (round(self._limit + self._elapsed() * 1000),)
        return self.own.now_ms(), *reached

    def offset_ms(self, node_id: int | None = None) -> int | None:
        """How far a machine's clock, by default this machine's, is ahead of the agreed time. None if that
        machine has not reported its time lately.
        """
        reading = self._last if node_id is None else self._refused.get(node_id) or self._heard.get(node_id)
        if reading is None or self._elapsed() - reading.at > HOLD_SECONDS:
            return None
        return round(reading.offset - (self._last.offset if self._agreed is None else self._agreed))

    def state(self) -> ClockState:
        """Returns this node's clock status: why deletion by age is held back, for how much longer, and the
        latest jump of its clock.
        """
        offset, now = self._last
        held = [at for lower, at in self._lowest if offset - lower > LEAP_MS] if self.doubt == "leap" else []
        leaped = now - self._leap.at <= HOLD_SECONDS
        is_brief = self.doubt == "dispute" and now - self._disputed_at < DISPUTE_SECONDS
        return ClockState(
            "" if is_brief else self.doubt,
            math.ceil(held[-1] + self.hold_seconds - now) if held else 0,
            round(self._leap.offset) if leaped else 0,
            round(now - self._leap.at) if leaped else 0,
        )

    # -- judging ---------------------------------------------------------------------------------------------

    def update(self) -> None:
        """Reads this machine's clock, compares it with the other machines' reports, and decides which time to
        trust.
        """
        self._read_own_clock()
        now = self._last.at
        others = self.others()
        if others is None:
            return
        self._heard = {node: each for node, each in self._heard.items() if now - each.at <= HEARD_SECONDS}
        heard = [each.offset for node, each in self._heard.items() if node in others]
        if len(others) >= 2:
            self._follow_majority([self._last.offset, *heard], len(others) + 1)
            self.skew_ms = self.offset_ms() or 0
        else:
            self._distrust_clock_jumps(heard, bool(others))
            self.skew_ms = round(self._last.offset - heard[0]) if heard else 0

    def _read(self) -> _ClockReading:
        while True:
            before, own_ms, now = self._elapsed(), self.own.now_ms(), self._elapsed()
            if now - before < 1:  # Otherwise a pause between the readings would pass for a leap.
                return _ClockReading(own_ms - now * 1000, now)

    def _read_own_clock(self) -> None:
        """Reads this machine's clock, detects a pause of the process or a jump of the clock, and updates the
        sliding minimum of its offsets.
        """
        before, lowest = self._last, self._lowest
        offset, now = self._last = self._read()
        if now - before.at > HEARD_SECONDS:
            self._deaf_until = now + BACKLOG_SECONDS
        if abs(offset - before.offset) > LEAP_MS:
            self._leap = _ClockReading(offset - before.offset, now)
            self.leaps += 1
        # The previous offset counts until now, so that a hold begins when its leap is seen.
        for each in (before.offset, offset):
            # Offsets within a millisecond are merged, or the rounding of a steady clock would fill the queue.
            while lowest and lowest[-1].offset >= each - 1:
                each = min(each, lowest.pop().offset)
            lowest.append(_ClockReading(each, now))
        while len(lowest) > 1 and now - lowest[0].at >= self.hold_seconds:
            lowest.popleft()

    def _follow_majority(self, offsets: list[float], machines: int) -> None:
        """Decides the agreed time in a cluster of three or more machines. `offsets` are those of this
        machine's clock and of the clocks that the others have reported.
        """
        # Of two middle values the earlier is taken. A silent machine counts as one that disagrees.
        median = sorted(offsets)[(len(offsets) - 1) // 2]
        agreeing = sum(abs(offset - median) <= OFFSET_MS_MAX for offset in offsets)
        found = self._majority = median if 2 * agreeing > machines else None
        if found is None and self._last.at - self._told.at <= HEARD_SECONDS:
            found = self._told.offset
        if found is not None:
            self._vouched = None
            self._lowest = deque([self._last])  # A later loss of machines must not revive a settled leap.
        elif self._vouched is not None:
            found = self._vouched
        else:
            if self.doubt != "dispute":
                self._disputed_at = self._last.at
            self._stopped_ms = self.expiry_ms()
            self.doubt = "dispute"
            return
        self._agreed = self._limit = found
        self._stopped_ms = None
        self._earlier = None
        self.doubt = ""

    def _distrust_clock_jumps(self, heard: list[float], paired: bool) -> None:
        """Decides the agreed time of one or two machines, which cannot outvote a wrong clock.

        `paired` says whether there is a second machine, and `heard` has its clock offset if it has reported
        one lately. The earlier of two times has been reached, whichever is right.
        """
        own = self._last.offset
        lowest = self._lowest[0].offset
        apart = any(abs(own - other) > OFFSET_MS_MAX for other in heard)
        if heard or not paired:  # A dispute does not end because the other machine falls silent.
            self._earlier = heard[0] if apart and heard[0] < own else None
        # The operator's word is no longer needed once the own clock shows that time, and no other
        # contradicts.
        if self._vouched is not None and not apart and abs(own - self._vouched) <= OFFSET_MS_MAX:
            self._vouched = self._earlier = None
        if self._vouched is not None and (apart or not heard):
            self._limit = self._vouched
            self.doubt = ""
        elif self._earlier is not None:
            self._limit = min(lowest, self._earlier)
            self.doubt = "dispute"
            self._vouched = None
        else:
            self._limit = lowest
            self.doubt = "leap" if own - lowest > LEAP_MS else ""
            self._vouched = None
        self._agreed = self._vouched
        self._majority = None
        self._stopped_ms = None
