"""The one rule by which principals share a pool. This module is pure, so state machines may use it.

A principal may hold at most nine times what it leaves free. One principal alone therefore gets nine tenths of
a pool, the next one nine tenths of the rest, and whoever holds little still finds room. Nobody has to know
how many principals there are. Every module that uses the rule is named in the description of a pool.

A tenant counts as one principal, however many users it has. They share its part by the same rule.
"""

from __future__ import annotations

from collections.abc import Hashable
from typing import Any, Final

MULTIPLE: Final = 9
"""A principal may hold this many times as much of a shared pool as it leaves free for the others."""


def allowance(held: int, used: int, bound: int) -> int:
    """How much more a principal may take. It holds `held`, and all together hold `used` of `bound`.

    The result is rounded in the principal's favour, so that a pool of fewer than ten can be filled.
    """
    free = bound - used
    return max(0, min(free, (MULTIPLE * (free + 1) - held) // (MULTIPLE + 1)))


def tenant_allowance(held: int, of_tenant: int, parties: int, used: int, bound: int) -> int:
    """How much more of a shared pool a tenant's principal may take, if its tenant holds `of_tenant`. Once the
    pool is half full, the tenant gets at most an equal share among the `parties`: itself, other tenants that
    hold anything, and the clients outside of tenants.
    """
    equal = max(bound // 2 - used, -(-bound // parties) - of_tenant, 0)
    more = min(allowance(of_tenant, used, bound), equal)
    return allowance(held, of_tenant, of_tenant + more)


def tenant_of_holder(who: Hashable) -> str:
    """Returns the tenant of a principal, given as an object or as its `qualified` text. It is empty for a
    holder without a tenant."""
    if type(who) is str:
        return who[1:].partition("/")[0] if who[:1] == "@" else ""
    realm: str = getattr(who, "realm", "")
    return realm and realm.partition("/")[0]


def move_to_back(lines: dict[Hashable, Any], who: Hashable) -> None:
    """Moves the queues of all principals of `who`'s tenant to the end of the round-robin order, because a
    tenant gets one turn for all of them.
    """
    if len(lines) > 1 and (tenant := tenant_of_holder(who)):
        for each in [each for each in lines if tenant_of_holder(each) == tenant]:
            lines[each] = lines.pop(each)


class Ledger:
    """What each principal holds of one pool. The bound is an argument, because settings may change it."""

    __slots__ = ("_held", "of_tenants", "tenants", "used")

    def __init__(self) -> None:
        self._held: dict[Hashable, int] = {}
        self.used = 0
        """What all principals hold together."""
        self.tenants: dict[str, int] = {}
        self.of_tenants = 0
        """What the principals of all tenants hold together."""

    def held(self, who: Hashable) -> int:
        """What this principal holds."""
        return self._held.get(who, 0)

    def held_with_tenant(self, who: Hashable) -> int:
        """What this principal and the others of its tenant hold."""
        tenant = tenant_of_holder(who) if self.tenants else ""
        return self.tenants.get(tenant, 0) if tenant else self._held.get(who, 0)

    def room(self, who: Hashable, bound: int) -> int:
        """How much more this principal may take."""
        held, used = self._held.get(who, 0), self.used
        if not (tenant := tenant_of_holder(who)):
            return allowance(held, used, bound)
        parties = len(self.tenants) + (tenant not in self.tenants) + (used > self.of_tenants)
        return tenant_allowance(held, self.tenants.get(tenant, 0), parties, used, bound)

    def room_ignoring_others(self, who: Hashable, bound: int) -> int:
        """How much more this principal could take if nobody but itself and its tenant held anything."""
        held, with_tenant = self.held(who), self.held_with_tenant(who)
        if not tenant_of_holder(who):
            return allowance(held, held, bound)
        return tenant_allowance(held, with_tenant, 1, with_tenant, bound)

    def fits(self, who: Hashable, amount: int, bound: int) -> bool:
        """Whether this principal may take `amount` more. Taking nothing, or giving back, always fits."""
        # In a pool that stays three quarters empty, no share is reached.
        return 4 * (self.used + amount) <= bound or amount <= self.room(who, bound)

    def add(self, who: Hashable, amount: int = 1) -> None:
        """Count what a principal takes, or gives back if `amount` is negative. Nothing is checked here, so
        that stored state loads whole even if it is above the bound."""
        self.used += amount
        if held := self._held.get(who, 0) + amount:
            self._held[who] = held
        else:
            self._held.pop(who, None)
        if tenant := tenant_of_holder(who):
            self.of_tenants += amount
            if held := self.tenants.get(tenant, 0) + amount:
                self.tenants[tenant] = held
            else:
                self.tenants.pop(tenant, None)

    def copy(self) -> Ledger:
        """An independent ledger with the same entries."""
        other = Ledger()
        other._held, other.used = dict(self._held), self.used
        other.tenants, other.of_tenants = dict(self.tenants), self.of_tenants
        return other
