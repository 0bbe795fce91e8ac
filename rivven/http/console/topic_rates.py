"""How many messages a topic gets each second, from the end offsets that the console's requests have seen.

The viewer may list those offsets anyway, so this holds in a namespace and needs no call between nodes.
"""

from __future__ import annotations

from collections import OrderedDict
from typing import NamedTuple
from uuid import UUID

SHORTEST_SECONDS = 1.0
LONGEST_SECONDS = 60.0
"""An older sample says little about the present rate, and is discarded."""


class _Sample(NamedTuple):
    at: float
    end: int
    rate: float | None


class TopicRates:
    """Computes topics' message rates. Pure. A caller needs a topic's end offsets to get its rate."""

    def __init__(self) -> None:
        self._samples = OrderedDict[UUID, _Sample]()

    def rate(self, topic: UUID, end: int | None, now: float) -> float | None:
        """Returns the rate since the last sample, or None at first. `end` is the sum of the end offsets."""
        while self._samples and next(iter(self._samples.values())).at < now - LONGEST_SECONDS:
            self._samples.popitem(last=False)
        if end is None:
            return None
        last = self._samples.get(topic)
        if last and now - last.at < SHORTEST_SECONDS:
            return last.rate
        rate = (end - last.end) / (now - last.at) if last and end >= last.end else None
        self._samples[topic] = _Sample(now, end, rate)
        self._samples.move_to_end(topic)
        return rate
