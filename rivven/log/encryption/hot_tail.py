"""A cache of the newest batches of sealed segments, so that up-to-date consumers need no decryption.

It belongs to the event loop. All partitions of a directory share one limit, and the oldest batches are
evicted. On a miss the batch is read from the file and decrypted. No entry may outlive its partition.
"""

from __future__ import annotations

from collections import OrderedDict

from rivven.log.batch_search import ReadRequest, ReadResult
from rivven.log.encryption.frame_search import JOINED_BYTES_MAX
from rivven.log.files import Buffer

ENTRY_BYTES = 512
"""The bytes of memory that an entry takes in addition to its batch."""
BATCHES_MAX = 512
"""Most batches returned in one loop iteration. Walking over them takes about 0.1 ms."""


class _Entry:
    __slots__ = ("base_offset", "before", "buffers", "following", "next_offset", "size", "tail")

    def __init__(
        self, tail: HotTail, base_offset: int, next_offset: int, buffers: list[Buffer], size: int, before: int
    ) -> None:
        self.tail = tail
        self.base_offset = base_offset
        self.next_offset = next_offset
        self.buffers = buffers
        self.size = size
        self.before = before
        """The plain bytes that were cached for this log before this entry."""
        self.following: _Entry | None = None


class HotMemory:
    """The cache memory that all partitions of a directory share."""

    def __init__(self, capacity_bytes: int) -> None:
        self._capacity = capacity_bytes
        self._entries: OrderedDict[_Entry, None] = OrderedDict()
        self.used_bytes = 0

    def keep(self, entry: _Entry) -> None:
        self._entries[entry] = None
        self.used_bytes += entry.size + ENTRY_BYTES
        while self.used_bytes > self._capacity:
            oldest, _ = self._entries.popitem(last=False)
            self.used_bytes -= oldest.size + ENTRY_BYTES
            oldest.tail.forget(oldest)

    def drop(self, entry: _Entry) -> None:
        del self._entries[entry]
        self.used_bytes -= entry.size + ENTRY_BYTES


class HotTail:
    """The cached batches of one partition. They are always consecutive."""

    __slots__ = ("_entries", "_last", "_memory", "_total")

    def __init__(self, memory: HotMemory) -> None:
        self._memory = memory
        self._entries: dict[int, _Entry] = {}
        self._last: _Entry | None = None
        self._total = 0

    def __len__(self) -> int:
        return len(self._entries)

    def add(self, next_offset: int, buffers: list[Buffer], size: int) -> None:
        """Cache a written batch of `size` plain bytes. Its buffers must not be changed afterwards."""
        base_offset = int.from_bytes(buffers[0][:8], "big")
        last = self._last
        if last is not None and last.next_offset != base_offset:
            self.clear()
            last = None
        if size < JOINED_BYTES_MAX:
            buffers = [b"".join(buffers)]
        entry = _Entry(self, base_offset, next_offset, buffers, size, self._total)
        self._total += size
        if last is not None:
            last.following = entry
        self._last = entry
        self._entries[base_offset] = entry
        self._memory.keep(entry)

    def read(self, request: ReadRequest) -> ReadResult | None:
        """Return batches from the requested offset on, or None unless a cached batch begins there."""
        entry = self._entries.get(request.offset)
        if entry is None:
            return None
        if entry.next_offset > request.upper_bound:
            return request.nothing
        if entry.size > request.max_bytes and not request.at_least_one:
            return request.nothing
        buffers: list[Buffer] = []
        total = count = 0
        next_offset = request.offset
        while True:
            buffers += entry.buffers
            total += entry.size
            count += 1
            next_offset = entry.next_offset
            following = entry.following
            if following is None or count >= BATCHES_MAX:
                break
            if following.next_offset > request.upper_bound or total + following.size > request.max_bytes:
                break
            entry = following
        if total < JOINED_BYTES_MAX * count:
            buffers = [b"".join(buffers)]
        return ReadResult(buffers, total, request.offset, next_offset)

    def bytes_between(self, from_offset: int, upper_bound: int) -> int | None:
        """Returns the plaintext bytes between two offsets, or None if either is not in the cache."""
        first = self._entries.get(from_offset)
        if first is None:
            return None
        last = self._last
        if last is not None and upper_bound == last.next_offset:
            return self._total - first.before
        end = self._entries.get(upper_bound)
        return None if end is None else end.before - first.before

    def clear(self) -> None:
        """Drop all cached batches, because the partition was deleted, rewritten or truncated."""
        for entry in self._entries.values():
            self._memory.drop(entry)
        self._entries.clear()
        self._last = None

    def forget(self, entry: _Entry) -> None:
        """Drop the oldest entry, which `HotMemory` has evicted."""
        del self._entries[entry.base_offset]
        if entry is self._last:
            self._last = None
