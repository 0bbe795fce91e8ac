"""Limits the connections, time and login attempts of peers that have not authenticated yet, and the fair
share of the connections that a principal has afterwards.

All listeners of a server share one instance, which uses bounded memory. A *peer* is a client's IPv4 address
or IPv6 /64 network. This module only decides; the
listener does the waiting and closes the sockets. The protocol layer limits the bytes before authentication.

A /64 may be one subscriber, who can take any of its addresses, or a subnet of many machines. So what anybody
can cause, unauthenticated connections and failed logins, counts by peer. Connections count by address, and a
/64 has a larger limit beside that.
"""

from __future__ import annotations

import ipaddress
from collections import OrderedDict
from collections.abc import Callable, Hashable
from typing import Protocol

from rivven.core.fair_share import Ledger, tenant_of_holder
from rivven.types import ANONYMOUS, Principal
from rivven_shared.names.hosts import canonical_host

FAILURE_DELAY_MAX_S = 4.0
"""The cap on a failed login's delay, which doubles per recent failure of an address to slow guessing."""

FAILURE_MEMORY_S = 60.0
"""Seconds after which an address's failed logins are forgotten."""

FAILING_PEERS_MAX = 10_000
"""The most addresses whose failed logins are tracked. The least recently failing one is evicted."""

FAILURES_HELD_PER_PEER_MAX = 64
"""The most delayed failure responses per address. Each holds a connection, so without a bound failing logins
would use up the address's connections and lock out valid clients at that address."""

UNAUTHENTICATED_SECONDS = 2.0
"""How long a connection may stay unauthenticated before it can be closed to make room for a new one. A login
takes less time. Without this, connections that never log in could lock out other clients.
"""

_IPV6_SITE_BITS = 64
"""One IPv6 subscriber owns at least a /64, so it counts as one peer."""

ADDRESSES_PER_SITE = 8
"""An IPv6 /64 may hold as many connections as this many addresses."""


def peer_of(host: str) -> str:
    """The key for counting unauthenticated connections and failed logins: the IPv4 address, or the /64 of an
    IPv6 address.
    """
    address = canonical_host(host)
    if ":" not in address:
        return address
    try:
        return str(ipaddress.IPv6Network((address, _IPV6_SITE_BITS), strict=False))
    except ValueError:
        return host


def _limit_keys_of(host: str) -> dict[str, int]:
    """Returns the keys under which a host's connections count, each with its multiple of one address's limit.

    The host's peer comes last.
    """
    peer = peer_of(host)
    if "/" not in peer:
        return {peer: 1}
    return {str(ipaddress.IPv6Address(host.partition("%")[0])): 1, peer: ADDRESSES_PER_SITE}


class PendingConnection(Protocol):
    """A connection that was not authenticated when it was accepted. It may have logged in since."""

    opened_at: float

    @property
    def authenticated(self) -> bool: ...
    def abort(self, reason: str) -> None:
        """Close the connection. `Admission.untrack_unauthenticated` and `release` are called before this
        returns.
        """
        ...


class TenantConnections(Protocol):
    """Counts the Kafka connections of tenants against their quotas."""

    def take(
        self, connection: Hashable, realm: str, host: str, mute: Callable[[int], None] | None
    ) -> str | None:
        """Count a connection that has logged in, or name the quota that refuses it.

        `mute` lets it wait some milliseconds for its turn. Without that, it is refused instead.
        """
        ...

    def release(self, connection: Hashable) -> None: ...


