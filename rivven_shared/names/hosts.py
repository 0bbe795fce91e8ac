"""Reads the host of an ACL: ``*``, an IP address, or a range such as ``10.0.0.0/8`` (KIP-1276). Pure.

As in Kafka, a range includes its first and last address, and bits beyond its prefix are ignored. An IPv4
client is in no IPv6 range, also if it arrives at a dual-stack socket.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from functools import lru_cache
from ipaddress import IPv4Network, IPv6Address, IPv6Network, ip_address, ip_network

ANYWHERE = "*"

_Network = IPv4Network | IPv6Network
_RANGE = re.compile(r"[0-9A-Fa-f:.]+/[0-9]{1,3}")
_WHOLE_FAMILIES = (ip_network("0.0.0.0/0"), ip_network("::/0"))


def canonical_host(text: str) -> str:
    """Returns an IP address in canonical form: IPv4-mapped IPv6 becomes IPv4, IPv6 is compressed, and zone
    ids are dropped.

    Text that is no IP address (``*`` among it) comes back unchanged. Rules written by Java tools give ``::1``
    as ``0:0:0:0:0:0:0:1``; dual-stack sockets report IPv4 peers as ``::ffff:a.b.c.d``.
    """
    if ":" not in text and "%" not in text:
        return text  # An IPv4 address has only one spelling.
    try:
        address = ip_address(text.partition("%")[0])
    except ValueError:
        return text
    if isinstance(address, IPv6Address) and address.ipv4_mapped is not None:
        address = address.ipv4_mapped
    return str(address)


def is_range(host: str) -> bool:
    return "/" in host


def check_host(host: str) -> None:
    """Raises ValueError unless an ACL may have this host."""
    if host == ANYWHERE:
        return
    network = _network(host)
    if network is None:
        raise ValueError("the host of an ACL must be '*', an IP address, or a range such as 10.0.0.0/8")
    first = network.network_address
    if isinstance(first, IPv6Address) and first.ipv4_mapped is not None:
        meant = f"{first.ipv4_mapped}/{network.prefixlen - 96}"
        raise ValueError(f"the host {host} matches no client; write it as {meant}")


def host_key(host: str) -> str:
    """Returns a text that is equal for all spellings of an ACL's host."""
    return str(_network(host) or host) if is_range(host) else canonical_host(host)


def prefix_length(host: str) -> int | None:
    """Returns the length of a range's prefix, or None for any other host."""
    network = _network(host) if is_range(host) else None
    return None if network is None else network.prefixlen


@lru_cache(maxsize=1_024)
def ranges_around(address: str, lengths: frozenset[int]) -> tuple[str, ...]:
    """Returns the `host_key` of each range that contains the address and has one of these prefix lengths."""
    own = _network(address)
    if own is None:
        return ()
    possible = (length for length in sorted(lengths, reverse=True) if length <= own.prefixlen)
    return tuple(str(own.supernet(new_prefix=length)) for length in possible)


def host_covers(outer: str, inner: str) -> bool:
    """Whether every address of the host `inner` also belongs to the host `outer`."""
    wide, narrow = _network(outer), _network(inner)
    if wide is None or narrow is None:
        return outer in (ANYWHERE, inner)
    return wide.prefixlen <= narrow.prefixlen and narrow.network_address in wide


def narrowest_around(host: str, others: Iterable[str]) -> str | None:
    """Returns the smallest of the other hosts that covers `host`, if any does."""
    found = None
    for other in others:
        if host_covers(other, host) and (found is None or host_covers(found, other)):
            found = other
    return found


def sample_addresses(hosts: Iterable[str], elsewhere: str) -> dict[str, str]:
    """Returns for each host, and for ``*``, an address of it that belongs to no narrower host, if it has one.

    ACLs with these hosts treat every address like one of the samples. `elsewhere` is preferred for ``*``.
    """
    networks = {host: network for host in hosts if (network := _network(host)) is not None}
    named = set(networks.values())
    ordered = sorted(named.union(_WHOLE_FAMILIES), key=lambda each: (each.version, each))
    free = {network: _first_free(ordered, index) for index, network in enumerate(ordered)}
    samples = {host: free[network] or str(network.network_address) for host, network in networks.items()}
    if any(host_covers(host, elsewhere) for host in networks):
        unnamed = (free[family] for family in _WHOLE_FAMILIES if family not in named)
        elsewhere = next(filter(None, unnamed), elsewhere)
    return {ANYWHERE: elsewhere, **samples}


def _first_free(ordered: list[_Network], index: int) -> str | None:
    """Returns a network's first address outside of its subnets, which directly follow it in the list."""
    network = ordered[index]
    first = candidate = int(network.network_address)
    for position in range(index + 1, len(ordered)):
        later = ordered[position]
        if later.version != network.version or int(later.network_address) > candidate:
            break
        candidate = max(candidate, int(later.broadcast_address) + 1)
        if candidate > int(network.broadcast_address):
            return None
    return str(network[candidate - first])


@lru_cache(maxsize=1_024)
def _network(host: str) -> _Network | None:
    try:
        if _RANGE.fullmatch(host):
            return ip_network(host, strict=False)
        return ip_network(canonical_host(str(ip_address(host))))
    except ValueError:
        return None
