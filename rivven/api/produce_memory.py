"""Bounds the memory of the Produce requests that have started, whatever their size.

A request is charged for its frame and its objects. The charge lasts until it is answered and all its batches
are written, so it outlives a timeout, a closed connection, and the missing response of acks=0. While a
principal has used up its share, its next Produce does not start. No other kind of request waits here.

This pool is apart from the budget for arriving frames (`memory_budget`). Only the progress of started
requests frees it, so frames that wait for it cannot deadlock. Everything here runs on the event loop.

The last request of each principal may exceed the pool. So a charge also keeps a large frame's lease from that
budget, which bounds these frames whatever their size and the number of principals.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Hashable
from contextvars import Context

from rivven.core.fair_share import Ledger, move_to_back

POOL_BYTES_MAX = 64 << 20
"""What `pool_bytes` gives for the default settings.

Pool (Connections and requests): memory for Produce requests that wait for a disk or a follower; a quarter of
`limits.request_memory_bytes`, in bytes. Refusal: the next Produce waits, and its connection is not read; over
HTTP it times out. Share: nine tenths. Kept in: api.produce_memory.
"""

REQUEST_BYTES = 3072
BATCH_BYTES = 1024
"""The objects of a waiting request, and of each of its batches. They outweigh a small frame."""

TASK_BYTES = 4096
"""The further objects of a batch that waits for a check or for its coordinator."""

CONVERSION_GROWTH = 16
"""A compressed batch is expected to grow by this factor in its topic's codec, until its size is known."""


def pool_bytes(request_memory_bytes: int) -> int:
    """The size of the pool, for this value of `limits.request_memory_bytes`."""
    return request_memory_bytes // 4


class ProduceMemory:
    """The pool of one broker process, with the producers that wait for room in it."""

    def __init__(self, total_bytes: int = POOL_BYTES_MAX) -> None:
        self.total_bytes = total_bytes
        self.charge_bytes_max = total_bytes // 2
        """A larger request counts as this much, so that it alone does not hold up its principal."""
        self.may_be_full = False
        """While this is false, everybody has room, and callers can skip `has_room`."""
        self.filled = asyncio.Event()
        """Set whenever a producer must wait."""
        self.leased_bytes = 0
        """The charged bytes that the budget for arriving frames counts too."""
        self._shares = Ledger()
        self._waiting: dict[Hashable, dict[Callable[[], None], None]] = {}
        self._wake_due = False

    @property
    def used_bytes(self) -> int:
        return self._shares.used

    @property
    def unleased_bytes(self) -> int:
        """The used bytes that no other budget counts. Accounts round down to whole steps."""
        return max(0, self.used_bytes - self.leased_bytes)

    def has_room(self, who: Hashable) -> bool:
        """Whether this principal may start a Produce.

        A request's cost is known only once it is decoded, so the last one may exceed a share. Whoever holds
        nothing is admitted even then.
        """
        shares = self._shares
        return shares.fits(who, 1, self.total_bytes) or not shares.held_with_tenant(who)

    def when_room(self, who: Hashable, resume: Callable[[], None]) -> None:
        """Call `resume` once a principal that lacks room has it again. Principals take turns."""
        self._waiting.setdefault(who, {})[resume] = None
        self.filled.set()

    def forget(self, who: Hashable, resume: Callable[[], None]) -> None:
        """Cancel `when_room`, unless `resume` has been called."""
        line = self._waiting.get(who, {})
        line.pop(resume, None)
        if not line:
            self._waiting.pop(who, None)

    def add(self, who: Hashable, size: int) -> None:
        """Count what a principal takes, or gives back if `size` is negative."""
        self._shares.add(who, size)
        self.may_be_full = 4 * self._shares.used >= self.total_bytes
        if size < 0 and self._waiting and not self._wake_due:
            self._wake_due = True
            asyncio.get_running_loop().call_soon(self._wake)  # The caller may be in the middle of a write.

    def _wake(self) -> None:
        self._wake_due = False
        while (who := next(filter(self.has_room, self._waiting), None)) is not None:
            line = self._waiting[who] = self._waiting.pop(who)
            resume = next(iter(line))
            self.forget(who, resume)
            move_to_back(self._waiting, who)
            Context().run(resume)  # A request must not start in the context of another.
