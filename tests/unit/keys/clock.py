"""A clock that a test moves."""

from __future__ import annotations


class HandClock:
    def __init__(self) -> None:
        self.seconds = 1_000.0

    def now_ms(self) -> int:
        return int(self.seconds * 1000)

    def expiry_ms(self) -> int:
        return self.now_ms()

    def monotonic(self) -> float:
        return self.seconds
