"""Turns certificates and revocation lists into entries of the list of expiries, and says when each is due."""

from __future__ import annotations

import warnings
from collections.abc import Iterable
from typing import Final

from cryptography import x509
from cryptography.utils import CryptographyDeprecationWarning

from rivven.core.credential_expiries import DAY_MS, HOUR_MS, Expiry, ExpiryKind
from rivven.text import truncate_text
from rivven.tls.certificate import BUNDLE_MAX, MalformedCertificate, certificates_in, validity
from rivven.tls.x509_names import distinguished_name

CERTIFICATE_NOTICE_MS: Final = 30 * DAY_MS

_SUBJECT_CHARACTERS: Final = 256


def crl_notice_ms(lifetime_ms: int) -> int:
    """How long before its end a revocation list is due: an eighth of its lifetime, from an hour to 14 days.

    Authorities sign the next list with a third or a sixth of the lifetime left, so a list that is replaced
    in time is never due. A list of less than two hours is due for its second half.
    """
    least_ms = min(HOUR_MS, lifetime_ms // 2)
    return min(max(lifetime_ms // 8, least_ms), 14 * DAY_MS)


def earliest_expiry(kind: ExpiryKind, name: str, certificates: Iterable[bytes], effect: str) -> list[Expiry]:
    """The entry of a chain or bundle (DER), by its earliest certificate; empty if none has a date."""
    dated = list(expiry_times(certificates))
    if not dated:
        return []
    end_ms, first = min(dated)
    return [Expiry(kind, name, _subject(first), end_ms, CERTIFICATE_NOTICE_MS, effect)]


def expiry_times(certificates: Iterable[bytes]) -> Iterable[tuple[int, bytes]]:
    """Yields each certificate (DER) behind its end."""
    for der in certificates:
        try:
            yield int(validity(der)[1].timestamp() * 1000), der
        except MalformedCertificate:
            continue  # OpenSSL read it; it is not encoded as RFC 5280 requires


def certificates_of(pem: str) -> list[bytes]:
    """The certificates (DER) of a stored PEM text, which was checked when it was given."""
    try:
        return certificates_in(pem, BUNDLE_MAX)
    except MalformedCertificate:
        return []


def _subject(der: bytes) -> str:
    try:
        with warnings.catch_warnings():
            warnings.simplefilter("ignore", CryptographyDeprecationWarning)  # Some roots have the serial 0.
            name = distinguished_name(x509.load_der_x509_certificate(der).subject)
    except (ValueError, TypeError, KeyError, x509.InvalidVersion):
        return ""
    return truncate_text(name, _SUBJECT_CHARACTERS)
