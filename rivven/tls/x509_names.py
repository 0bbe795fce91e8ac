"""Writes the names of certificates as text, distinguished names as Kafka does. Pure."""

from __future__ import annotations

from typing import Any

from cryptography import x509

from rivven_shared.names.certificates import KEYWORDS, escaped


def distinguished_name(name: x509.Name) -> str:
    """The name as Java's ``X500Principal.getName()`` writes it (RFC 2253, the last RDN first)."""
    return ",".join(
        "+".join(_format_attribute(attribute) for attribute in rdn) for rdn in reversed(list(name.rdns))
    )


def general_name_text(name: x509.GeneralName) -> str:
    """An alternative name with its kind, as `rivven tls issue --san` takes it where it can."""
    match name:
        case x509.DNSName():
            return f"dns:{name.value}"
        case x509.IPAddress():
            return f"ip:{name.value}"
        case x509.UniformResourceIdentifier():
            return f"uri:{name.value}"
        case x509.RFC822Name():
            return f"email:{name.value}"
        case x509.DirectoryName():
            return f"directory:{name.value.rfc4514_string()}"
        case x509.OtherName():
            return f"other:{name.type_id.dotted_string}"
    return f"id:{name.value.dotted_string}"


def _format_attribute(attribute: x509.NameAttribute[Any]) -> str:
    keyword = KEYWORDS.get(attribute.oid.dotted_string)
    if keyword is None or isinstance(attribute.value, bytes):
        return f"{attribute.oid.dotted_string}=#{_value_bytes(attribute).hex()}"
    return f"{keyword}={escaped(attribute.value)}"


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
