"""Tells how old stored dates certainly are, although a wrong clock may have written them."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from rivven.clock import Clock

BACK_MS = 10_000
"""The clock counts as set back if it is more than this far behind the latest time that was certainly
reached."""


class Ages:
    """Computes a lower bound for the age of each of a changing set of stored timestamps. Call `of` regularly,
    and always with all of them.

    A date in the future, or one that was written while the clock was set back or in doubt, ages on the
    monotonic clock from its first sight. No date is corrected, as the present clock may be the wrong one.
    """

    __slots__ = ("_asked_at", "_clock", "_doubted", "_reached_ms")

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._asked_at = clock.monotonic()
        self._reached_ms = 0
        self._doubted: dict[int, tuple[float, bool]] = {}
        """By stored date: when this process first saw it, and whether a clock that was behind may have
        written it."""

    def of(self, dates: Iterable[int], expiry_ms: int) -> dict[int, int]:
        """Returns for each stored date the time that has certainly passed since, in milliseconds."""
        asked_at, reached_ms = self._clock.monotonic(), min(self._clock.now_ms(), expiry_ms)
        age_of = self.reader(expiry_ms)
        ages = {date: age_of(date) for date in dates}
        self._doubted = {date: doubt for date, doubt in self._doubted.items() if date in ages}
        self._asked_at = asked_at
        self._reached_ms = max(self._reached_ms, reached_ms)
        return ages

    def reader(self, expiry_ms: int) -> Callable[[int], int]:
        """Returns a function that gives the minimum age of a stored timestamp, as of now. It is meant for
        checking a few timestamps between the regular calls of `of`, and must not be kept.
        """
        now_ms, now = self._clock.now_ms(), self._clock.monotonic()
        unsure = now_ms < self._reached_ms - BACK_MS or expiry_ms < now_ms - BACK_MS
        new_ms = now_ms - 1000 * (now - self._asked_at) - BACK_MS
        doubted = self._doubted

        def age_of(date: int) -> int:
            if date in doubted or date > now_ms or (unsure and date >= new_ms):
                seen_at, early = doubted.setdefault(date, (now, date <= now_ms))
                watched_ms = round(1000 * (now - seen_at))
                return watched_ms if early else max(watched_ms, expiry_ms - date)
            return expiry_ms - date

        return age_of
