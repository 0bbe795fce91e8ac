"""Splits PEM files into certificates, and reads their dates and their kind of key.

`cryptography` refuses certificates that are not strict DER, although OpenSSL and clients accept them. A
listener must still rotate those and warn of their expiry, so these few fields are read here:

    Certificate ::= SEQUENCE { tbsCertificate SEQUENCE {
        [0] version OPTIONAL, serialNumber, signature, issuer, validity SEQUENCE { notBefore, notAfter }, ...

(RFC 5280, 4.1). It must not judge trust: that is the TLS library's.
"""

from __future__ import annotations

from base64 import b64decode
from datetime import UTC, datetime

_SEQUENCE = 0x30
_OBJECT_IDENTIFIER = 0x06
_EXPLICIT_0 = 0xA0
_UTC_TIME = 0x17
_GENERALIZED_TIME = 0x18
_BEGIN = "-----BEGIN CERTIFICATE-----"
_END = "-----END CERTIFICATE-----"

NODE_DOMAIN = ".peers.rivven.internal"
"""A certificate with a DNS name that ends like this belongs to a node, and never to a client."""

CHAIN_MAX = 20
"""The most certificates in a chain. Real chains have two to four."""

BUNDLE_MAX = 4096
"""The most certificates in a CA bundle: more than a 1 MiB file can hold, so that none is left out."""


class MalformedCertificate(ValueError):
    """Bytes that are not an X.509 certificate."""


def certificates_in(pem: str, most: int = CHAIN_MAX) -> list[bytes]:
    """The DER bytes of the first `most` certificates of a PEM file, in order. Raises MalformedCertificate."""
    found: list[bytes] = []
    position = pem.find(_BEGIN)
    while position >= 0 and len(found) < most:
        end = pem.find(_END, position)
        if end < 0:
            raise MalformedCertificate("a certificate has no END line")
        body = "".join(pem[position + len(_BEGIN) : end].split())
        try:
            found.append(b64decode(body, validate=True))
        except ValueError:
            raise MalformedCertificate("a certificate is not valid base64") from None
        position = pem.find(_BEGIN, end)
    return found


def validity(der: bytes) -> tuple[datetime, datetime]:
    """Returns a certificate's validity period as (not before, not after), in UTC. Raises
    MalformedCertificate.
    """
    tbs = _der_content(_der_content(der, 0, _SEQUENCE), 0, _SEQUENCE)
    position = 0
    if tbs[:1] == bytes([_EXPLICIT_0]):
        position = _skip_der_element(tbs, position)
    for _ in ("serialNumber", "signature", "issuer"):
        position = _skip_der_element(tbs, position)
    period = _der_content(tbs, position, _SEQUENCE)
    return _parse_der_time(period, 0), _parse_der_time(period, _skip_der_element(period, 0))


def key_algorithm(der: bytes) -> bytes:
    """The object identifier (DER) of the certificate's kind of key; equal for certificates that a TLS context
    cannot hold at the same time. Raises MalformedCertificate."""
    tbs = _der_content(_der_content(der, 0, _SEQUENCE), 0, _SEQUENCE)
    position = _skip_der_element(tbs, 0) if tbs[:1] == bytes([_EXPLICIT_0]) else 0
    for _ in ("serialNumber", "signature", "issuer", "validity", "subject"):
        position = _skip_der_element(tbs, position)
    algorithm = _der_content(_der_content(tbs, position, _SEQUENCE), 0, _SEQUENCE)
    return _der_content(algorithm, 0, _OBJECT_IDENTIFIER)


def _parse_der_element(data: bytes, position: int) -> tuple[int, int, int]:
    """Parse the DER element at `position`, and return its tag and the start and end of its content. Raises
    MalformedCertificate.
    """
    try:
        tag, length = data[position], data[position + 1]
    except IndexError:
        raise MalformedCertificate("a field of the certificate is cut off") from None
    start = position + 2
    if length & 0x80:
        size = length & 0x7F
        if not 1 <= size <= 4:
            raise MalformedCertificate("a field of the certificate has no definite length")
        length = int.from_bytes(data[start : start + size], "big")
        start += size
    if start + length > len(data):
        raise MalformedCertificate("a field of the certificate is cut off")
    return tag, start, start + length


def _der_content(data: bytes, position: int, tag: int) -> bytes:
    found, start, end = _parse_der_element(data, position)
    if found != tag:
        raise MalformedCertificate(f"the certificate has the DER tag {found:#x} where {tag:#x} belongs")
    return data[start:end]


def _skip_der_element(data: bytes, position: int) -> int:
    return _parse_der_element(data, position)[2]


def _parse_der_time(data: bytes, position: int) -> datetime:
    tag, start, end = _parse_der_element(data, position)
    try:
        text = data[start:end].decode("ascii")
        if tag == _UTC_TIME:  # RFC 5280 4.1.2.5.1: years 50-99 are 19xx
            century = "19" if int(text[:2]) >= 50 else "20"
            text = century + text
        elif tag != _GENERALIZED_TIME:
            raise MalformedCertificate(f"the certificate has the DER tag {tag:#x} where a time belongs")
        return datetime.strptime(text, "%Y%m%d%H%M%SZ").replace(tzinfo=UTC)
    except (UnicodeDecodeError, ValueError) as error:
        raise MalformedCertificate("the certificate has a malformed validity date") from error
