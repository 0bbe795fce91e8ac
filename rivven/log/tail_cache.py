"""A cache of each log's newest batches, so that consumers at the tail need no search, read or decryption.

It belongs to the event loop. A batch is added only after it is in the file, so a failed write leaves nothing
here. A log is cached only while somebody reads at its end, and an encrypted one as plaintext.
The cache owns its bytes: a view would pin the whole request's buffer.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from dataclasses import dataclass, field
from struct import Struct
from typing import Protocol

from rivven.core.fair_share import Ledger
from rivven.log.batch_search import JOINED_BYTES_MAX, SPAN_BYTES_PER_BATCH, ReadResult
from rivven.log.files import Buffer
from rivven.workers.threads import Cancellable, Threads

ENTRY_BYTES = 160
"""The bytes of memory that a cached batch takes in addition to its content."""
CREDIT_BYTES = 4096
"""A topic reserves cache memory in steps of at least this size, so that few batches need the shared
accounting.
"""
BUDGET_PART = 4
"""The cache may take one part in this many of the memory that is free in the budget for responses. A single
response has the same limit.
"""
SWEEP_SECONDS = 1.0
"""The interval between sweeps of the cache. An unencrypted batch is dropped at the second sweep after its
write.
"""
SEALED_SWEEPS = 15
"""The cached batches of an encrypted log age only at one sweep in this many, because a cache miss costs a
decryption.
"""

_base_offset = Struct(">q").unpack_from


class ResponseBudget(Protocol):
    """The memory budget of responses, against which the cache counts."""

    total_bytes: int
    used_bytes: int
    cached_bytes: int


@dataclass(slots=True)
class _TopicAllowance:
    """One topic's part of the cache."""

    topic: str
    credit: int = 0
    """The bytes of cache memory that the topic has reserved, and that no batch uses yet."""
    tails: dict[TailCache, None] = field(default_factory=dict)
    """The caches of this topic's partitions that hold at least one batch."""


