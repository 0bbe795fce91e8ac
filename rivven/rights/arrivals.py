"""Decides whether and when a listener accepts a connection, by its network and the connection rate.

The listener does the waiting and closing. The number of open connections is limited by `admission`.

For each new connection the listener makes three checks: `refusal` for the peer's network, `pause` for the
rate of the whole broker, and `hold` for the rate of the peer's address. `now` is monotonic time in seconds.
"""

from __future__ import annotations

from rivven.rights.networks import AllowedNetworks
from rivven.rights.quotas import Allowances, Quotas


class CreationRate:
    """New connections a second over all listeners (``max.connection.creation.rate``, KIP-612)."""

    def __init__(self, per_second: int) -> None:
        self.per_second = per_second
        self._allowances = Allowances()

    def use(self, now: float) -> float:
        """Count a connection. Returns the seconds to wait before accepting another."""
        rate = float(self.per_second)
        return self._allowances.use(("all",), rate, burst=rate, amount=1, now=now)


class Arrivals:
    """The network and rate checks of one listener."""

    def __init__(self, networks: AllowedNetworks, quotas: Quotas, rate: CreationRate) -> None:
        self._networks = networks
        self._quotas = quotas
        self._rate = rate

    def refusal(self, host: str) -> str | None:
        """Why a peer address may not connect here at all, None if it may."""
        if self._networks.allow(host):
            return None
        return "its network is not allowed (security.ip_allowlist, allowed_cidrs)"

    def pause(self, now: float) -> float:
        """Count a connection. Returns the seconds to wait before accepting the next, from any address."""
        return self._rate.use(now)

    def hold(self, host: str, now: float) -> float:
        """Count a connection from `host`. Returns the seconds to hold it unused before closing it, or 0 to
        accept it. Closing at once would only make the peer retry at once."""
        return self._quotas.use_connection(host, now) if self._quotas.active else 0.0
