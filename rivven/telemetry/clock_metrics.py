"""The metrics of this node's clock."""

from __future__ import annotations

from collections.abc import Callable

from rivven.telemetry.registry import Registry


class ClockMetrics(Registry):
    """The metrics of this node's clock. It is a base class of `Metrics`."""

    def watch_clock(
        self, *, skew: Callable[[], float], leaps: Callable[[], float], held: Callable[[], float]
    ) -> None:
        self._skew.labelled().source = skew
        self._leaps.labelled().source = leaps
        self._held.labelled().source = held

    def _define_clock(self) -> None:
        self._skew = self._gauge(
            "rivven_clock_skew_seconds",
            "How far this machine's clock is ahead of the majority's, or of the other of two machines.",
        )
        self._leaps = self._sampled_counter(
            "rivven_clock_leaps_total", "Times that this machine's clock has jumped by more than ten seconds."
        )
        self._held = self._gauge(
            "rivven_clock_expiry_held",
            "1 while time-based deletion is paused, because the clock may be wrong.",
        )