class HotMemory:
    """The memory of all caches of newest batches (`TailCache`) in a directory. Topics share it by the rule of
    `core.fair_share`.
    """

    def __init__(self, capacity_bytes: int, threads: Threads) -> None:
        self._capacity = capacity_bytes
        self._threads = threads
        self._ledger = Ledger()
        self._allowances: dict[str, _TopicAllowance] = {}
        self._timer: Cancellable | None = None
        self.budget: ResponseBudget | None = None

    @property
    def used_bytes(self) -> int:
        return self._ledger.used

    def join(self, tail: TailCache, topic: str) -> _TopicAllowance:
        """Register a partition's cache that is about to hold its first batch."""
        allowance = self._allowances.get(topic)
        if allowance is None:
            allowance = self._allowances[topic] = _TopicAllowance(topic)
            if self._timer is None:
                self._timer = self._threads.later(SWEEP_SECONDS, self._evict_old)
        allowance.tails[tail] = None
        return allowance

    def leave(self, tail: TailCache, allowance: _TopicAllowance) -> None:
        """Unregister a partition's cache that has become empty."""
        del allowance.tails[tail]
        if not allowance.tails:
            del self._allowances[allowance.topic]
            self._charge(allowance, -allowance.credit)

    def make_room(self, allowance: _TopicAllowance) -> None:
        """Find room for a topic that has cached more than it reserved: reserve free memory, or else evict its
        own oldest batches.
        """
        bound, budget = self._capacity, self.budget
        if budget is not None:
            bound = min(bound, (budget.total_bytes - budget.used_bytes) // BUDGET_PART)
        wanted = self._ledger.held(allowance.topic) // 8 + CREDIT_BYTES - allowance.credit
        self._charge(allowance, min(wanted, self._ledger.room(allowance.topic, bound)))
        if allowance.credit >= 0:
            return
        while allowance.credit < 0:
            for tail in list(allowance.tails):
                tail.drop_oldest(len(tail) // 4 or 1)
        self._charge(allowance, -allowance.credit)  # Others may need it more, so the topic has to ask again.

    def close(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        for allowance in list(self._allowances.values()):
            for tail in list(allowance.tails):
                tail.clear()

    def _charge(self, allowance: _TopicAllowance, size: int) -> None:
        allowance.credit += size
        self._ledger.add(allowance.topic, size)
        if self.budget is not None:
            self.budget.cached_bytes = self._ledger.used

    def _evict_old(self) -> None:
        for allowance in list(self._allowances.values()):
            for tail in list(allowance.tails):
                tail.age()
            self._charge(allowance, -allowance.credit)
        self._timer = self._threads.later(SWEEP_SECONDS, self._evict_old) if self._allowances else None


class TailCache:
    """The cached batches of one log. They are consecutive, and the last is the last that was written."""

    __slots__ = (
        "_aged_end",
        "_allowance",
        "_batches",
        "_memory",
        "_offsets",
        "_positions",
        "_read_end",
        "_sealed",
        "_sweeps",
        "_topic",
        "wanted",
    )

    def __init__(self, memory: HotMemory, topic: str) -> None:
        self._memory = memory
        self._topic = topic
        self._allowance: _TopicAllowance | None = None
        """The topic's part of the cache memory, or None while this cache is empty."""
        self._batches: list[bytes] = []
        self._offsets = [-1]
        """The base offset of each batch, and the offset after the last."""
        self._positions = [0]
        """The running total of bytes at the start of each cached batch, and after the last one."""
        self._sealed = False
        self._sweeps = 0
        self._aged_end = self._read_end = -1
        self.wanted = False
        """Whether batches are cached. A read at the log's end turns this on, and batches that nobody reads
        turn it off.
        """

    def __len__(self) -> int:
        return len(self._batches)

    def add(self, batch: Buffer, next_offset: int, is_sealed: bool = False) -> None:
        """Caches a copy of a written batch. A large plain one is left to its file, which can be sent."""
        size, offsets, allowance = len(batch), self._offsets, self._allowance
        if not self.wanted or (size >= SPAN_BYTES_PER_BATCH and not is_sealed):
            if allowance is not None:
                self.clear()
            return
        self._sealed = is_sealed
        (base_offset,) = _base_offset(batch)
        if allowance is None or offsets[-1] != base_offset:
            self.clear()
            allowance = self._allowance = self._memory.join(self, self._topic)
            offsets[0] = base_offset
        self._batches.append(bytes(batch))
        offsets.append(next_offset)
        self._positions.append(self._positions[-1] + size)
        allowance.credit -= size + ENTRY_BYTES
        if allowance.credit < 0:
            self._memory.make_room(allowance)

    def read(self, offset: int, max_bytes: int, upper_bound: int, at_least_one: bool) -> ReadResult | None:
        """Read cached batches from `offset` on, with the limits and the result of `LogReader.read`.

        Returns None unless a cached batch contains the offset.
        """
        offsets, positions = self._offsets, self._positions
        if not offsets[0] <= offset < offsets[-1]:
            return None
        first = bisect_right(offsets, offset) - 1
        end = len(offsets) - 1 if upper_bound >= offsets[-1] else bisect_right(offsets, upper_bound) - 1
        start, next_size = positions[first], 0
        if positions[end] - start > max_bytes:
            end = max(bisect_right(positions, start + max_bytes) - 1, first + at_least_one)
            if end + 1 < len(positions):
                next_size = positions[end + 1] - positions[end]
        if end <= first or offsets[first + 1] > upper_bound:
            return ReadResult([], 0, offset, offset)
        buffers, size = self._batches[first:end], positions[end] - start
        if end - first > 1 and size < JOINED_BYTES_MAX * (end - first):
            buffers = [b"".join(buffers)]
        self._read_end = offsets[end]
        return tuple.__new__(ReadResult, (buffers, size, offsets[first], offsets[end], next_size))

    def read_range(self, offset: int, end: int, max_bytes: int) -> Buffer | None:
        """Returns the batches from the one that contains `offset` up to `end`, as one buffer.

        The result is None unless all of them are cached, one ends at `end`, and they fit into `max_bytes`.
        """
        offsets, batches = self._offsets, self._batches
        if batches and offsets[-1] == end and offsets[-2] == offset:  # Most readers lack only the newest one.
            newest = batches[-1]
            if len(newest) <= max_bytes:
                self._read_end = end
                return newest
        if not offsets[0] <= offset < end <= offsets[-1]:
            return None
        positions = self._positions
        first, stop = bisect_right(offsets, offset) - 1, bisect_left(offsets, end)
        if offsets[stop] != end or positions[stop] - positions[first] > max_bytes:
            return None
        self._read_end = end
        return b"".join(batches[first:stop])

    def bytes_between(self, offset: int, upper_bound: int) -> int | None:
        """Returns the plaintext bytes between two offsets, or None unless a cached batch has the first."""
        offsets, positions = self._offsets, self._positions
        if not offsets[0] <= offset < offsets[-1]:
            return None
        first, end = bisect_right(offsets, offset) - 1, bisect_right(offsets, upper_bound) - 1
        return positions[end] - positions[first]

    def age(self) -> None:
        """Drop the batches that were here at the previous sweep."""
        self._sweeps += 1
        if self._sealed and self._sweeps % SEALED_SWEEPS:
            return
        offsets, previous_end = self._offsets, self._aged_end
        count, self._aged_end = bisect_right(offsets, previous_end) - 1, offsets[-1]
        if count > 0:
            self.wanted = self._read_end > offsets[0]
            self.drop_oldest(count)
        elif self._read_end < previous_end:  # They were evicted unread.
            self.wanted = False

    def drop_oldest(self, count: int) -> None:
        allowance, positions = self._allowance, self._positions
        assert allowance is not None
        allowance.credit += positions[count] - positions[0] + count * ENTRY_BYTES
        del self._batches[:count], self._offsets[:count], positions[:count]
        if not self._batches:
            self._allowance = None
            self._memory.leave(self, allowance)

    def clear(self) -> None:
        if self._batches:
            self.drop_oldest(len(self._batches))
