"""Deadlines for many keys, such as the session timeouts of groups, for use inside a state machine.

`_at` has each key's current deadline. The heap has a (deadline, key) entry for each call of `set`. An entry
is *outdated* once its key has another deadline or none. Removing it at once would need a search, so it stays
until it reaches the top, or until there are so many that the heap is rebuilt.

`set` is the only method that changes anything. So a state machine can ask for the `due` keys while it decides
a command, which must not change its state, and `set` them when it applies the events.
"""

from __future__ import annotations

from heapq import heapify, heappop, heappush

STALE_MIN = 64
"""The heap is rebuilt when its outdated entries exceed the number of timers by more than this."""


class Timers[K: str | tuple[str, ...]]:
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
        """Returns at most `limit` keys whose deadline has passed, the earliest first, and the time at which
        to ask again. That time is None if no other key has a deadline.

        Once these keys are handled, their entries are at the top of the heap, where `set` removes them.
        Outdated entries further down would be walked again by every call.
        """
        heap = self._heap
        found: dict[K, None] = {}  # An ordered set.
        # The heap must not change, so it is walked in order with a second heap of (entry, index) pairs. That
        # holds the children of the entries that were visited.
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
