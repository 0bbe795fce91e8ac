"""Accounts for the memory of what a node has downloaded from the bucket, and evicts it fairly.

Terms
-----
- `extents` holds the downloaded bytes, and this module only their memory.
- A `Room` is the memory reserved for one extent: `take` reserves it, `fill` makes it evictable once the
  download has ended, and `release` frees it.
- A *holder* is who pays for a room: the reader's tenant, or without one its principal.
- An extent is *spent* once a reader has reached its end, so it is unlikely to be read again.

When the cache is full, spent and idle extents go first. After them, a holder with more memory is evicted in
favour of one with less. A holder never evicts its own unread extents but waits, so a consumer of many
partitions does not evict what it is about to read.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict, deque
from collections.abc import Callable, Coroutine, Hashable
from dataclasses import dataclass
from typing import Any, Final
from weakref import WeakValueDictionary

from rivven.core.fair_share import Ledger, tenant_of_holder
from rivven.core.tasks import Tasks
from rivven.core.time_slices import time_slice_owner
from rivven.records.uninitialized_buffers import uncleared

CACHE_BYTES_MAX: Final = 256 << 20
"""The default of `storage.remote.cache_bytes`.

Pool (Remote storage): memory for what is read from the bucket, in bytes. Refusal: the download waits, and the
fetch gets no records of that partition meanwhile. Setting: storage.remote.cache_bytes. Share: all; when full,
the principal with the most is evicted first. Kept in: remote.cache.
"""
LOADS_WAITING_MAX: Final = 4096
"""Pool (Remote storage): downloads that wait or run. Refusal: `KAFKA_STORAGE_ERROR` (56). Share: nine tenths.
Kept in: remote.cache."""

OVERHEAD_BYTES: Final = 16 << 10
"""The memory charged for each cached byte range on top of its data. This also bounds their number."""
IN_USE_SECONDS: Final = 2.0
"""A cached byte range counts as in use for this long after a read that did not reach its end."""
IDLE_SECONDS: Final = 60.0
SPARE_BUFFERS: Final = 2
"""How many evicted download buffers are kept for reuse. The page faults of a freshly allocated buffer cost
more CPU time than the download into it.
"""
POLL_SECONDS: Final = 0.01


def _nobody() -> None:
    """The `evicted` of a room whose bytes nobody holds."""


@dataclass(slots=True, eq=False)
class Room:
    """The cache memory reserved for one downloaded byte range (extent)."""

    holder: Hashable
    size: int
    evicted: Callable[[], object] = _nobody
    """Called when the memory is freed, so that the owner of the cached bytes drops them."""
    used_at: float = 0.0
    spent: bool = False
    buffer: bytearray | None = None


class ReadCache:
    """Accounts for the memory of the byte ranges (extents) downloaded from the bucket, and evicts them. The
    readers hold the bytes themselves. Use it only on the event loop.
    """

    def __init__(self, tasks: Tasks | None = None, bytes_max: int = CACHE_BYTES_MAX) -> None:
        self._tasks = Tasks() if tasks is None else tasks
        self._bytes_max = bytes_max
        self.memory = Ledger()
        self._loads = Ledger()
        self._filled: OrderedDict[Room, None] = OrderedDict()
        """The cached byte ranges, least recently used first. Those still being downloaded are not
        included.
        """
        self._lines: WeakValueDictionary[Hashable, asyncio.Lock] = WeakValueDictionary()
        """A lock for each tenant or principal, so that its reservations of cache memory are served in
        order.
        """
        self._spare: deque[bytearray] = deque(maxlen=SPARE_BUFFERS)
        self._sweeping = False

    def spawn(self, load: Callable[[], Coroutine[Any, Any, None]]) -> asyncio.Task[None] | None:
        """Starts a download that outlives its request. Returns None if the caller has too many pending."""
        if not self._loads.fits(who := time_slice_owner(), 1, LOADS_WAITING_MAX):
            return None
        self._loads.add(who)
        task = self._tasks.spawn(load(), "read from the bucket")
        task.add_done_callback(lambda _: self._loads.add(who, -1))
        return task

    def has_room(self, size: int) -> bool:
        """Frees `size` bytes for a read-ahead, or returns False. Half of the cache is left to waiting
        readers. Only fully read ranges are evicted, or slow readers would evict each other's data.
        """
        memory = self.memory
        size = size + OVERHEAD_BYTES
        if memory.used + size <= self._bytes_max // 2:
            return True
        spent = [room for room in self._filled if room.spent]
        if memory.used - sum(room.size for room in spent) + size > self._bytes_max // 2:
            return False
        for room in spent:
            if memory.used + size > self._bytes_max:
                self.release(room)
        return True

    async def take(self, size: int) -> Room:
        """Reserves `size` bytes, waiting until they are free. The caller must then `fill` or `release`."""
        room = Room(_holder(), size + OVERHEAD_BYTES)
        async with self._lines.setdefault(room.holder, asyncio.Lock()):
            while not self._make_room(room.holder, room.size):  # noqa: ASYNC110 - time alone frees a room
                await asyncio.sleep(POLL_SECONDS)
            self.memory.add(room.holder, room.size)
        return room

    def buffer(self, room: Room) -> memoryview:
        """Returns a buffer for a reservation. It is reused after eviction, so callers must not keep views."""
        size = room.size - OVERHEAD_BYTES
        # A spare buffer may be up to a quarter too large. New ones get an eighth extra, so that they fit
        # later downloads of a similar size.
        fitting = [at for at, spare in enumerate(self._spare) if size <= len(spare) <= size + size // 4]
        room.buffer = self._spare[fitting[0]] if fitting else uncleared(size + size // 8)
        if fitting:
            del self._spare[fitting[0]]
        return memoryview(room.buffer)[:size]

    def fill(self, room: Room, evicted: Callable[[], object]) -> None:
        """Marks a reservation as downloaded, which lets the cache evict it. `evicted` is called if it
        does.
        """
        room.evicted = evicted
        self._filled[room] = None
        self.use(room)
        if not self._sweeping:
            self._sweep()

    def use(self, room: Room, *, spent: bool = False) -> None:
        """Marks a cached byte range as recently used. `spent` means that a reader has reached its end."""
        if room in self._filled:
            room.used_at = asyncio.get_running_loop().time()
            room.spent = spent
            self._filled.move_to_end(room)

    def release(self, room: Room) -> None:
        if room in self._filled:  # A failed load's buffer is not reused: a thread may still write to it.
            del self._filled[room]
            if room.buffer is not None:
                self._spare.append(room.buffer)
        self.memory.add(room.holder, -room.size)
        room.evicted()
        room.evicted = _nobody  # The owner's bytes refer to the room, so this was a reference cycle.

    def _make_room(self, holder: Hashable, size: int) -> bool:
        """Evicts cached byte ranges until `size` bytes are free for `holder`. Returns False if it must
        wait.
        """
        memory = self.memory
        unused_at = asyncio.get_running_loop().time() - IN_USE_SECONDS
        while memory.used and memory.used + size > self._bytes_max:  # One batch may be larger than the cache.
            victim = next((room for room in self._filled if room.spent or room.used_at <= unused_at), None)
            if victim is None:
                victim = max(self._filled, key=lambda room: memory.held(room.holder), default=None)
                # Data that is still being read is taken only from a holder that has more than the caller
                # would.
                if victim is None or memory.held(victim.holder) <= memory.held(holder) + size:
                    return False
            self.release(victim)
        return True

    def _sweep(self) -> None:
        """Evicts the cached byte ranges that have been idle for `IDLE_SECONDS`, and frees the spare
        buffers.
        """
        loop = asyncio.get_running_loop()
        while self._filled and (oldest := next(iter(self._filled))).used_at <= loop.time() - IDLE_SECONDS:
            self.release(oldest)
        self._sweeping = bool(self._filled)
        if self._sweeping:
            loop.call_later(IDLE_SECONDS / 2, self._sweep)
        self._spare.clear()


def _holder() -> Hashable:
    who = time_slice_owner()
    return tenant_of_holder(who) or who
