"""Limits the connections, time and login attempts of peers that have not authenticated yet, and the
share of the connections that a principal has afterwards.

All listeners of a server share one instance, which uses bounded memory. A *peer* is a client's IPv4 address
or IPv6 /64 network, and a *stranger* is a connection that has not logged in. This module only decides; the
listener does the waiting and closes the sockets. The protocol layer limits the bytes before authentication.
"""

from __future__ import annotations

import ipaddress
from collections import OrderedDict
from collections.abc import Hashable
from typing import Protocol

from rivven.core.shares import Ledger
from rivven.types import ANONYMOUS, Principal

FAILURE_DELAY_MAX_S = 4.0
"""The cap on a failed login's delay, which doubles per recent failure of an address to slow guessing."""

FAILURE_MEMORY_S = 60.0
"""Seconds after which an address's failed logins are forgotten."""

FAILING_PEERS_MAX = 10_000
"""The most addresses whose failed logins are tracked. The least recently failing one is evicted."""

FAILURES_HELD_PER_PEER_MAX = 64
"""The most delayed failure responses per address. Each holds a connection, so without a bound failing logins
would use up the address's connections and lock out valid clients at that address."""

STRANGER_SECONDS = 2.0
"""How long a connection may stay unauthenticated before it can be closed to make room for a new one. A login
takes less time. Without this, connections that never log in could lock out other clients.
"""

_IPV6_SITE_BITS = 64
"""One IPv6 subscriber owns at least a /64, so it counts as one address."""


def peer_of(host: str) -> str:
    """The key for counting connections: the IPv4 address, or the /64 of an IPv6 address."""
    try:
        address = ipaddress.ip_address(host.partition("%")[0])
    except ValueError:
        return host
    if isinstance(address, ipaddress.IPv4Address):
        return str(address)
    if address.ipv4_mapped is not None:
        return str(address.ipv4_mapped)
    return str(ipaddress.IPv6Network((address, _IPV6_SITE_BITS), strict=False))


class PendingConnection(Protocol):
    """A connection that was not authenticated when it was accepted. It may have logged in since."""

    opened_at: float

    @property
    def authenticated(self) -> bool: ...
    def abort(self, reason: str) -> None:
        """Close the connection. `Admission.left` and `release` are called before this returns."""
        ...


class TenantConnections(Protocol):
    """Counts the Kafka connections of tenants against their quotas."""

    def take(self, connection: Hashable, realm: str, host: str) -> str | None:
        """Count a connection that has logged in, or name the quota that refuses it."""
        ...

    def release(self, connection: Hashable) -> None: ...


class ConnectionShares:
    """Keeps a principal to its share of the connections, in all and of one address.

    Clients that do not log in are counted but never refused here, because they cannot be told apart.
    """

    def __init__(self, total_max: int, per_peer_max: int) -> None:
        self._total_max = total_max
        self._per_peer_max = per_peer_max
        self._all = Ledger()
        self._of_peer: dict[str, Ledger] = {}
        self._holders: dict[Hashable, tuple[Principal, str]] = {}

    def resize(self, total_max: int, per_peer_max: int) -> None:
        self._total_max, self._per_peer_max = total_max, per_peer_max

    def take(self, connection: Hashable, principal: Principal, host: str) -> str | None:
        """Count a connection that has logged in, and return None. If the principal already has its share of
        the connections, return the reason for refusing this one.
        """
        if connection in self._holders:
            return None
        peer = peer_of(host)
        here = self._of_peer.get(peer) or Ledger()
        if principal != ANONYMOUS:
            if not self._all.fits(principal, 1, self._total_max):
                return f"{principal} has its share of the {self._total_max} connections"
            if not here.fits(principal, 1, self._per_peer_max):
                return f"{principal} has its share of the {self._per_peer_max} connections from {peer}"
        self._all.add(principal)
        here.add(principal)
        self._of_peer[peer], self._holders[connection] = here, (principal, peer)
        return None

    def release(self, connection: Hashable) -> None:
        """Forget a connection, whether it was counted or not."""
        if (holder := self._holders.pop(connection, None)) is not None:
            principal, peer = holder
            self._all.add(principal, -1)
            self._of_peer[peer].add(principal, -1)
            if not self._of_peer[peer].used:
                del self._of_peer[peer]


