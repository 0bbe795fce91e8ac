"""Writes the distinguished names of certificates as Kafka does. Pure."""

from __future__ import annotations

from typing import Any

from cryptography import x509
from cryptography.x509.oid import NameOID

# RFC 2253 2.3 and RFC 4514 3 name these; every other attribute is its number and its bytes in hex.
_KEYWORDS = {
    NameOID.COMMON_NAME: "CN",
    NameOID.LOCALITY_NAME: "L",
    NameOID.STATE_OR_PROVINCE_NAME: "ST",
    NameOID.ORGANIZATION_NAME: "O",
    NameOID.ORGANIZATIONAL_UNIT_NAME: "OU",
    NameOID.COUNTRY_NAME: "C",
    NameOID.STREET_ADDRESS: "STREET",
    NameOID.DOMAIN_COMPONENT: "DC",
    NameOID.USER_ID: "UID",
}
_ESCAPED = frozenset(',=+<>#;"\\')
"""The characters that Java escapes in a distinguished name, including = and #. Kafka's mapping rules and ACLs
expect that format.
"""


def distinguished_name(name: x509.Name) -> str:
    """The name as Java's ``X500Principal.getName()`` writes it (RFC 2253, the last RDN first)."""
    return ",".join("+".join(_attribute(attribute) for attribute in rdn) for rdn in reversed(list(name.rdns)))


def _attribute(attribute: x509.NameAttribute[Any]) -> str:
    keyword = _KEYWORDS.get(attribute.oid)
    if keyword is None or isinstance(attribute.value, bytes):
        return f"{attribute.oid.dotted_string}=#{_value_bytes(attribute).hex()}"
    return f"{keyword}={_escaped(attribute.value)}"


def _escaped(value: str) -> str:
    text = "".join(
        f"\\{character}" if character in _ESCAPED else "\\00" if character == "\0" else character
        for character in value
    )
    stripped = text.strip(" ")
    before = len(text) - len(text.lstrip(" "))
    after = len(text) - before - len(stripped) if stripped else 0
    return "\\ " * before + stripped + "\\ " * after


def _value_bytes(attribute: x509.NameAttribute[Any]) -> bytes:
    """Returns the DER of an attribute's value, cut from the end of a name with only that attribute::

    Name ::= SEQUENCE { SET { SEQUENCE { type OBJECT IDENTIFIER, value ANY } } }
    """
    data = x509.Name([attribute]).public_bytes()
    for _ in ("Name", "RDN", "attribute"):
        data = data[_header_bytes(data) :]
    return data[_header_bytes(data) + data[1] :]  # an object identifier here is shorter than 128 bytes


def _header_bytes(data: bytes) -> int:
    return 2 + (data[1] & 0x7F if data[1] & 0x80 else 0)
