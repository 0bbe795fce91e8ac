"""Reserves memory for one connection's large request frames, from the budgets that all connections share.

A lease is taken when a frame's size is known and given back when its request was answered, unless a Produce
still holds it (`api.produce_memory`). It holds no bytes itself and does not decide when to read.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable

from rivven.api.memory_budget import Lease, MemoryBudget
from rivven.server.stalled_transfers import TransferProgress

LEASED_FRAME_BYTES = 128 * 1024
"""Frames above this size take a lease from the request memory budget before they are received; smaller ones
are bounded by what a connection reads ahead, and by `api.produce_memory` once they have started."""

LEASED_UNAUTHENTICATED_FRAME_BYTES = 16 * 1024
"""Before authentication, frames above this size need a memory lease.

They have their own budget, so that they cannot delay authenticated clients.
"""


class FrameMemory:
    """Reserves memory for one connection's large request frames."""

    def __init__(self, requests: MemoryBudget, unauthenticated: MemoryBudget) -> None:
        self._requests = requests
        self._unauthenticated = unauthenticated
        self._arriving: Lease | None = None
        self._awaited: Callable[[Lease], None] | None = None
        self._awaited_from = requests
        self._who: Hashable = None
        self.held: dict[int, Lease] = {}
        """The memory leases of completely received frames, by the frames' sequence numbers."""
        self._closed = False
        self.waiting = False
        """Whether a frame waits for memory; nothing is read meanwhile."""
        self.progress: TransferProgress | None = None
        """The progress of the arriving frame, once the listener's sweep has seen it."""

    @property
    def expecting(self) -> bool:
        """Whether an arriving frame has memory reserved, or waits for it."""
        return self._arriving is not None or self.waiting

    @property
    def is_blocking_others(self) -> bool:
        """Whether this connection has memory, or a place in the queue for it, that another one waits for."""
        if not self.expecting and not self.held:
            return False
        own_waits = 1 if self.waiting else 0
        return self._awaited_from.count_waiters_helped_by(self._who) > own_waits

    def expect(self, size: int, reserved: Callable[[], None], *, known: bool, who: Hashable = None) -> None:
        """Reserves memory for an arriving frame of `size` bytes, from the share of the budget that
        `who` has. `reserved` is called once that is done, which may be at once.
        """
        if size <= (LEASED_FRAME_BYTES if known else LEASED_UNAUTHENTICATED_FRAME_BYTES):
            return
        if self._arriving is not None or self._awaited is not None:
            return

        def granted(lease: Lease) -> None:
            self._awaited, self.waiting = None, False
            self._arriving = lease
            if self._closed:
                lease.release()
                return
            reserved()

        self._awaited, self.waiting = granted, True
        self._awaited_from = self._requests if known else self._unauthenticated
        self._who = who
        self.progress = None
        self._awaited_from.lease_exactly(size, granted, who)

    def arrived(self, sequence: int) -> None:
        """Keeps the memory of a completely received frame reserved until its request is answered.

        Such a large frame never arrives together with others.
        """
        if self._arriving is not None:
            self.held[sequence] = self._arriving
            self._arriving = None

    def postpone(self) -> None:
        """Give back the memory of the arriving frame. `expect` must be called again before more is read."""
        lease, self._arriving = self._arriving, None
        if lease is not None:
            lease.release()

    def answered(self, sequence: int) -> None:
        """Release the lease of a frame whose request has been answered."""
        lease = self.held.pop(sequence, None)
        if lease is not None:
            lease.release()

    def release_all(self) -> None:
        """Release all leases and cancel any wait, because the connection has closed."""
        self._closed = True
        if self._awaited is not None:
            self._awaited_from.forget(self._awaited, self._who)
            self._awaited, self.waiting = None, False
        if self._arriving is not None:
            self._arriving.release()
        for lease in self.held.values():
            lease.release()
        self.held.clear()
