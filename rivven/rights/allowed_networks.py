"""Which addresses may connect at all: the broker's allowlist and each listener's own networks.

It checks addresses, not identities, and does no I/O. Nothing is sent to a refused peer.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Iterable

REMEMBERED_MAX = 4096
"""The most addresses with a cached result, so that a reconnect need not scan the networks."""

Network = ipaddress.IPv4Network | ipaddress.IPv6Network


def parse_network(text: str) -> Network:
    """Parses a network such as ``10.0.0.0/8``, or a single address. Raises ValueError with the reason, also
    if the address has bits set beyond the prefix length.
    """
    try:
        return ipaddress.ip_network(text)
    except ValueError as error:
        raise ValueError(f"{text!r} is not a network such as 10.0.0.0/8: {error}") from None


class AllowedNetworks:
    """Checks peer addresses against several allowlists (`groups`), such as the broker's and a listener's. An
    address must be in a network of every list. Without lists, all addresses are allowed.
    """

    def __init__(self, groups: Iterable[Iterable[str]]) -> None:
        self._groups = [[parse_network(text) for text in group] for group in groups]
        self._known: dict[str, bool] = {}

    def allow(self, host: str) -> bool:
        """Whether a peer address may connect; an IPv4-mapped IPv6 address counts as the IPv4 one."""
        if not self._groups:
            return True
        answer = self._known.get(host)
        if answer is None:
            if len(self._known) >= REMEMBERED_MAX:
                self._known.clear()
            answer = self._known[host] = self._is_allowed(host)
        return answer

    def _is_allowed(self, host: str) -> bool:
        try:
            address = ipaddress.ip_address(host.partition("%")[0])
        except ValueError:
            return False  # not an address: a listener on something else than TCP has no networks
        if isinstance(address, ipaddress.IPv6Address) and address.ipv4_mapped is not None:
            address = address.ipv4_mapped
        return all(any(address in network for network in group) for group in self._groups)
