"""The time that tests give to the machines of groups and transactions."""

import random

from rivven.machine.runner import current_moment
from rivven.machine.state_machine import Moment
from tests.unit.clock import WanderingClock

DAY_MS = 86_400_000
TODAY_MS = 20_000 * DAY_MS
LEAPS_MS = (900, 20_000, 7_200_000, 2 * DAY_MS)


def at(ms):
    """A moment at which all clocks agree."""
    return Moment(ms, ms, ms)


class TrueTime:
    """A simulation's time, from a function that gives the milliseconds since its start."""

    def __init__(self, elapsed_ms):
        self._elapsed_ms = elapsed_ms

    def now_ms(self):
        return TODAY_MS + round(self._elapsed_ms())

    def monotonic(self):
        return self._elapsed_ms() / 1000


class RestlessClock(WanderingClock):
    """A node's clock that drifts, and leaps by a chance of its own, so that a seed keeps its history."""

    def __init__(self, elapsed_ms, seed):
        self._chance = random.Random(seed)
        super().__init__(TrueTime(elapsed_ms), self._chance.uniform(-0.1, 0.1))

    def wander(self, odds=1.0):
        if self._chance.random() < odds:
            self.mend()
            self.leap(self._chance.choice((-1, 0, 1)) * self._chance.choice(LEAPS_MS))

    def moment(self):
        """The time of a machine's next command. The clock may leap before each."""
        self.wander(0.05)
        return current_moment(self)
