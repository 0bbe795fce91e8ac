"""Deadlines for many keys, kept in a heap whose outdated entries are removed lazily.

Pure data structure. `set` is the only mutator, so a machine can ask in `decide` and change in `apply`.
"""

from __future__ import annotations

from heapq import heapify, heappop, heappush
from typing import Generic, TypeVar

K = TypeVar("K", bound=str | tuple[str, ...])

STALE_MIN = 64
"""The heap is rebuilt when its outdated entries exceed the number of timers by more than this."""


class Timers(Generic[K]):
    """Holds one deadline in milliseconds per key."""

    __slots__ = ("_at", "_heap")

    def __init__(self) -> None:
        self._at: dict[K, int] = {}
        self._heap: list[tuple[int, K]] = []

    def __len__(self) -> int:
        return len(self._at)

    def get(self, key: K) -> int | None:
        """When this key is due, None if never."""
        return self._at.get(key)

    def set(self, key: K, at: int | None) -> None:
        """Set the deadline of a key, or remove it with None."""
        if self._at.get(key) == at:
            return
        if at is None:
            del self._at[key]
        else:
            self._at[key] = at
            heappush(self._heap, (at, key))
        heap = self._heap
        while heap and self._at.get(heap[0][1]) != heap[0][0]:
            heappop(heap)
        if len(heap) > 2 * len(self._at) + STALE_MIN:
            self._heap = [(moment, key) for key, moment in self._at.items()]
            heapify(self._heap)

    def due(self, now_ms: int, limit: int) -> tuple[list[K], int | None]:
        """At most `limit` keys that are due, and when to ask again for the others (None: nothing else waits).

        The earliest keys come first. Once they are handled, their entries are at the top of the heap, where
        `set` removes them. Outdated entries further down would be walked again by every call.
        """
        heap, found = self._heap, dict[K, None]()
        open_nodes = [(heap[0], 0)] if heap else []
        while open_nodes:
            (at, key), index = heappop(open_nodes)
            if at > now_ms:
                return list(found), at
            if self._at.get(key) == at and key not in found:
                if len(found) == limit:
                    return list(found), now_ms
                found[key] = None
            for child in range(2 * index + 1, min(2 * index + 3, len(heap))):
                heappush(open_nodes, (heap[child], child))
        return list(found), None
