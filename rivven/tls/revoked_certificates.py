"""Looks a certificate up in the revocation lists by its issuer and serial number alone. No I/O.

That is all a token remembers of the certificate that made it. Only an entry counts, also in a list that has
expired: a list that is merely stale or missing says nothing against a certificate. The entry's reason decides
which tokens end (`crls.TokensEnded`).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from functools import cached_property
from typing import NamedTuple

from cryptography import x509

from rivven.tls.client_trust import CHAIN_MAX
from rivven.tls.crls import Crl, TokensEnded, may_sign
from rivven.tls.x509_names import distinguished_name
from rivven.tls.x509_signatures import issued_by
from rivven_shared.names.certificates import name_key


class _Entry(NamedTuple):
    """An entry that names a CA. The strictest sorts last."""

    ends: TokensEnded
    text: str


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
        self._revoked_authorities: dict[str, _Entry | None] = {}
        self._signed: dict[int, bool] = {}

    @cached_property
    def _authorities(self) -> dict[str, list[x509.Certificate]]:
        by_name: dict[str, list[x509.Certificate]] = {}
        for authority in dict.fromkeys(self._known):
            by_name.setdefault(_key_of(authority.subject), []).append(authority)
        return by_name

    def reason(self, issuer: str, serial: str, *, own: bool = True) -> str | None:
        """Why a token that is tied to this certificate ends; None if no list says so. `serial` is in hex, and
        `own` says whether the token's owner is the certificate's holder.
        """
        if not self._lists or not serial:
            return None
        name = name_key(issuer)
        needed = TokensEnded.OWN if own else TokensEnded.ALL
        for crl in self._lists.get(name, ()):
            ended = crl.entries.get(int(serial, 16), TokensEnded.NONE)
            if crl.users and ended >= needed and self._counts(crl, name):
                return f"the revocation list of {crl.issuer} has its serial number {serial}"
        if name not in self._revoked_authorities:
            self._revoked_authorities[name] = self._why_all_are_revoked(self._authorities.get(name, []))
        # Only a compromise counts. After a renewal, the token may be of a successor that is unknown here.
        entry = self._revoked_authorities[name]
        return entry.text if entry is not None and entry.ends is TokensEnded.ALL else None

    def _counts(self, crl: Crl, name: str) -> bool:
        """A list needs its CA's signature, unless this node has never seen that CA's certificate."""
        if id(crl) not in self._signed:
            named = self._authorities.get(name, ())
            self._signed[id(crl)] = not named or any(_has_signed(each, crl) for each in named)
        return self._signed[id(crl)]

    def _why_all_are_revoked(
        self, namesakes: Iterable[x509.Certificate], below: tuple[x509.Certificate, ...] = ()
    ) -> _Entry | None:
        """A name does not tell which of these CAs issued a certificate, so any valid one vouches for it. One
        that is listed does not, whatever the reason.
        """
        found: list[_Entry] = []
        for authority in namesakes:
            entries = list(self._entries_against(authority, below))
            if not entries and self._now_ms < authority.not_valid_after_utc.timestamp() * 1000:
                return None
            found += entries
        return max(found, default=None)

    def _entries_against(
        self, authority: x509.Certificate, below: tuple[x509.Certificate, ...]
    ) -> Iterator[_Entry]:
        path = (*below, authority)
        issuers = list(self._issuers_of(path))
        for crl in self._lists.get(_key_of(authority.issuer), ()):
            listed = crl.authorities and authority.serial_number in crl.revoked
            if listed and any(_has_signed(issuer, crl) for issuer in issuers):
                text = f"the revocation list of {crl.issuer} has its CA {authority.subject.rfc4514_string()}"
                yield _Entry(crl.entries[authority.serial_number], text)
        if above := self._why_all_are_revoked(issuers, path):
            yield above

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
