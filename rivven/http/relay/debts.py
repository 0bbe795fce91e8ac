"""How HTTP callers are held to their quotas, and what a node remembers for that.

Kafka's protocol mutes the connection of a client in debt. An HTTP caller would just open another, so:

- The data routes are refused with `InDebt`. The partition's leader keeps the quotas and decides, so it does
  not matter through which node or protocol the debt was made. The node that relays remembers a leader's
  word briefly, to refuse a flood without reading its bodies or asking again.
- The console and the broker's own senders wait for their last throttle time instead.
"""

from __future__ import annotations

import asyncio
import math
from collections import OrderedDict
from collections.abc import Hashable
from typing import NamedTuple

from rivven.errors import ErrorCode, RivvenError
from rivven.rights.quotas import Debt

DEBTS_MAX = 10_000
"""The most debts in one table, because callers choose their client ids. The oldest is forgotten."""

REMEMBERED_SECONDS = 1.0
"""How long a leader's word holds. After that it is asked again, because the quota may have been raised."""

REFUSAL_SECONDS = 0.25
"""The pause before a refusal, so that a caller who ignores `Retry-After` cannot fill the event loop."""


class InDebt(RivvenError):
    """The caller has used up a quota, so nothing was stored or read."""

    code = ErrorCode.THROTTLING_QUOTA_EXCEEDED

    def __init__(self, debt: Debt) -> None:
        self.retry_after_s = max(1, math.ceil(debt.seconds))
        quota = f"the quota {debt.quota}" if debt.quota else "a quota"
        super().__init__(f"{quota} is used up; try again in {self.retry_after_s} s")

    @property
    def headers(self) -> list[tuple[str, str]]:
        return [("Retry-After", str(self.retry_after_s))]


class _Entry(NamedTuple):
    quota: str
    repaid_at: float
    forgotten_at: float


class Debts:
    """When the debt of each payer ends. Only the event loop uses it."""

    def __init__(self) -> None:
        self._known: OrderedDict[Hashable, _Entry] = OrderedDict()

    def note(self, payer: Hashable, debt: Debt, remembered_s: float = math.inf) -> None:
        """Remember a debt, unless a longer one is known."""
        if (known := self.of(payer)) is not None and known.seconds >= debt.seconds:
            return
        now = asyncio.get_running_loop().time()
        self._known[payer] = _Entry(debt.quota, now + debt.seconds, now + min(debt.seconds, remembered_s))
        self._known.move_to_end(payer)
        if len(self._known) > DEBTS_MAX:
            self._known.popitem(last=False)

    def forget(self, payer: Hashable) -> None:
        self._known.pop(payer, None)

    def of(self, payer: Hashable) -> Debt | None:
        """Returns what is left of a payer's debt."""
        if not self._known or (entry := self._known.get(payer)) is None:
            return None
        now = asyncio.get_running_loop().time()
        if now < entry.forgotten_at:
            return Debt(entry.repaid_at - now, entry.quota)
        del self._known[payer]
        return None
