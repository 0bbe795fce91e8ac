"""The parser of PROXY headers: whole, incomplete and malformed ones."""

import pytest

from rivven.server.proxy_header import HEADER_BYTES_MAX, BadProxyHeader, ProxyHeader, parse_proxy_header
from tests.shipped.proxy_headers import (
    CLIENT_PORT,
    LOCAL,
    SIGNATURE,
    UNKNOWN,
    binary,
    extension,
    version_1,
    version_2,
)

LONGEST_IP = ":".join(["ffff"] * 8)
VALID = {
    "1, IPv4": (version_1("192.0.2.7"), "192.0.2.7"),
    "1, IPv6 spelled at length": (version_1("2001:DB8:0:0:0:0:0:07"), "2001:db8::7"),
    "1, mapped IPv4": (version_1("::ffff:192.0.2.7"), "192.0.2.7"),
    "1, UNKNOWN": (UNKNOWN, None),
    "1, the longest": (f"PROXY UNKNOWN {LONGEST_IP} {LONGEST_IP} 65535 65535\r\n".encode(), None),
    "2, IPv4": (version_2("192.0.2.7"), "192.0.2.7"),
    "2, IPv6": (version_2("2001:db8::7"), "2001:db8::7"),
    "2, mapped IPv4": (version_2("::ffff:192.0.2.7"), "192.0.2.7"),
    "2, extensions": (version_2("192.0.2.7", extension(0xEA, b"vpce") + extension(4, b"")), "192.0.2.7"),
    "2, the longest": (version_2("192.0.2.7", extension(4, bytes(HEADER_BYTES_MAX - 31))), "192.0.2.7"),
    "2, LOCAL": (LOCAL, None),
    "2, LOCAL with addresses": (binary(0x20, 0x11, bytes(range(12))), None),
    "2, unspecified": (binary(0x21, 0x00, b""), None),
    "2, Unix socket": (binary(0x21, 0x31, bytes(216)), None),
}


@pytest.mark.parametrize("name", VALID)
def test_header_gives_its_client_and_its_size_whatever_follows(name: str) -> None:
    data, host = VALID[name]
    expected = ProxyHeader(len(data), host and (host, CLIENT_PORT))
    assert parse_proxy_header(data) == expected
    assert parse_proxy_header(data + version_1("203.0.113.1")) == expected


@pytest.mark.parametrize("name", VALID)
def test_every_incomplete_header_needs_more_bytes(name: str) -> None:
    data, _ = VALID[name]
    assert {parse_proxy_header(data[:size]) for size in range(len(data))} == {None}


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (b"\0", "did not begin with"),
        (b"\x16", "did not begin with"),
        (b"proxy ", "did not begin with"),
        (SIGNATURE[:-1] + b"x", "did not begin with"),
        (b"PROXY UNKNOWN ".ljust(107, b"x"), "longer than 107"),
        (b"PROXY UNKNOWN ".ljust(106, b"x") + b"\r\n", "longer than 107"),
        (b"PROXY TCP4 192.0.2.7 10.0.0.5 1 2\n", "CR LF"),
        (b"PROXY \r\n", "not TCP4 or TCP6"),
        (b"PROXY UNKNOWNS\r\n", "not TCP4 or TCP6"),
        (b"PROXY UDP4 192.0.2.7 10.0.0.5 1 2\r\n", "not TCP4 or TCP6"),
        (b"PROXY TCP4 192.0.2.7 10.0.0.5 1\r\n", "not TCP4 or TCP6"),
        (b"PROXY TCP4 192.0.2.7 10.0.0.5 -1 2\r\n", "not TCP4 or TCP6"),
        (b"PROXY TCP4 \xff 10.0.0.5 1 2\r\n", "not TCP4 or TCP6"),
        (b"PROXY TCP6 fe80::1%eth0 ::1 1 2\r\n", "not TCP4 or TCP6"),
        (b"PROXY TCP4 ::1 10.0.0.5 1 2\r\n", "not valid for TCP4"),
        (b"PROXY TCP4 010.0.2.7 10.0.0.5 1 2\r\n", "not valid for TCP4"),
        (b"PROXY TCP6 ::1 10.0.0.5 1 2\r\n", "not valid for TCP6"),
        (b"PROXY TCP4 192.0.2.7 10.0.0.5 65536 2\r\n", "port above"),
        (binary(0x31, 0x11, bytes(12)), "version or command"),
        (binary(0x22, 0x11, bytes(12)), "version or command"),
        (binary(0x21, 0x12, bytes(12)), "not for a TCP connection"),
        (binary(0x21, 0x21, bytes(35)), "too short"),
        (binary(0x21, 0x11, bytes(HEADER_BYTES_MAX - 15))[:16], "longer than 4096"),
        (version_2("192.0.2.7", b"\x04"), "cut off"),
        (version_2("192.0.2.7", extension(4, b"abc")[:-1]), "cut off"),
    ],
)
def test_malformed_header_is_refused_with_its_reason(data: bytes, reason: str) -> None:
    with pytest.raises(BadProxyHeader, match=reason):
        parse_proxy_header(data)
