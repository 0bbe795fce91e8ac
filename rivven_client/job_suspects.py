"""Decides which jobs get a worker to themselves, so that a job that kills its process spares the others.

When a process dies, every job that it holds loses a delivery, whether it ran or only waited. The next worker
sees only the count of deliveries, and cannot tell the culprit from its neighbours. So it treats them alike.

Terms:

- A delivery is *unexplained* if this worker has not seen it fail. Its lock has expired, or another worker has
  released it. A job that keeps raising exceptions in this worker has no unexplained deliveries.
- A *suspect* is a job with so many unexplained deliveries that the broker throttles it: half of the limit.
- A *guarded* job is a suspect, or a job in its last delivery.

Rules:

1. Only one member of a worker fetches at a time (`JobSlots._hand_out`).
2. None fetches while the worker holds a guarded job: from its arrival until the broker has its outcome, or
   its lock is lost (`Holding.guards`).
3. A suspect waits until the worker's other jobs have ended, for at most `DRAIN_S`, while notes renew its
   lock. Without notes it starts at once, because the wait would use up its lock.

Why it is safe:

- The broker puts no other job into the fetch of a last delivery. By rules 1 and 2, no other fetch is under
  way when a guarded job arrives, and none begins. So a last delivery never shares its process with a suspect,
  with another last delivery, or with any job that came later. That needs nothing that 0.5.0 lacks.
- The jobs that were there before are not guarded, so they have deliveries to spare. Rule 3 only saves them
  from running again. That is why its wait may be cut short, and no suspect starves.
- No job is released to make room, since each release uses up a delivery.

What remains: a worker cannot choose what it fetches. A job that has used up its other deliveries elsewhere
may get its last one in a worker where a culprit runs that is no suspect yet.
"""

from __future__ import annotations

import math
import threading
from collections import OrderedDict
from collections.abc import Hashable
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from confluent_kafka import Message

DRAIN_S = 300.0
"""The longest time for which a suspect waits for other jobs. Its worker takes no new job meanwhile."""
REMEMBERED_JOBS = 10_000
"""Of how many jobs a worker remembers the failures. A forgotten job only becomes a suspect sooner."""
_REPEATEDLY = 2


class Suspects:
    """Tells suspects from jobs whose failures this worker has seen. Any thread may call it."""

    def __init__(self) -> None:
        self._failures: OrderedDict[Hashable, int] = OrderedDict()
        self._lock = threading.Lock()

    def explain(self, message: Message) -> None:
        """Notes that this delivery has failed, and that the process has survived it."""
        key = _key(message)
        with self._lock:
            self._failures[key] = self._failures.pop(key, 0) + 1
            if len(self._failures) > REMEMBERED_JOBS:
                self._failures.popitem(last=False)

    def is_suspect(self, message: Message, deliveries_max: float) -> bool:
        earlier = (message.delivery_count() or 1) - 1
        if not earlier:
            return False
        with self._lock:
            unexplained = earlier - self._failures.get(_key(message), 0)
        return unexplained >= _threshold(deliveries_max)

    def is_guarded(self, message: Message, deliveries_max: float) -> bool:
        deliveries = message.delivery_count() or 1
        if deliveries == 1:  # With a limit of one delivery, a worker could otherwise never run two jobs.
            return False
        return deliveries >= deliveries_max or self.is_suspect(message, deliveries_max)


def _threshold(deliveries_max: float) -> float:
    """How many unexplained deliveries make a suspect. The limit is infinite if the worker may not read it."""
    if deliveries_max == math.inf:
        return _REPEATEDLY
    half = max(_REPEATEDLY, math.ceil(deliveries_max / 2))
    return min(half, deliveries_max - 1)


def _key(message: Message) -> Hashable:
    """Names a job without keeping its value in memory."""
    return message.topic(), message.partition(), message.offset(), message.timestamp()
