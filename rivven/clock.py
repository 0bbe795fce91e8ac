"""Time as a parameter: the broker's `Clock` seam, which extends the one that keys share with the client.

A driver has three readings, each for one purpose:

- `monotonic` measures every duration: sessions, timeouts, locks, pauses, rates.
- `now_ms` dates things, and judges credentials.
- `expiry_ms` decides what is destroyed because of its age.
"""

from __future__ import annotations

from typing import Protocol

from rivven_keys import clock as base
from rivven_keys.clock import counted_from_now

__all__ = ["Clock", "SystemClock", "counted_from_now"]


class Clock(base.Clock, Protocol):
    """The source of time for the broker's drivers."""

    def expiry_ms(self) -> int:
        """A date that has certainly been reached. It is `now_ms` while the time is beyond doubt, and
        otherwise earlier: it may stand still, go back, or be 0. Never store it, and never wait for it
        with a timer that assumes that it runs."""
        ...


class SystemClock(base.SystemClock):
    """The machine's clocks, taken at their word. A running broker has an `AgreedClock` instead."""

    def expiry_ms(self) -> int:
        return self.now_ms()