class Admission:
    """Connections and login failures per peer. Times are monotonic seconds.

    `handshake_timeout_s` is the time a TLS handshake may take, `authentication_timeout_s` the time from the
    accept to a successful authentication, `failure_delay_s` how long the connection of a first failed login
    stays silent before it closes (``connection.failed.authentication.delay.ms``).
    """

    def __init__(
        self,
        *,
        max_connections: int,
        max_connections_per_ip: int,
        handshake_timeout_s: float,
        authentication_timeout_s: float,
        failure_delay_s: float = 0.1,
    ) -> None:
        self.handshake_timeout_s = handshake_timeout_s
        self.authentication_timeout_s = authentication_timeout_s
        self._failure_delay_s = failure_delay_s
        self._max = max_connections
        self._max_per_peer = max_connections_per_ip
        self.shares = ConnectionShares(max_connections, max_connections_per_ip)
        self.tenants: TenantConnections | None = None
        self._open = 0
        self._per_peer: dict[str, int] = {}
        self._failures: OrderedDict[str, tuple[int, float]] = OrderedDict()
        self._held: dict[str, int] = {}
        # Pending connections, in order of arrival. Those that have logged in are removed lazily.
        self._strangers: dict[PendingConnection, None] = {}
        self._strangers_of: dict[str, dict[PendingConnection, None]] = {}

    @property
    def connections(self) -> int:
        """Connections admitted and not yet released."""
        return self._open

    def resize(self, max_connections: int, max_connections_per_ip: int) -> None:
        """Change the limits for new connections. Open ones stay."""
        self._max, self._max_per_peer = max_connections, max_connections_per_ip
        self.shares.resize(max_connections, max_connections_per_ip)

    def admit(self, host: str) -> str | None:
        """Count a new connection; returns None, or why it is refused (then it is not counted)."""
        if self._open >= self._max:
            return f"all {self._max} connections are in use (limits.max_connections)"
        peer = peer_of(host)
        held = self._per_peer.get(peer, 0)
        if held >= self._max_per_peer:
            return f"{peer} holds {held} connections already (limits.max_connections_per_ip)"
        self._per_peer[peer] = held + 1
        self._open += 1
        return None

    def release(self, host: str) -> None:
        """Forget a connection that was admitted."""
        peer = peer_of(host)
        held = self._per_peer.get(peer, 0)
        if held == 0:
            raise ValueError(
                f"the connection limiter cannot release a connection from {peer}, because none was admitted;"
                " call release() only once for each admitted connection"
            )
        if held == 1:
            del self._per_peer[peer]
        else:
            self._per_peer[peer] = held - 1
        self._open -= 1

    def entered(self, stranger: PendingConnection, host: str) -> None:
        """Track an admitted connection that has not logged in yet, so that it can be closed to make room. The
        caller must call `left` later.
        """
        self._strangers[stranger] = None
        self._strangers_of.setdefault(peer_of(host), {})[stranger] = None

    def left(self, stranger: PendingConnection, host: str) -> None:
        """Unregister a connection that was passed to `entered`."""
        self._strangers.pop(stranger, None)
        peer = peer_of(host)
        of_peer = self._strangers_of.get(peer, {})
        of_peer.pop(stranger, None)
        if not of_peer:
            self._strangers_of.pop(peer, None)

    def make_room(self, host: str, now: float) -> bool:
        """After `admit` refused, try to close an unauthenticated connection. True if one was closed."""
        full = self._open >= self._max
        candidates = self._strangers if full else self._strangers_of.get(peer_of(host), {})
        while candidates:
            first = next(iter(candidates))
            if first.authenticated:
                del candidates[first]
            elif now - first.opened_at < STRANGER_SECONDS:
                return False
            else:
                first.abort("it has not logged in, and its place is needed")
                return True
        return False

    def authentication_failed(self, host: str, now: float) -> float:
        """Remember a failed login; returns the seconds to wait before answering it and closing.

        A success does not reset the count: one known password must not buy free guesses at others.
        """
        peer = peer_of(host)
        count, last = self._failures.pop(peer, (0, now))
        if now - last > FAILURE_MEMORY_S:
            count = 0
        self._failures[peer] = (count + 1, now)
        if len(self._failures) > FAILING_PEERS_MAX:
            self._failures.popitem(last=False)
        doublings = min(count, 16)  # 2^16 is past every sensible maximum; keeps the number small
        return float(
            min(self._failure_delay_s * 2**doublings, max(FAILURE_DELAY_MAX_S, self._failure_delay_s))
        )

    def forget_failures(self) -> None:
        """Reset the failed-login counts of all addresses."""
        self._failures.clear()

    def hold_failure(self, host: str) -> bool:
        """Count a delayed failure response. After True, the caller must call `failure_answered`. False means
        that the address is at its limit, and the connection must close without the delay."""
        peer = peer_of(host)
        held = self._held.get(peer, 0)
        if held >= FAILURES_HELD_PER_PEER_MAX:
            return False
        self._held[peer] = held + 1
        return True

    def failure_answered(self, host: str) -> None:
        """Record that a delayed failure was answered, or that its peer disconnected."""
        peer = peer_of(host)
        if self._held[peer] == 1:
            del self._held[peer]
        else:
            self._held[peer] -= 1
