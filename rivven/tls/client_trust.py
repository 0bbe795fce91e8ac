"""Checks a client's chain against the current authorities and revocation lists. It does no I/O.

OpenSSL verifies a chain only once, in the handshake. This check runs after every handshake and whenever the
authorities or lists change, so that resumed and older sessions follow the same rules (RFC 5280 6). Pass only
chains that OpenSSL has verified, because only OpenSSL checks the purposes of the client's certificate,
policies and the like.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import pairwise

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding
from cryptography.x509.oid import ExtendedKeyUsageOID

from rivven.tls.crls import NO_CRL_SIGN, Crl, may_sign, newest_by_point
from rivven.tls.x509_signatures import Name, issued_by, normalized_name

CHAIN_MAX = 10
"""The most client certificates examined, and the longest path. Real chains have two to four."""

SIGNATURES_MAX = 32
"""The most signatures checked per chain, about 3 ms, because a client may pad its chain."""


INTERMEDIATES_MAX = 1_000
"""The most intermediate CAs whose CRLs are cached. Finding a CA's CRL costs a signature check."""


@dataclass(frozen=True, slots=True)
class Trusted:
    """A trusted chain. `path` holds the fingerprints from the client's certificate to an authority. `ends_ms`
    is their earliest expiry. At `until_ms` the chain must be checked again even if nothing has changed."""

    path: tuple[bytes, ...] = field(repr=False)
    ends_ms: int
    until_ms: int


@dataclass(frozen=True, slots=True)
class Distrusted:
    """Why a chain is not trusted, for the operator."""

    reason: str


@dataclass(slots=True)
class _Certificate:
    parsed: x509.Certificate
    fingerprint: bytes
    subject: Name
    issuer: Name
    begins_ms: int
    ends_ms: int

    @property
    def text(self) -> str:
        return self.parsed.subject.rfc4514_string() or f"serial {self.parsed.serial_number:x}"


@dataclass(frozen=True, slots=True)
class _Lists:
    """An authority's newest list for each distribution point. `unsigned` says that the only list for some
    point has the authority's name, but not its signature."""

    newest: tuple[Crl, ...]
    unsigned: bool


class _Signatures:
    """Finds the issuers of one chain's certificates, with a limited number of signature checks. `proven` is a
    path of fingerprints that was verified earlier, and needs no new checks.
    """

    def __init__(self, proven: tuple[bytes, ...] = ()) -> None:
        self._proven = frozenset(pairwise(proven))
        self._left = SIGNATURES_MAX

    def issuers(self, certificate: _Certificate, among: Sequence[_Certificate]) -> Iterator[_Certificate]:
        for candidate in among:
            if candidate.subject != certificate.issuer:
                continue
            if (certificate.fingerprint, candidate.fingerprint) in self._proven:
                yield candidate
            elif self._left > 0:
                self._left -= 1
                if issued_by(certificate.parsed, candidate.parsed):
                    yield candidate


