"""Counts what each Produce request, and each connection, holds of the pool in `produce_memory`. Pure."""

from __future__ import annotations

from collections.abc import Hashable
from typing import Protocol

from rivven.api.memory_budget import Lease

WAITER_BYTES = 512
"""What is left of a request that has timed out, and of each of its written batches, until their commit."""

STEP_BYTES = 64 << 10
"""An open connection reports to the pool in whole steps, so most small requests skip the shared ledger."""


class ChargedPool(Protocol):
    """What an account needs of `produce_memory.ProduceMemory`."""

    charge_bytes_max: int
    leased_bytes: int

    def add(self, who: Hashable, size: int) -> None: ...


class ProduceAccount:
    """What the requests of one connection hold of the pool. It outlives the connection if they do."""

    __slots__ = ("_reported_bytes", "held_bytes", "pool", "step_bytes", "unclaimed", "who")

    def __init__(self, pool: ChargedPool, who: Hashable) -> None:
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
