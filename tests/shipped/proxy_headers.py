"""Headers of the PROXY protocol, written from its specification and without the broker's code."""

from __future__ import annotations

import struct
from ipaddress import ip_address

SIGNATURE = bytes.fromhex("0d0a0d0a000d0a515549540a")
LOCAL = SIGNATURE + b"\x20\x00\x00\x00"
UNKNOWN = b"PROXY UNKNOWN\r\n"
CLIENT_PORT = 51234


def version_1(client: str) -> bytes:
    family, destination = ("TCP6", "2001:db8::5") if ":" in client else ("TCP4", "10.0.0.5")
    return f"PROXY {family} {client} {destination} {CLIENT_PORT} 9093\r\n".encode()


def version_2(client: str, extensions: bytes = b"") -> bytes:
    family, destination = (0x21, "2001:db8::5") if ":" in client else (0x11, "10.0.0.5")
    addresses = ip_address(client).packed + ip_address(destination).packed
    return binary(0x21, family, addresses + struct.pack(">HH", CLIENT_PORT, 9093) + extensions)


def binary(command: int, family: int, body: bytes) -> bytes:
    return SIGNATURE + struct.pack(">BBH", command, family, len(body)) + body


def extension(kind: int, value: bytes) -> bytes:
    return struct.pack(">BH", kind, len(value)) + value
