"""Decides when the next commit round begins, so that producers that overlap share their syncs.

On a fast disk a round ends before the next request arrives. Twenty producers that each wait for one record
then cause a round for every two or three records, and each round costs two hand-overs between threads. So a
round waits a moment for the producers of the round before. It begins when the first of these holds:

- No producers overlapped: the round before served at most one, and no other wrote while it ran.
- All producers of the round before have written again, so that waiting would gain nothing.
- No producer has written. Offsets, metadata and followers alone never wait.
- `ROUND_INTERVAL_SECONDS` have passed since the round before began. A slow disk therefore adds no wait.

A producer is a connection, however many partitions it writes to, and however many requests it has in flight.
A lone one never waits. Pacing moves only the start of a round: it has no say in what is acknowledged.
"""

from __future__ import annotations

from typing import Final

ROUND_INTERVAL_SECONDS: Final = 0.002
"""While producers overlap, a commit round waits until this long after the last one's start. Its timer may end
up to a millisecond later. ADR 0003 has the figures of other intervals."""

TIMER_SECONDS: Final = 0.001
"""The shortest pause, because uvloop's timers count milliseconds."""

SHORTEST_REST_SECONDS: Final = 0.0003
"""Less of the interval than this is not worth a timer."""


class RoundPacing:
    """The producers of the last commit round and of the next, by their sessions' ids."""

    def __init__(self) -> None:
        self._arrived: set[str] = set()
        """The producers that have written since the last round began."""
        self._awaited: set[str] = set()
        """The producers of the last round that have not."""
        self._began = 0.0

    def arrive(self, producer: str) -> bool:
        """Notes a producer's write for the next round. Returns whether no other producer is awaited now."""
        self._arrived.add(producer)
        self._awaited.discard(producer)
        return not self._awaited

    def round_began(self, now: float) -> None:
        self._awaited, self._arrived = self._arrived, set()
        self._began = now

    def round_ended(self) -> None:
        have_overlapped = len(self._awaited) + len(self._arrived) > 1
        if not have_overlapped:
            self._awaited.clear()

    def pause(self, now: float) -> float:
        """The seconds for which the next round should wait, unless the awaited producers come sooner."""
        if not self._arrived or not self._awaited:
            return 0
        left = self._began + ROUND_INTERVAL_SECONDS - now
        return max(left, TIMER_SECONDS) if left >= SHORTEST_REST_SECONDS else 0
