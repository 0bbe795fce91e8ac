"""The `Clock` interface and its system implementation.

Pure code takes the time as a value; only the code that does I/O holds a Clock. It has three readings, each
for one purpose:

- `monotonic` measures every duration: sessions, timeouts, locks, pauses, rates.
- `now_ms` dates things, and judges credentials.
- `expiry_ms` decides what is destroyed because of its age.

Use `steady_clock` where a date becomes a deadline, such as the expiry of a login's credential.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Protocol


class Clock(Protocol):
    """The source of time for code that does I/O. Tests and simulations replace it."""

    def now_ms(self) -> int:
        """Wall clock, milliseconds since the Unix epoch."""
        ...

    def expiry_ms(self) -> int:
        """Returns the time by which expiry and retention are decided: a date that has certainly been reached.

        It equals `now_ms` while the wall clock is trusted, and is otherwise earlier: it may stand still, go
        back, or be 0. Never store it, and never wait for it with a timer that assumes that it runs.
        """
        ...

    def monotonic(self) -> float:
        """Seconds from an arbitrary origin, never going back."""
        ...


class SystemClock:
    """A `Clock` that reads the machine's clocks without checking them.

    A running broker has an `AgreedClock` instead.
    """

    def now_ms(self) -> int:
        return time.time_ns() // 1_000_000

    def expiry_ms(self) -> int:
        return self.now_ms()

    monotonic = staticmethod(time.monotonic)


def steady_clock(clock: Clock) -> Callable[[], int]:
    """A clock that starts at the current wall time and ignores later changes to the system time."""
    began_ms, began = clock.now_ms(), clock.monotonic()
    return lambda: began_ms + round((clock.monotonic() - began) * 1000)
