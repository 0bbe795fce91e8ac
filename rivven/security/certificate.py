"""Splits PEM files into certificates and reads their dates. Trust is judged by the TLS library."""

from __future__ import annotations

import warnings
from base64 import b64decode
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import datetime

from cryptography import x509
from cryptography.utils import CryptographyDeprecationWarning

_BEGIN = "-----BEGIN CERTIFICATE-----"
_END = "-----END CERTIFICATE-----"

CHAIN_MAX = 20
"""Certificates of one chain; real ones have two to four."""

BUNDLE_MAX = 4096
"""Authorities of one bundle: more than a file of 1 MiB can hold, so that none is left out."""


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
    """(not before, not after), in UTC. Raises MalformedCertificate."""
    with _parsed(der) as certificate:
        return certificate.not_valid_before_utc, certificate.not_valid_after_utc


def key_algorithm(der: bytes) -> str:
    """The object identifier of the certificate's kind of key. Raises MalformedCertificate."""
    with _parsed(der) as certificate:
        return certificate.public_key_algorithm_oid.dotted_string


@contextmanager
def _parsed(der: bytes) -> Iterator[x509.Certificate]:
    """The library may find damage only when a field is read, so errors in the block are translated too."""
    try:
        # Some public authorities have the serial number 0, which the library warns about.
        with warnings.catch_warnings(action="ignore", category=CryptographyDeprecationWarning):
            yield x509.load_der_x509_certificate(der)
    except (ValueError, x509.InvalidVersion) as error:
        raise MalformedCertificate(f"a certificate is unreadable: {' '.join(str(error).split())}") from None
