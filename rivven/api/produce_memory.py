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

from rivven.api.memory_budget import Lease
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

WAITER_BYTES = 512
"""What is left of a request that has timed out, and of each of its written batches, until their commit."""

STEP_BYTES = 64 << 10
"""An open connection reports to the pool in whole steps, so most small requests skip the shared ledger."""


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


class ProduceAccount:
    """What the requests of one connection hold of the pool. It outlives the connection if they do."""

    __slots__ = ("_reported_bytes", "held_bytes", "pool", "step_bytes", "unclaimed", "who")

    def __init__(self, pool: ProduceMemory, who: Hashable) -> None:
        self.pool = pool
        self.who = who
        self.held_bytes = 0
        self.step_bytes = STEP_BYTES
        self.unclaimed: Charge | None = None
        """The charge of a long request whose task has not begun, and never will if the connection closes."""
        self._reported_bytes = 0

    def report(self) -> None:
        """Tell the pool how many whole steps are held."""
        change = self.held_bytes - self.held_bytes % self.step_bytes - self._reported_bytes
        if change:
            self._reported_bytes += change
            self.pool.add(self.who, change)

    def close(self) -> None:
        """Report every byte from now on, because nothing limits the number of closed connections."""
        self.step_bytes = 1
        charge, self.unclaimed = self.unclaimed, None
        if charge is not None:
            charge.release()
        self.report()


class Charge:
    """The memory of one request. Its creator and each caller of `share` must release it once."""

    __slots__ = ("_account", "_counted_bytes", "_holders", "_lease", "size")

    def __init__(self, account: ProduceAccount, size: int, lease: Lease | None = None) -> None:
        self.size = size
        if size > account.pool.charge_bytes_max:
            size = account.pool.charge_bytes_max
        self._account = account
        self._holders = 1
        self._counted_bytes = size
        if lease is not None:
            lease.add_holder()
            account.pool.leased_bytes += min(lease.granted, account.pool.charge_bytes_max)
        self._lease = lease
        account.held_bytes += size
        if account.held_bytes >= account.step_bytes:
            account.report()

    def share(self) -> Charge:
        self._holders += 1
        return self

    def resize(self, size: int) -> None:
        if not self._holders:  # A batch can outlive a request that has failed unexpectedly.
            return
        account = self._account
        counted = min(size, account.pool.charge_bytes_max)
        account.held_bytes += counted - self._counted_bytes
        self.size, self._counted_bytes = size, counted
        account.report()

    def for_waiters(self, batches: int) -> Charge:
        """Returns a new charge for a request of which only the commit waiters are left."""
        return Charge(self._account, (1 + batches) * WAITER_BYTES)

    def release(self) -> None:
        self._holders -= 1
        if self._holders:
            return
        account = self._account
        was_reported = account.held_bytes >= account.step_bytes
        account.held_bytes -= self._counted_bytes
        if was_reported:
            account.report()
        if self._lease is not None:
            account.pool.leased_bytes -= min(self._lease.granted, account.pool.charge_bytes_max)
            self._lease.release()
