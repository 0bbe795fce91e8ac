"""The clocks of simulated nodes: each machine's drifts and leaps, and each process has an `AgreedClock`."""

import random

from rivven.core.agreed_clock import AgreedClock
from tests.unit.clock import WanderingClock

HOUR_MS, DAY_MS = 3_600_000, 86_400_000
LEAPS_MS = (8 * DAY_MS, 8 * DAY_MS, 90_000, -90_000, -8 * DAY_MS)
REPORT_SECONDS = 0.25


class NodeClocks:
    """All clocks are right until `wander` is called. It has its own dice, and no timer, so that a history
    without it stays the same."""

    def __init__(self, world, ids, seed):
        self.world, self.random = world, random.Random(f"clocks {seed}")
        self.machines = {node: WanderingClock(world) for node in ids}
        self.agreed = {}
        self._reported_at = 0.0

    def start(self, node):
        """Returns the clock of a new process. A single machine that starts with a wrong time is believed."""
        others = self.machines.keys() - {node}
        if not others:
            self.machines[node].mend()
        clock = self.agreed[node] = AgreedClock(self.machines[node], clustered=bool(others))
        clock.others = lambda: others
        self._reported_at = -REPORT_SECONDS
        return clock

    def report(self, running, cut=()):
        """What the heartbeats do. Call it often."""
        if (now := self.world.monotonic()) - self._reported_at < REPORT_SECONDS:
            return
        self._reported_at = now
        for node in running:
            for other in running:
                if other != node and (other, node) not in cut:
                    self.agreed[node].note(other, self.machines[other].now_ms())
            self.agreed[node].update()

    def wander(self, chance=0.15, leaps_ms=LEAPS_MS):
        """At times, mends the wrong clock and lets one leap. Clocks only drift back, because one that is
        seconds ahead counts as right, and the checks allow nothing to expire early."""
        if self.random.random() < chance:
            for machine in self.machines.values():
                machine.mend()
                machine.drift = self.random.uniform(-0.001, 0)
            node, leap_ms = self.random.choice(list(self.machines)), self.random.choice((0, *leaps_ms))
            # A report outlasts its machine by seconds, so equal leaps in a row could make a wrong majority.
            self.machines[node].leap(leap_ms + (node * HOUR_MS if leap_ms >= DAY_MS else 0))

    def mend(self):
        """On a single machine, the operator also ends the hold."""
        for machine in self.machines.values():
            machine.drift = 0
            machine.mend()
        for clock in self.agreed.values() if len(self.machines) == 1 else ():
            clock.release(self.world.now_ms())


def believe_every_machine(monkeypatch):
    """Switches the guard off."""
    for reading in ("now_ms", "expiry_ms"):
        monkeypatch.setattr(AgreedClock, reading, lambda clock: clock.own.now_ms())
