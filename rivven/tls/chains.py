"""Checks the dates and issuers of a server's chain.

A server cannot know which authorities its clients trust, so it cannot tell which certificates of the file
they need. They skip a surplus one, even if it has expired. So `chain_problem` is only a reason to warn.
A reload refuses just what locks out the clients of the chain in use (`replacement_problem`). A start refuses
nothing, because it has no older chain to fall back on.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC, datetime

from cryptography import x509

from rivven.tls.certificate import MalformedCertificate, validity
from rivven.tls.x509_signatures import issued_by


def chain_problem(chain: Sequence[bytes], now_ms: int) -> str | None:
    """Why clients may refuse this chain (DER, the server's own certificate first), None when nothing is wrong
    with it."""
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


def own_problem(chain: Sequence[bytes], now_ms: int) -> str | None:
    """Why every client refuses the server's own certificate, whatever follows it."""
    return chain_problem(chain[:1], now_ms)


def replacement_problem(old: Sequence[bytes], new: Sequence[bytes], now_ms: int) -> str | None:
    """Why a new chain must not replace the one in use, or None."""
    if problem := own_problem(new, now_ms):
        return problem
    # The old chain shows that clients get the issuer from us, so a wrong or expired one is not surplus.
    if len(new) > 1 and _has_valid_issuer(old, now_ms) and not _has_valid_issuer(new, now_ms):
        return "no valid certificate in the file issued certificate 1"
    return None


def _has_valid_issuer(chain: Sequence[bytes], now_ms: int) -> bool:
    return any(chain_problem([chain[0], other], now_ms) is None for other in chain[1:])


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
