"""Decides whether and when a listener accepts a connection, by its network and the connection rate.

The listener does the waiting and closing. The number of open connections is limited by `admission`.

For each new connection the listener makes three checks: `refusal` for the peer's network, `pause` for the
rate of the whole broker, and `hold` for the rate of the peer's address. `now` is monotonic time in seconds.
"""

from __future__ import annotations

import math

from rivven.rights.allowed_networks import AllowedNetworks
from rivven.rights.quotas import Allowances, Quotas

HOLD_S = 4.0
"""The longest that a connection waits for its address's rate, because some clients give up after 5 s."""

REPORT_INTERVAL_S = 60.0
"""The time between two log lines of a listener about addresses above their rate."""


class CreationRate:
    """New connections a second over all listeners (``max.connection.creation.rate``, KIP-612)."""

    def __init__(self, per_second: int) -> None:
        self.per_second = per_second
        self._allowances = Allowances()

    def use(self, now: float) -> float:
        """Count a connection. Returns the seconds to wait before accepting another."""
        rate = float(self.per_second)
        return self._allowances.use(("all",), rate, burst=rate, amount=1, now=now)


class ConnectionThrottle:
    """The network and rate checks of one listener."""

    def __init__(self, networks: AllowedNetworks, quotas: Quotas, rate: CreationRate) -> None:
        self._networks = networks
        self._quotas = quotas
        self._rate = rate
        self._reported_at = -math.inf

    def refusal(self, host: str) -> str | None:
        """Why a peer address may not connect here at all, None if it may."""
        if self._networks.allow(host):
            return None
        return "its network is not allowed (security.ip_allowlist, allowed_cidrs)"

    def pause(self, now: float) -> float:
        """Count a connection. Returns the seconds to wait before accepting the next, from any address."""
        return self._rate.use(now)

    def hold(self, host: str, now: float) -> float | None:
        """Count a connection from `host`. Returns the seconds to hold it unread before serving it.

        Returns None if its turn would not come within `HOLD_S`. It is then held for that long and closed,
        because closing at once would only make the peer retry at once.

        Serving late matters: a client needs two connections in a row, one to bootstrap and one to work, and
        starts over if the second is closed.
        """
        return self._quotas.use_connection(host, now, HOLD_S) if self._quotas.active else 0.0

    def may_log_delay(self, now: float) -> bool:
        """Whether a held connection may be logged now. If so, the next may after `REPORT_INTERVAL_S`."""
        if now - self._reported_at < REPORT_INTERVAL_S:
            return False
        self._reported_at = now
        return True
