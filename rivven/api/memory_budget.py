"""Budgets for bytes held on behalf of clients: requests being received, responses being sent.

Both are process-wide. Nothing here touches sockets; the owner of a lease releases it when the bytes are gone.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Hashable

from rivven.core.fair_share import Ledger, move_to_back, tenant_of_holder

FAIR_SHARE = 4
"""Limits a single response to a quarter of the free response memory.

The next one then still finds room, so no client that never reads can starve the others (100 stalled
fetches of 50 MiB converge to the budget plus their floors).
"""


class Lease:
    """The bytes of a memory budget that are reserved for one request or response.

    Releasing them twice is harmless, except after `add_holder`.
    """

    __slots__ = ("_budget", "_holders", "_shared", "_who", "granted")

    def __init__(self, budget: MemoryBudget, who: Hashable, granted: int, shared: int) -> None:
        self._budget = budget
        self._who = who
        self._holders = 1
        self.granted = granted
        self._shared = shared
        """The bytes charged to the shared budget. A guaranteed minimum is not charged to it."""
        budget._adjust_usage(who, granted, shared)

    @property
    def is_scarce(self) -> bool:
        """Whether more than half of this lease's budget is in use, so that large responses shrink."""
        budget = self._budget
        return 2 * budget.used_bytes > budget.total_bytes - budget.cached_bytes

    def settle(self, used: int) -> None:
        """Resizes the reservation to the `used` bytes.

        That may be more than was granted, if the first record batch was large.
        """
        granted, shared = self.granted, self._shared
        if used != granted:
            self.granted, self._shared = used, min(used, shared)
            self._budget._adjust_usage(self._who, used - granted, self._shared - shared)

    def add_holder(self) -> None:
        """Keep the bytes until `release` has been called once more."""
        self._holders += 1

    def release(self) -> None:
        """Return all leased bytes to the budget, unless another holder is left."""
        self._holders -= 1
        if self._holders <= 0:
            self.settle(0)


class MemoryBudget:
    """A memory limit in bytes, of which each principal may reserve a fair share (`core.fair_share`).

    Use it only on the event loop.
    """

    def __init__(self, total_bytes: int) -> None:
        self.total_bytes = total_bytes
        self.used_bytes = 0
        self.cached_bytes = 0
        """The part of the response budget that the logs' newest batches take (`log.tail_cache`)."""
        self._fair_shares = Ledger()
        self._waiting: dict[Hashable, deque[tuple[int, Callable[[Lease], None]]]] = {}
        """The waiting lease requests by principal. The principal that was served longest ago comes first."""

    @property
    def waiting(self) -> int:
        return sum(map(len, self._waiting.values()))

    def count_waiters_helped_by(self, holder: Hashable) -> int:
        """How many of the waiting lease requests the memory of `holder` could help.

        A principal that has used up its fair share waits only for itself and for the others of its tenant.
        """
        tenant = tenant_of_holder(holder)
        count = 0
        for who, line in self._waiting.items():
            shares_with_holder = who == holder or (tenant != "" and tenant_of_holder(who) == tenant)
            if shares_with_holder or not self._exceeds_fair_share(who, line[0][0]):
                count += len(line)
        return count

    def _exceeds_fair_share(self, who: Hashable, size: int) -> bool:
        """Whether `size` more bytes would not fit even if everybody else gave back all memory."""
        shares = self._fair_shares
        return shares.held_with_tenant(who) > 0 and size > shares.room_ignoring_others(who, self.total_bytes)

    def lease_fair_share(self, wanted: int, floor: int, who: Hashable = None) -> Lease:
        """Lease at most `wanted` bytes. `floor` is granted even over budget, so that no client starves.

        `floor` is one batch, so the overrun is bounded by connections times the largest message.
        """
        shared = self.fair_share_for(wanted, who)
        return Lease(self, who, max(shared, min(floor, wanted)), shared)

    def fair_share_for(self, wanted: int, who: Hashable) -> int:
        """How many of `wanted` bytes `lease_fair_share` would grant now, apart from its floor."""
        shares, total = self._fair_shares, self.total_bytes - self.cached_bytes
        shared = min(wanted, max(0, total - shares.used) // FAIR_SHARE)
        return shared if shares.fits(who, shared, total) else shares.room(who, total)

    def lease_exactly(self, size: int, granted: Callable[[Lease], None], who: Hashable = None) -> None:
        """Call `granted` with a lease of exactly `size` bytes, now or once there is room. Principals are
        served in turn, and each in arrival order.

        A size beyond the total is granted when nothing else is held, so that it is slow instead of stuck.
        """
        if who not in self._waiting and self._fits(who, size):
            granted(Lease(self, who, size, size))
        else:
            self._waiting.setdefault(who, deque()).append((size, granted))

    def forget(self, granted: Callable[[Lease], None], who: Hashable = None) -> None:
        """Cancel a waiting lease request, because its connection has closed."""
        self._waiting[who] = deque(entry for entry in self._waiting.get(who, ()) if entry[1] is not granted)
        if not self._waiting[who]:
            del self._waiting[who]
        self._serve_waiting()

    def _fits(self, who: Hashable, size: int) -> bool:
        """Whether the memory budget has room for a whole request frame.

        A principal or tenant that holds nothing may use all free bytes.
        """
        shares = self._fair_shares
        if shares.held_with_tenant(who):
            return shares.fits(who, size, self.total_bytes)
        return shares.used + size <= self.total_bytes or shares.used == 0

    def _adjust_usage(self, who: Hashable, size: int, shared: int) -> None:
        self.used_bytes += size
        self._fair_shares.add(who, shared)
        if shared < 0 and self._waiting:
            self._serve_waiting()

    def _serve_waiting(self) -> None:
        while ready := [who for who, line in self._waiting.items() if self._fits(who, line[0][0])]:
            line = self._waiting.pop(who := ready[0])
            size, granted = line.popleft()
            if line:
                self._waiting[who] = line
            move_to_back(self._waiting, who)
            granted(Lease(self, who, size, size))
