"""A queue of jobs that serves principals in turn. This module is pure; its user does the locking."""

from __future__ import annotations

from collections import deque
from collections.abc import Hashable

from rivven.core.fair_share import Ledger, move_to_back


class FairQueue[T]:
    """At most `at_once` jobs of one principal run at a time. With more workers than that, a principal's
    long jobs leave a worker for the others. All principals of a tenant count as one."""

    def __init__(self, at_once: int) -> None:
        self._at_once = at_once
        self._lines: dict[Hashable, deque[T]] = {}
        """The waiting jobs by principal. The principal that was served least recently comes first."""
        self._running = Ledger()
        self.waiting = Ledger()
        self.demand = 0
        """How many workers the running and waiting jobs can keep busy."""

    def put(self, who: Hashable, job: T) -> None:
        self.demand += self._outstanding(who) < self._at_once
        self._lines.setdefault(who, deque()).append(job)
        self.waiting.add(who)

    def take(self) -> tuple[Hashable, T] | None:
        """Takes the next job that may run, with its principal. The caller must call `done` when the job
        ends."""
        for who in self._lines:
            if self._running.held_with_tenant(who) < self._at_once:
                break
        else:
            return None
        line = self._lines.pop(who)
        job = line.popleft()
        if line:
            self._lines[who] = line
        move_to_back(self._lines, who)
        self.waiting.add(who, -1)
        self._running.add(who)
        return who, job

    def done(self, who: Hashable) -> None:
        self._running.add(who, -1)
        self.demand -= self._outstanding(who) < self._at_once
        if who in self._lines:  # Principals that queued during this job go first.
            self._lines[who] = self._lines.pop(who)
        move_to_back(self._lines, who)

    def _outstanding(self, who: Hashable) -> int:
        return self._running.held_with_tenant(who) + self.waiting.held_with_tenant(who)