class ConnectionFairShares:
    """Keeps a principal to its fair share of the connections, in all and of one address.

    Clients that do not log in are counted but never refused here, because they cannot be told apart.
    With `by_peer`, an IPv6 /64 counts as one address.
    """

    def __init__(self, total_max: int, per_peer_max: int, *, by_peer: bool = False) -> None:
        self._by_peer = by_peer
        self._total_max = total_max
        self._per_peer_max = per_peer_max
        self._all = Ledger()
        self._of_origin: dict[str, Ledger] = {}
        self._holders: dict[Hashable, tuple[Principal, tuple[str, ...]]] = {}

    def resize(self, total_max: int, per_peer_max: int) -> None:
        self._total_max, self._per_peer_max = total_max, per_peer_max

    def take(self, connection: Hashable, principal: Principal, host: str) -> str | None:
        """Count a connection that has logged in, and return None. If the principal already has its fair share
        of the connections, return the reason for refusing this one.
        """
        if connection in self._holders:
            return None
        origins = {peer_of(host): 1} if self._by_peer else _limit_keys_of(host)
        if principal != ANONYMOUS:
            if not self._all.fits(principal, 1, self._total_max):
                return f"{principal} has reached its share of the {self._total_max} connections"
            for origin, multiple in origins.items():
                limit = multiple * self._per_peer_max
                if not (self._of_origin.get(origin) or Ledger()).fits(principal, 1, limit):
                    return f"{principal} has reached its share of the {limit} connections from {origin}"
        self._all.add(principal)
        for origin in origins:
            self._of_origin.setdefault(origin, Ledger()).add(principal)
        self._holders[connection] = principal, tuple(origins)
        return None

    def is_crowded(self, connection: Hashable) -> bool:
        """Whether more than half of the slots are taken, in all or at this connection's address.

        For a tenant's connection it is a quarter, because a tenant's share may end below half.
        """
        principal, origins = self._holders.get(connection, (None, ()))
        parts = 4 if tenant_of_holder(principal) else 2
        if parts * self._all.used > self._total_max:
            return True
        return any(parts * self._of_origin[origin].used > self._per_peer_max for origin in origins)

    def release(self, connection: Hashable) -> None:
        """Forget a connection, whether it was counted or not."""
        if (holder := self._holders.pop(connection, None)) is not None:
            principal, origins = holder
            self._all.add(principal, -1)
            for origin in origins:
                self._of_origin[origin].add(principal, -1)
                if not self._of_origin[origin].used:
                    del self._of_origin[origin]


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
        self.fair_shares = ConnectionFairShares(max_connections, max_connections_per_ip)
        self.tenants: TenantConnections | None = None
        self._open = 0
        self._per_origin: dict[str, int] = {}
        self._failures: OrderedDict[str, tuple[int, float]] = OrderedDict()
        self._held: dict[str, int] = {}
        # Pending connections, in order of arrival. Those that have logged in are removed lazily.
        self._unauthenticated: dict[PendingConnection, None] = {}
        self._unauthenticated_of: dict[str, dict[PendingConnection, None]] = {}

    @property
    def connections(self) -> int:
        """Connections admitted and not yet released."""
        return self._open

    def resize(self, max_connections: int, max_connections_per_ip: int) -> None:
        """Change the limits for new connections. Open ones stay."""
        self._max, self._max_per_peer = max_connections, max_connections_per_ip
        self.fair_shares.resize(max_connections, max_connections_per_ip)

    def admit(self, host: str) -> str | None:
        """Count a new connection; returns None, or why it is refused (then it is not counted)."""
        if self._open >= self._max:
            return self._all_in_use_message()
        origins = _limit_keys_of(host)
        if full := self._first_full_origin(origins):
            held = self._per_origin[full]
            return f"{full} holds {held} connections already (limits.max_connections_per_ip)"
        *address, peer = origins
        if address and (pending := self._count_unauthenticated(peer)) >= self._max_per_peer:
            return f"{peer} holds {pending} connections without a login (limits.max_connections_per_ip)"
        for origin in origins:
            self._per_origin[origin] = self._per_origin.get(origin, 0) + 1
        self._open += 1
        return None

    def _all_in_use_message(self) -> str:
        return f"all {self._max} connections are in use (limits.max_connections)"

    def _first_full_origin(self, origins: dict[str, int]) -> str | None:
        """Returns the first of a host's origins that has no room for another connection."""
        for origin, multiple in origins.items():
            if self._per_origin.get(origin, 0) >= multiple * self._max_per_peer:
                return origin
        return None

    def _count_unauthenticated(self, peer: str) -> int:
        """Counts a peer's unauthenticated connections. Below the limit the count may include some that have
        logged in.
        """
        pending = self._unauthenticated_of.get(peer, {})
        if len(pending) >= self._max_per_peer:
            for connection in [each for each in pending if each.authenticated]:
                del pending[connection]
        return len(pending)

    def release(self, host: str) -> None:
        """Forget a connection that was admitted."""
        for origin in _limit_keys_of(host):
            held = self._per_origin.get(origin, 0)
            if held == 0:
                raise ValueError(
                    f"the connection limiter cannot release a connection from {origin}, because none was"
                    " admitted; call release() only once for each admitted connection"
                )
            if held == 1:
                del self._per_origin[origin]
            else:
                self._per_origin[origin] = held - 1
        self._open -= 1

    def track_unauthenticated(self, connection: PendingConnection, host: str) -> None:
        """Track an admitted connection that has not logged in yet, so that it can be closed to make room. The
        caller must call `untrack_unauthenticated` later.
        """
        self._unauthenticated[connection] = None
        for origin in _limit_keys_of(host):
            self._unauthenticated_of.setdefault(origin, {})[connection] = None

    def untrack_unauthenticated(self, connection: PendingConnection, host: str) -> None:
        """Unregister a connection that was passed to `track_unauthenticated`."""
        self._unauthenticated.pop(connection, None)
        for origin in _limit_keys_of(host):
            of_origin = self._unauthenticated_of.get(origin, {})
            of_origin.pop(connection, None)
            if not of_origin:
                self._unauthenticated_of.pop(origin, None)

    def admit_proxied(self, connection: PendingConnection, now: float) -> str | None:
        """Count a connection whose proxy has not named the client yet, against the total only. Returns None,
        and then `release_proxied` must follow, or else why it is refused.
        """
        if self._open >= self._max and not self._close_oldest(self._unauthenticated, now):
            return self._all_in_use_message()
        self._open += 1
        self._unauthenticated[connection] = None
        return None

    def release_proxied(self, connection: PendingConnection) -> None:
        """Forget a connection that `admit_proxied` has counted."""
        del self._unauthenticated[connection]
        self._open -= 1

    def make_room(self, host: str, now: float) -> bool:
        """After `admit` refused, try to close an unauthenticated connection. True if one was closed."""
        if self._open >= self._max:
            candidates = self._unauthenticated
        else:
            origin = self._first_full_origin(_limit_keys_of(host)) or peer_of(host)
            candidates = self._unauthenticated_of.get(origin, {})
        return self._close_oldest(candidates, now)

    def _close_oldest(self, candidates: dict[PendingConnection, None], now: float) -> bool:
        """Close the oldest unauthenticated connection if it has had its time. True if one was closed."""
        while candidates:
            first = next(iter(candidates))
            if first.authenticated:
                del candidates[first]
            elif now - first.opened_at < UNAUTHENTICATED_SECONDS:
                return False
            else:
                first.abort("the client has not authenticated, and a new connection needs its slot")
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
