"""Prevents SSRF when the broker fetches the keys of identity providers, whose URLs tenants choose.

A host name is resolved once, and the connection goes to a checked address, so DNS rebinding cannot reach the
operator's network. The reason of a failed fetch is only logged, and never shown to the tenant.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from ipaddress import IPv4Address, IPv6Address, ip_address, ip_network

from rivven.identity.oidc.jwk_set import JwkSet
from rivven.identity.oidc.jwks import Fetch
from rivven.identity.oidc.jwt_format import quote_untrusted
from rivven.identity.oidc.oidc_fetch import FETCH_SECONDS_MAX, FetchFailed, KeySource, fetch_keys
from rivven.rights.allowed_networks import parse_network

TENANT_FETCHES_MAX = 32
"""The most concurrent key fetches of all tenants. Each takes a connection, and a thread for DNS.

Pool (Metadata): concurrent JWKS fetches for all tenants. Refusal: the JWKS fetch waits. Share: a fixed limit,
listed under Other limits. Kept in: features.tenants.issuer_guard.
"""

FETCHES_OF_A_TENANT_MAX = 2
"""Limit (Tenants): concurrent JWKS fetches for a tenant. Refusal: the JWKS fetch waits."""

FETCHES_BEGUN_MAX = 32
"""The most running or queued key fetches of one tenant. Each change of an issuer's settings starts one."""

ADDRESSES_TRIED_MAX = 4

_NAT64 = ip_network("64:ff9b::/96")
_GLOBAL_UNICAST = ip_network("2000::/3")
_NOT_PUBLIC = tuple(
    ip_network(text)
    for text in (
        "168.63.129.16/32",  # Azure's services for the virtual machine
        "192.0.0.0/24",
        "192.88.99.0/24",
        "2001::/23",  # with Teredo, whose addresses hide an IPv4 address, like those of 6to4 below
        "2002::/16",
        "3fff::/20",
    )
)
"""Networks that are not public, although `is_global` says so in some versions of Python."""

Resolver = Callable[[str], Sequence[str]]
"""Resolves a host name to its IP addresses. May block, and raises OSError."""


def is_public(address: IPv4Address | IPv6Address) -> bool:
    if isinstance(address, IPv6Address):
        if address in _NAT64:
            return is_public(IPv4Address(address.packed[-4:]))
        if address not in _GLOBAL_UNICAST:
            return False
    return address.is_global and not address.is_multicast and not any(address in net for net in _NOT_PUBLIC)


def system_resolver(host: str) -> list[str]:
    return [str(found[4][0]) for found in socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)]


class IssuerGuard:
    """Fetches keys only from public addresses and from `networks`. Runs on the event loop."""

    def __init__(
        self,
        networks: Iterable[str],
        resolver: Resolver = system_resolver,
        seconds_max: float = FETCH_SECONDS_MAX,
    ) -> None:
        self._networks = [parse_network(text) for text in networks]
        self._resolver = resolver
        self._seconds_max = seconds_max
        self._slots = asyncio.Semaphore(TENANT_FETCHES_MAX)
        # A name server that never answers must not occupy the threads that the rest of the broker uses.
        self._threads = ThreadPoolExecutor(TENANT_FETCHES_MAX, "issuer-names")

    def permits(self, text: str) -> bool:
        """Whether the broker may connect to this address for a tenant. Raises ValueError for a name."""
        address = ip_address(text)
        if isinstance(address, IPv6Address):
            if address.scope_id:
                return False
            address = address.ipv4_mapped or address
        return is_public(address) or any(address in network for network in self._networks)

    def for_tenant(self) -> Fetch:
        """Returns a fetch function for one tenant, with its own share of the concurrency limit."""
        own = asyncio.Semaphore(FETCHES_OF_A_TENANT_MAX)
        begun = 0

        async def fetch(source: KeySource) -> JwkSet:
            nonlocal begun
            if begun >= FETCHES_BEGUN_MAX:
                raise FetchFailed(
                    f"{source.url}: too many fetches of the tenant wait for its identity providers"
                )
            begun += 1
            try:
                async with own, self._slots:
                    return await self._fetch(source)
            finally:
                begun -= 1

        return fetch

    async def _fetch(self, source: KeySource) -> JwkSet:
        lookups: list[asyncio.Future[Sequence[str]]] = []

        async def addresses(host: str) -> list[str]:
            lookups.append(asyncio.get_running_loop().run_in_executor(self._threads, self._resolver, host))
            found = [address for address in await asyncio.shield(lookups[-1]) if self.permits(address)]
            if not found:
                raise FetchFailed(
                    f"{quote_untrusted(host)} has no address that is public or in tenants.issuer_networks"
                )
            return list(dict.fromkeys(found))[:ADDRESSES_TRIED_MAX]

        try:
            return await fetch_keys(source, self._seconds_max, addresses)
        except FetchFailed:
            # A DNS lookup cannot be cancelled, so the tenant keeps its slot until the thread is free.
            await asyncio.gather(*lookups, return_exceptions=True)
            raise

    def close(self) -> None:
        self._threads.shutdown(wait=False, cancel_futures=True)
