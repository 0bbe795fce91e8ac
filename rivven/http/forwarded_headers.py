"""Finds the client of a request that has come through proxies, from the header that they write. Pure.

Each proxy appends the address of its own peer to the header, so the header lists *hops*, with the nearest one
last. Whatever the client has sent in that header comes first. So the list is read from the right, and the
first hop that is not a trusted proxy is the client. Nothing to its left is looked at.

Only the one header that the operator names is read. A proxy passes on the other kinds as the client wrote
them, so falling back to another header would let a client choose its address.
"""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from rivven.rights.allowed_networks import AllowedNetworks

Headers = Sequence[tuple[bytes, bytes]]

_WORD = r"[\w!#$%&'*+.^`|~:\[\]-]+"
_PAIR = re.compile(rf'({_WORD})=({_WORD}|"(?:[^"\\]|\\.)*")')
_ELEMENT = re.compile(rf"{_PAIR.pattern}(?:; *{_PAIR.pattern})*")
_WITH_PORT = re.compile(r"\[(?P<v6>[^\]]+)\](?::[\w.-]+)?|(?P<v4>[0-9.]+):[\w.-]+")
_PORT = re.compile(r"[0-9]{1,5}")


class UnknownClient(Exception):
    """The entry of the header that should name the client is not an address."""


class Hop(NamedTuple):
    """A peer of a proxy."""

    host: str
    unencrypted: bool
    """Whether the proxy says that this peer has used plain HTTP."""


class HttpProxies:
    """The proxies in front of an HTTP port.

    `header` is ``x-forwarded-for`` or ``forwarded`` (RFC 7239). With `end_tls`, clients use TLS as far as the
    proxy, and the port has none.
    """

    def __init__(self, networks: Iterable[str], header: str, *, end_tls: bool) -> None:
        self._networks = AllowedNetworks([networks])
        self._header = header
        self.end_tls = end_tls

    def include(self, host: str) -> bool:
        """Whether an address belongs to a trusted proxy."""
        return self._networks.allow(host)

    def client_in(self, headers: Headers) -> Hop | None:
        """Returns the client of a request from a trusted proxy, or None if the request lacks the header.

        If all hops are trusted, the request began at the farthest. Raises UnknownClient.
        """
        hop = None
        for entry in reversed(_header_entries(headers, self._header)):
            hop = self._hop_of(entry, headers)
            if not self.include(hop.host):
                break
        return hop

    def _hop_of(self, entry: str, headers: Headers) -> Hop:
        try:
            if self._header == "forwarded":
                return _forwarded_hop(entry)
            schemes = _header_entries(headers, "x-forwarded-proto")
            return Hop(_address(entry), unencrypted=set(map(str.lower, schemes)) == {"http"})
        except ValueError:
            raise UnknownClient(f"the proxy's header {self._header} has no address of the client") from None


def _header_entries(headers: Headers, name: str) -> list[str]:
    """Returns the comma-separated entries of all lines of a header, in order."""
    lines = [value.decode("latin-1") for key, value in headers if key == name.encode()]
    return [entry.strip() for line in lines for entry in line.split(",")]


def _forwarded_hop(element: str) -> Hop:
    """Parses one element of a Forwarded header. Raises ValueError.

    The header was split at every comma, so that a quote which the client leaves open cannot swallow the
    proxy's element. A piece that was cut out of a quoted value has an odd quote, and is refused here.
    """
    if not _ELEMENT.fullmatch(element):
        raise ValueError("the element is malformed")
    pairs = [(name.lower(), value.strip('"')) for name, value in _PAIR.findall(element)]
    values = dict(pairs)
    if len(values) != len(pairs):
        raise ValueError("a parameter is given twice")
    return Hop(_address(values.get("for", "")), unencrypted=values.get("proto", "").lower() == "http")


def _address(text: str) -> str:
    """Returns an address in its usual spelling, without the port that some proxies add. Raises ValueError."""
    if "%" in text:
        raise ValueError("a zone may be any text, and means nothing on this machine")
    if found := _WITH_PORT.fullmatch(text):
        text = found["v6"] or found["v4"]
    try:
        address = ipaddress.ip_address(text)
    except ValueError:
        address = _without_bare_port(text)
    if isinstance(address, ipaddress.IPv6Address) and address.ipv4_mapped is not None:
        return str(address.ipv4_mapped)
    return str(address)


def _without_bare_port(text: str) -> ipaddress.IPv6Address:
    """Parses IPv6 as Azure's Application Gateway writes it: with a port, but no brackets. Raises ValueError.

    Call it only for a text that is no address as a whole: a short port may look like an address's last group.
    """
    host, _, port = text.rpartition(":")
    if not _PORT.fullmatch(port) or int(port) > 65535:
        raise ValueError("the text is neither an address nor an address with a port")
    return ipaddress.IPv6Address(host)