class ClientTrust:
    """Verifies client certificates against the CAs and revocation lists of one TLS configuration. It is
    immutable: a reload makes a new one.

    `anchors` are DER. Raises ValueError for one that cannot be read. `retired` and `issuers` are those of
    `tls.crl_reload_rules`. `on_issuer` gets each issuing CA that a client sends, and whether it has a list.
    """

    def __init__(
        self,
        anchors: Sequence[bytes],
        crls: Sequence[Crl] = (),
        *,
        reject_expired: bool = True,
        retired: Sequence[Crl] = (),
        issuers: Sequence[x509.Certificate] = (),
        on_issuer: Callable[[x509.Certificate, bool], None] | None = None,
    ) -> None:
        self._anchors = {certificate.fingerprint: certificate for certificate in map(_certificate, anchors)}
        self.crls = tuple(crls)
        self._reject_expired = reject_expired
        self._retired = tuple(retired)
        self._issuers = tuple(issuers)
        self._on_issuer = on_issuer
        self._by_issuer: dict[bytes, _Lists] = {}

    @property
    def authorities(self) -> list[x509.Certificate]:
        """The trusted CA certificates, parsed."""
        return [anchor.parsed for anchor in self._anchors.values()]

    def verify(
        self, chain: Sequence[bytes], now_ms: int, before: tuple[bytes, ...] = ()
    ) -> Trusted | Distrusted:
        """Whether a client's chain (DER, its own certificate first) is trusted at this moment. `before` is
        the path found right after the handshake, and is empty for that first check."""
        try:
            return self._verify_chain(chain, now_ms, before)
        except (ValueError, x509.DuplicateExtension) as error:
            return Distrusted(f"an unreadable certificate: {error}")

    def _verify_chain(
        self, chain: Sequence[bytes], now_ms: int, before: tuple[bytes, ...]
    ) -> Trusted | Distrusted:
        own, *sent = map(_certificate, chain[:CHAIN_MAX])
        refused = "no authority of ca_path issued it"
        for path in self._certification_paths((own,), sent, _Signatures(before)):
            problem = self._path_problem(path, now_ms, before)
            if problem is None:
                self._report_issuers(path)
                problem = self._revocation_reason(path, now_ms)
            if problem is None:
                ends_ms = min(certificate.ends_ms for certificate in path)
                due = self.next_expiry_ms(now_ms)
                until_ms = ends_ms if due is None else min(ends_ms, due)
                return Trusted(tuple(certificate.fingerprint for certificate in path), ends_ms, until_ms)
            refused = problem
        return Distrusted(refused)

    def anchor_of(
        self, authority: x509.Certificate, among: Sequence[x509.Certificate], now_ms: int
    ) -> x509.Certificate | None:
        """The certificate of `ca_path` through which a CA is trusted now, with intermediates from `among`."""
        try:
            own, *others = (_certificate(each.public_bytes(Encoding.DER)) for each in (authority, *among))
            for path in self._certification_paths((own,), others, _Signatures()):
                if not self._path_problem(path, now_ms, ()) and not self._revocation_reason(path, now_ms):
                    return path[-1].parsed
        except ValueError, x509.DuplicateExtension:
            return None
        return None

    def next_expiry_ms(self, now_ms: int) -> int | None:
        """When the next revocation list in use expires; None if none will."""
        return min((crl.next_update_ms for crl in self.crls if crl.next_update_ms > now_ms), default=None)

    def expired(self, now_ms: int) -> list[Crl]:
        """The revocation lists in use that have expired."""
        return [crl for crl in self.newest_crls() if crl.next_update_ms <= now_ms]

    def newest_crls(self) -> list[Crl]:
        """The lists without those whose successor is in the file too."""
        return [crl for crl in self.crls if not any(other.succeeds(crl) for other in self.crls)]

    def _certification_paths(
        self, path: tuple[_Certificate, ...], sent: Sequence[_Certificate], signatures: _Signatures
    ) -> Iterator[tuple[_Certificate, ...]]:
        """Yield every certification path that extends `path` to a trust anchor, trying anchors first."""
        last = path[-1]
        if last.fingerprint in self._anchors:
            yield path
            return
        if len(path) >= CHAIN_MAX:
            return
        for issuer in signatures.issuers(last, [*self._anchors.values(), *sent]):
            if all(issuer.fingerprint != certificate.fingerprint for certificate in path):
                yield from self._certification_paths((*path, issuer), sent, signatures)

    def _path_problem(
        self, path: tuple[_Certificate, ...], now_ms: int, before: tuple[bytes, ...]
    ) -> str | None:
        for depth, certificate in enumerate(path):
            if not certificate.begins_ms <= now_ms < certificate.ends_ms:
                return (
                    f"{certificate.text} has expired"
                    if now_ms >= certificate.ends_ms
                    else f"{certificate.text} is not valid yet"
                )
            if depth:
                # A self-issued certificate, as used for a key change, does not add to the path length.
                below = sum(other.subject != other.issuer for other in path[1:depth])
                problem = self._authority_problem(certificate, below)
                if problem is not None:
                    return f"{certificate.text} {problem}"
        known = tuple(certificate.fingerprint for certificate in path)
        if before and known != before and any(map(_has_name_constraints, path[1:])):
            return "another authority than before, which narrows names, would have to vouch for it"
        return None

    def _report_issuers(self, path: tuple[_Certificate, ...]) -> None:
        if self._on_issuer is None or not self.crls:
            return
        for issuer in path[1:-1]:
            lists = self._crls_of(issuer)
            self._on_issuer(issuer.parsed, bool(lists.newest) or lists.unsigned)

    def _authority_problem(self, certificate: _Certificate, below: int) -> str | None:
        """Why a CA certificate may not issue certificates in a path that has `below` further CAs under it, or
        None if it may (RFC 5280 6.1.4).
        """
        found = certificate.parsed.extensions
        anchor = certificate.fingerprint in self._anchors
        basic = _extension_value(found, x509.BasicConstraints)
        # Only a trust anchor may lack basicConstraints, as version 1 root certificates do.
        if not anchor if basic is None else not basic.ca:
            return "is no authority"
        if basic is not None and basic.path_length is not None and below > basic.path_length:
            return "may not have further authorities below it"
        usage = _extension_value(found, x509.KeyUsage)
        if usage is not None and not usage.key_cert_sign:
            return "may not issue certificates"
        purposes = _extension_value(found, x509.ExtendedKeyUsage)
        wanted = (ExtendedKeyUsageOID.CLIENT_AUTH, ExtendedKeyUsageOID.ANY_EXTENDED_KEY_USAGE)
        if purposes is not None and not any(purpose in purposes for purpose in wanted):
            return "may not issue certificates of clients"
        if not anchor and any(
            extension.critical and isinstance(extension.value, x509.UnrecognizedExtension)
            for extension in found
        ):
            return "has a critical extension that is not understood"
        return None

    def _revocation_reason(self, path: tuple[_Certificate, ...], now_ms: int) -> str | None:
        if not self.crls:
            return None
        for certificate, issuer in zip(path, (*path[1:], None), strict=True):
            issuers = [issuer] if issuer else self._issuing_anchors(certificate)
            for above in issuers:
                own = self._crls_of(above)
                if own.unsigned:
                    return f"the revocation list of {above.text} is not signed by that authority"
                lists = [crl for crl in own.newest if crl.covers(certificate.parsed)]
                if lists and not may_sign(above.parsed):
                    return f"the revocation list of {above.text} does not count: {NO_CRL_SIGN}"
                for crl in lists:
                    if certificate.parsed.serial_number in crl.revoked:
                        return f"{certificate.text} is revoked by {crl.issuer}"
                    if self._reject_expired and now_ms >= crl.next_update_ms:
                        return f"the revocation list of {crl.issuer} has expired"
        return None

    def _issuing_anchors(self, anchor: _Certificate) -> list[_Certificate]:
        """Returns the other trust anchors that issued this one, because their CRLs may revoke it."""
        if anchor.subject == anchor.issuer:
            return []
        return [*_Signatures().issuers(anchor, list(self._anchors.values()))]

    def _crls_of(self, authority: _Certificate) -> _Lists:
        known = authority.fingerprint
        if known in self._by_issuer:
            return self._by_issuer[known]
        newest = newest_by_point(
            crl for crl in (*self._retired, *self.crls) if crl.is_signed_by(authority.parsed)
        )
        foreign = [
            crl for crl in self.crls if crl.point not in newest and crl.may_be_issued_by(authority.parsed)
        ]
        # Without key ids, the list of another CA with the same name looks like this one's.
        others = (*self.authorities, *self._issuers)
        unsigned = any(not any(map(crl.is_signed_by, others)) for crl in foreign)
        found = _Lists(tuple(newest.values()), unsigned)
        if known in self._anchors or len(self._by_issuer) < INTERMEDIATES_MAX:
            self._by_issuer[known] = found
        return found


