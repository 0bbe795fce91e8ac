"""The wall clock that the controller uses for its decisions.

Decisions delete expired tokens and revocations for good, so one node's clock jump must not be trusted.
"""

from __future__ import annotations

from rivven.clock import Clock

OFFSET_MS_MAX = 60_000
HEARD_SECONDS = 60.0


class AgreedClock:
    """Gives this node's time, or the median time of three or more nodes if this node's is far from it."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._heard: dict[int, tuple[int, float]] = {}

    def note(self, node_id: int, now_ms: int) -> None:
        """Records the wall-clock time that another node has just reported."""
        self._heard[node_id] = now_ms, self.monotonic()

    def now_ms(self) -> int:
        own, now = self._clock.now_ms(), self.monotonic()
        others = [
            ms + round((now - at) * 1000) for ms, at in self._heard.values() if now - at < HEARD_SECONDS
        ]
        median = sorted([own, *others])[len(others) // 2]
        return median if len(others) >= 2 and abs(own - median) > OFFSET_MS_MAX else own

    def monotonic(self) -> float:
        return self._clock.monotonic()
