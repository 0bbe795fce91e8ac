"""Decides which jobs get a worker to themselves, so that a job that kills its process spares the others.

When a process dies, every job that it holds loses a delivery, whether it ran or only waited. The next worker
sees only the count of deliveries, and cannot tell the culprit from its neighbours. So it treats them alike.

Terms:

- A delivery is *unexplained* if this worker has not seen it fail. Its lock has expired, or another worker has
  released it. A job that keeps raising exceptions in this worker has no unexplained deliveries.
- The broker *insures* a worker's lock on a last delivery. If that lock expires, the job gets a *spare
  delivery*, beyond the group's limit. It needs share.jobs.enable.
- A *suspect* is a job in its last delivery whose unexplained deliveries are half of the limit, or a job in a
  spare delivery. Before its last delivery a crash costs a job little, and most such jobs have only raised
  exceptions in another worker.
- A suspect's *patience* is how long it waits for other jobs, and also how long it then keeps new ones away.

The states of a suspect, in which `Holding` keeps it:

| state    | the worker fetches | its lock    | ends when                                                   |
|----------|--------------------|-------------|-------------------------------------------------------------|
| waiting  | no                 | insured     | the other jobs have ended, or its patience has              |
| alone    | no                 | not insured | the broker has its outcome, or its patience ends once more  |
| crowded  | no                 | insured     | the same; it has started beside jobs that did not end       |
| ordinary | yes                | insured     | it ends; it has outlasted its patience, and is like any job |

Why a crash costs no other job its last attempt:

- A lock is insured from the fetch on, and only that of a suspect that is alone is not.
- Only one member of a worker fetches at a time (`JobSlots._hand_out`). So no fetch is under way when a
  suspect arrives, and none begins until the broker has confirmed its outcome, or that it is insured again.

Why a culprit still becomes a dead letter:

- A spare delivery is a suspect to every worker. It starts alone only once the broker has confirmed that it is
  not insured, so its crash counts.
- Patience doubles with each spare delivery. So it soon outlasts both the neighbours and the time that the
  culprit needs to kill, however long those are.
- The broker limits the spare deliveries too, whatever workers say.

Why no worker stalls: patience is finite, so a job may wait for another job of its own queue.

Without insurance the same states apply, but they protect a suspect only within its patience. Without lock
renewal it does not wait at all, because that would use up its lock. So there a job is a suspect before its
last delivery too.
"""

from __future__ import annotations

import math
import threading
from collections import OrderedDict
from collections.abc import Hashable
from dataclasses import dataclass
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from confluent_kafka import Message

WORKER_RACK = "rivven-worker"
"""The end of a member's client.rack, by which it asks the broker to insure its locks."""
PATIENCE_S = 30.0
"""A suspect's patience if half of its deliveries are unexplained. It doubles with each further one."""
LONG_PATIENCE_S = 300.0
"""Only spare deliveries double the patience beyond this, since the others may have been ordinary failures."""
REMEMBERED_JOBS = 10_000
"""Of how many jobs a worker remembers the failures. A forgotten job only becomes a suspect sooner."""
_REPEATEDLY = 2


@dataclass(slots=True)
class SuspectGuard:
    """Keeps a worker from fetching, for the sake of one suspect."""

    message: Message
    patience_s: float
    until: float = math.inf
    """When the running suspect becomes an ordinary job, on the monotonic clock."""


class Suspects:
    """Tells suspects from jobs whose failures this worker has seen. Any thread may call it."""

    def __init__(self) -> None:
        self._failures: OrderedDict[Hashable, int] = OrderedDict()
        self._lock = threading.Lock()

    def note_ordinary_failure(self, message: Message) -> None:
        """Notes that this delivery has failed, and that the process has survived it."""
        key = _key(message)
        with self._lock:
            self._failures[key] = self._failures.pop(key, 0) + 1
            if len(self._failures) > REMEMBERED_JOBS:
                self._failures.popitem(last=False)

    def patience_s(self, message: Message, deliveries_max: float) -> float:
        """Returns the job's patience, which is 0 unless it has lost enough deliveries to be a suspect."""
        deliveries = message.delivery_count() or 1
        if deliveries == 1:
            return 0.0
        with self._lock:
            unexplained = deliveries - 1 - self._failures.get(_key(message), 0)
        spare = max(0, deliveries - deliveries_max)
        excess = unexplained - _threshold(deliveries_max)
        if excess < 0 and not spare:
            return 0.0
        ordinary_s = min(PATIENCE_S * math.exp2(max(0, excess - spare)), LONG_PATIENCE_S)
        return ordinary_s * math.exp2(spare)


def _threshold(deliveries_max: float) -> float:
    """How many unexplained deliveries make a suspect. The limit is infinite if the worker may not read it."""
    if deliveries_max == math.inf:
        return _REPEATEDLY
    half = max(_REPEATEDLY, math.ceil(deliveries_max / 2))
    return min(half, deliveries_max - 1)


def _key(message: Message) -> Hashable:
    """Names a job without keeping its value in memory."""
    return message.topic(), message.partition(), message.offset(), message.timestamp()
