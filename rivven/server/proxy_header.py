"""Parses the header of the PROXY protocol, in which a proxy names its client. It does no I/O.

The specification is HAProxy's `proxy-protocol.txt`. Version 1 is a line, and version 2 is binary:

    PROXY TCP4 192.0.2.7 10.0.0.5 51234 9093 CR LF          source, destination, and their ports

    12 bytes signature | version and command | family and transport | uint16 size | addresses | extensions

Extensions are checked for their sizes and skipped, so nothing in them is believed.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv6Address, ip_address

from rivven.config.value_types import Address

HEADER_BYTES_MAX = 4096
"""The addresses take at most 232 bytes, and the extensions of known proxies a few hundred.

Limit (Requests and connections): a PROXY header of version 2, in bytes. Refusal: the connection is closed.
"""

_LINE_START = b"PROXY "
_LONGEST_LINE = 107
_LINE = re.compile(rb"PROXY (TCP[46]) ([0-9a-fA-F.:]+) ([0-9a-fA-F.:]+) ([0-9]{1,5}) ([0-9]{1,5})")
_HIGHEST_PORT = 65_535

_SIGNATURE = b"\r\n\r\n\0\r\nQUIT\n"
_FIXED_BYTES = 16
_LOCAL_COMMAND = 0x20
_PROXY_COMMAND = 0x21
_ADDRESS_BYTES = {0x11: 4, 0x21: 16}
"""The size of one address, for TCP over IPv4 and over IPv6."""
_WITHOUT_IP_ADDRESS = frozenset({0x00, 0x31})
"""An unspecified family, and a stream on a Unix socket."""
_EXTENSION_HEAD_BYTES = 3


class BadProxyHeader(ValueError):
    """The bytes are not a valid PROXY header. The message is fit for the log, and repeats none of them."""


@dataclass(frozen=True, slots=True)
class ProxyHeader:
    """A complete header."""

    size: int
    """Its bytes. Whatever follows them is the client's."""
    client: Address | None
    """None if the proxy names no client (LOCAL, UNKNOWN), as in a health check."""


def parse_proxy_header(start: bytes) -> ProxyHeader | None:
    """Parses the first bytes of a connection. Returns None if more are needed, which is never so for
    `HEADER_BYTES_MAX` bytes. Raises BadProxyHeader.
    """
    if start.startswith(_LINE_START):
        return _parse_version_1(start)
    if start.startswith(_SIGNATURE):
        return _parse_version_2(start)
    if _LINE_START.startswith(start) or _SIGNATURE.startswith(start):
        return None
    raise BadProxyHeader("it is in trusted_proxies, but did not begin with a PROXY header")


def _parse_version_1(start: bytes) -> ProxyHeader | None:
    line, line_feed, _ = start[:_LONGEST_LINE].partition(b"\n")
    if not line_feed:
        if len(start) >= _LONGEST_LINE:
            raise BadProxyHeader(f"its PROXY header is longer than {_LONGEST_LINE} bytes")
        return None
    if not line.endswith(b"\r"):
        raise BadProxyHeader("its PROXY header does not end with CR LF")
    size = len(line) + 1
    line = line.removesuffix(b"\r")
    if line.split(b" ")[1] == b"UNKNOWN":
        return ProxyHeader(size, None)

    fields = _LINE.fullmatch(line)
    if fields is None:
        raise BadProxyHeader("its PROXY header is not TCP4 or TCP6 with two addresses and two ports")
    family, source, destination, source_port, destination_port = (each.decode() for each in fields.groups())
    parse_ip = IPv4Address if family == "TCP4" else IPv6Address
    try:
        client = parse_ip(source)
        parse_ip(destination)
    except ValueError:
        raise BadProxyHeader(f"its PROXY header has an address that is not valid for {family}") from None
    if max(int(source_port), int(destination_port)) > _HIGHEST_PORT:
        raise BadProxyHeader(f"its PROXY header has a port above {_HIGHEST_PORT}")
    return ProxyHeader(size, _address(client, int(source_port)))


def _parse_version_2(start: bytes) -> ProxyHeader | None:
    if len(start) < _FIXED_BYTES:
        return None
    command, family = start[12], start[13]
    size = _FIXED_BYTES + int.from_bytes(start[14:_FIXED_BYTES])
    if command not in (_LOCAL_COMMAND, _PROXY_COMMAND):
        raise BadProxyHeader("its PROXY header has an unknown version or command")
    if size > HEADER_BYTES_MAX:
        raise BadProxyHeader(f"its PROXY header is longer than {HEADER_BYTES_MAX} bytes")
    if len(start) < size:
        return None
    if command == _LOCAL_COMMAND or family in _WITHOUT_IP_ADDRESS:
        return ProxyHeader(size, None)

    if family not in _ADDRESS_BYTES:
        raise BadProxyHeader("its PROXY header is not for a TCP connection")
    body = start[_FIXED_BYTES:size]
    address_bytes = _ADDRESS_BYTES[family]
    ports_at = 2 * address_bytes
    extensions_at = ports_at + 4
    if len(body) < extensions_at:
        raise BadProxyHeader("its PROXY header is too short for its addresses")
    _check_extensions(body[extensions_at:])
    source_port = int.from_bytes(body[ports_at : ports_at + 2])
    return ProxyHeader(size, _address(ip_address(body[:address_bytes]), source_port))


def _check_extensions(extensions: bytes) -> None:
    """Each has a type of one byte, a size of two, and a value. Raises BadProxyHeader."""
    at = 0
    while at < len(extensions):
        value_at = at + _EXTENSION_HEAD_BYTES
        at = value_at + int.from_bytes(extensions[at + 1 : value_at])
    if at != len(extensions):
        raise BadProxyHeader("its PROXY header has an extension that is cut off")


def _address(ip: IPv4Address | IPv6Address, port: int) -> Address:
    """Spells an address in one way, because ACLs compare hosts as text. A proxy that listens on both families
    reports an IPv4 client as ``::ffff:192.0.2.7``.
    """
    if isinstance(ip, IPv6Address) and ip.ipv4_mapped is not None:
        ip = ip.ipv4_mapped
    return Address(str(ip), port)
