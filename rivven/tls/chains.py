"""Checks the dates and issuers of a server's new chain before it replaces the present one.

The check runs only at a reload, because a start has no older chain to fall back on. Trust is not checked,
because a server cannot know which authorities its clients trust.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC, datetime

from cryptography import x509

from rivven.tls.certificate import MalformedCertificate, validity
from rivven.tls.x509_signatures import issued_by


def chain_problem(chain: Sequence[bytes], now_ms: int) -> str | None:
    """Why clients would refuse this chain (DER, the server's own certificate first), None when nothing is
    wrong with it."""
    now = datetime.fromtimestamp(now_ms / 1000, UTC)
    try:
        for number, der in enumerate(chain, 1):
            begin, end = validity(der)
            if now >= end:
                return f"certificate {number} expired at {end:%Y-%m-%dT%H:%M:%SZ}"
            if now < begin:
                return f"certificate {number} is not valid before {begin:%Y-%m-%dT%H:%M:%SZ}"
    except MalformedCertificate as error:
        return str(error)
    return _order_problem(chain) if len(chain) > 1 else None


def _order_problem(chain: Sequence[bytes]) -> str | None:
    """Returns a problem if a certificate after the first issued none of the others (RFC 8446 4.4.2)."""
    try:
        parsed = [x509.load_der_x509_certificate(der) for der in chain]
        for number, issuer in enumerate(parsed[1:], 2):
            if not any(issued_by(certificate, issuer) for certificate in parsed if certificate is not issuer):
                return f"certificate {number} issued none of the others"
    except (ValueError, KeyError, x509.InvalidVersion) as error:
        return f"a certificate cannot be read: {error}"
    return None
