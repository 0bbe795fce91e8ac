"""Looks a certificate up in the revocation lists by its issuer and serial number alone. No I/O.

That is all a token remembers of the certificate that made it. Only an entry counts, also in a list that has
expired: a list that is merely stale or missing says nothing against a certificate.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from functools import cached_property

from cryptography import x509

from rivven.tls.client_trust import CHAIN_MAX
from rivven.tls.crls import Crl, may_sign
from rivven.tls.x509_names import distinguished_name
from rivven.tls.x509_signatures import issued_by
from rivven_shared.names.certificates import name_key


class RevokedCertificates:
    """What `crls` revoke. `authorities` are the known CA certificates, which tell who signed a list and who
    issued an issuing CA. It remembers its answers, so make a new one after a reload."""

    def __init__(self, crls: Iterable[Crl], authorities: Iterable[x509.Certificate], now_ms: int) -> None:
        self._lists: dict[str, list[Crl]] = {}
        for crl in crls:
            if crl.revoked:
                self._lists.setdefault(_key_of(crl.issuer_name), []).append(crl)
        self._known = authorities
        self._now_ms = now_ms
        self._revoked_authorities: dict[str, str | None] = {}
        self._signed: dict[int, bool] = {}

    @cached_property
    def _authorities(self) -> dict[str, list[x509.Certificate]]:
        by_name: dict[str, list[x509.Certificate]] = {}
        for authority in dict.fromkeys(self._known):
            by_name.setdefault(_key_of(authority.subject), []).append(authority)
        return by_name

    def reason(self, issuer: str, serial: str) -> str | None:
        """Why the certificate, or a CA above it, is revoked; None if no list says so. `serial` is in hex."""
        if not self._lists or not serial:
            return None
        name = name_key(issuer)
        for crl in self._lists.get(name, ()):
            if crl.users and int(serial, 16) in crl.revoked and self._counts(crl, name):
                return f"the revocation list of {crl.issuer} has its serial number {serial}"
        if name not in self._revoked_authorities:
            self._revoked_authorities[name] = self._why_all_are_revoked(self._authorities.get(name, []))
        return self._revoked_authorities[name]

    def _counts(self, crl: Crl, name: str) -> bool:
        """A list needs its CA's signature, unless this node has never seen that CA's certificate."""
        if id(crl) not in self._signed:
            named = self._authorities.get(name, ())
            self._signed[id(crl)] = not named or any(_has_signed(each, crl) for each in named)
        return self._signed[id(crl)]

    def _why_all_are_revoked(
        self, namesakes: Iterable[x509.Certificate], below: tuple[x509.Certificate, ...] = ()
    ) -> str | None:
        """A name does not tell which of these CAs issued a certificate, so any valid one vouches for it."""
        found = None
        for authority in namesakes:
            reason = self._why_revoked(authority, below)
            if reason is None and self._now_ms < authority.not_valid_after_utc.timestamp() * 1000:
                return None
            found = found or reason
        return found

    def _why_revoked(self, authority: x509.Certificate, below: tuple[x509.Certificate, ...]) -> str | None:
        path = (*below, authority)
        issuers = list(self._issuers_of(path))
        for crl in self._lists.get(_key_of(authority.issuer), ()):
            listed = crl.authorities and authority.serial_number in crl.revoked
            if listed and any(_has_signed(issuer, crl) for issuer in issuers):
                return f"the revocation list of {crl.issuer} has its CA {authority.subject.rfc4514_string()}"
        return self._why_all_are_revoked(issuers, path)

    def _issuers_of(self, path: tuple[x509.Certificate, ...]) -> Iterator[x509.Certificate]:
        """Yields the issuers of the last certificate, without those in the path: CAs may sign each other."""
        if len(path) >= CHAIN_MAX or issued_by(path[-1], path[-1]):
            return
        for candidate in self._authorities.get(_key_of(path[-1].issuer), ()):
            if candidate not in path and issued_by(path[-1], candidate):
                yield candidate


def _has_signed(authority: x509.Certificate, crl: Crl) -> bool:
    return may_sign(authority) and crl.is_signed_by(authority)


def _key_of(name: x509.Name) -> str:
    return name_key(distinguished_name(name))