class PeerChain:
    """The client chain of a live connection, checked against the current trust.

    `trust` and `now_ms` (wall clock) are called for every check.
    """

    __slots__ = ("_chain", "_found", "_judged_by", "_now_ms", "_path", "_trust")

    def __init__(
        self, chain: Sequence[bytes], trust: Callable[[], ClientTrust], now_ms: Callable[[], int]
    ) -> None:
        self._chain = tuple(chain[:CHAIN_MAX])
        self._trust = trust
        self._now_ms = now_ms
        self._judged_by: ClientTrust | None = None
        self._path: tuple[bytes, ...] = ()
        self._found: Trusted | Distrusted = Distrusted("")

    @property
    def ends_ms(self) -> int | None:
        """The earliest expiry on the trusted path; None if the chain is not trusted."""
        return self._found.ends_ms if isinstance(self._found, Trusted) else None

    def problem(self) -> str | None:
        """Why the certificate is no longer trusted, or None. This is expensive only after a change."""
        trust, now_ms = self._trust(), self._now_ms()
        found = self._found
        if trust is not self._judged_by or (isinstance(found, Trusted) and now_ms >= found.until_ms):
            found = self._found = trust.verify(self._chain, now_ms, self._path)
            self._judged_by = trust
            if isinstance(found, Trusted):
                self._path = self._path or found.path
        return found.reason if isinstance(found, Distrusted) else None


def _certificate(der: bytes) -> _Certificate:
    try:
        parsed = x509.load_der_x509_certificate(der)
    except x509.InvalidVersion as error:  # not a subclass of ValueError
        raise ValueError(str(error)) from None
    return _Certificate(
        parsed,
        hashlib.sha256(der).digest(),
        normalized_name(parsed.subject),
        normalized_name(parsed.issuer),
        int(parsed.not_valid_before_utc.timestamp() * 1000),
        int(parsed.not_valid_after_utc.timestamp() * 1000),
    )


def _has_name_constraints(authority: _Certificate) -> bool:
    return _extension_value(authority.parsed.extensions, x509.NameConstraints) is not None


def _extension_value[Kind: x509.ExtensionType](found: x509.Extensions, kind: type[Kind]) -> Kind | None:
    try:
        return found.get_extension_for_class(kind).value
    except x509.ExtensionNotFound:
        return None
