"""Parses and checks certificate revocation lists (RFC 5280 5), each a complete list of one authority.

Delta, indirect and reason-limited lists are refused, because treating them as complete would admit revoked
certificates. A complete list may name its distribution point. It may cover only user certificates (as
step-ca's do), with or without a second list for authorities. This module must not read files or decide what
an expired list means.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, KeysView, Mapping, Sequence
from dataclasses import dataclass, field
from enum import IntEnum

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from rivven.tls.x509_signatures import Name, is_crl_issued_by, normalized_name

LISTS_MAX = 64
"""The most CRLs in a file. Each CA has one, and a bundle has only a few CAs.

Limit (Files read while running): revocation lists in a CRL file. Refusal: at start: exit code 3; later: the
last valid content stays in force, the log says why.
"""

ENTRIES_MAX = 500_000
"""The most revoked certificates in a CRL file. Each takes about 100 bytes of memory.

Limit (Files read while running): revoked certificates in a CRL file. Refusal: at start: exit code 3; later:
the last valid content stays in force, the log says why.
"""

CLOCK_SKEW_MS = 300_000
"""How far ahead of ours an authority's clock may be."""

NO_CRL_SIGN = "its certificate may sign no lists (keyUsage without cRLSign)"

_BEGIN, _END = b"-----BEGIN X509 CRL-----", b"-----END X509 CRL-----"


class UnusableCrl(ValueError):
    """A certificate revocation list cannot be used. The message says why."""


class TokensEnded(IntEnum):
    """Which of the tokens that are tied to a certificate end with its entry. Each includes the one before."""

    NONE = 0
    OWN = 1
    """Those whose owner is the certificate's holder."""
    ALL = 2


_ENDED_BY_REASON = {
    x509.ReasonFlags.key_compromise: TokensEnded.ALL,
    x509.ReasonFlags.ca_compromise: TokensEnded.ALL,
    x509.ReasonFlags.unspecified: TokensEnded.ALL,
    x509.ReasonFlags.superseded: TokensEnded.NONE,
}


def tokens_ended_by(entry: x509.RevokedCertificate) -> TokensEnded:
    """What an entry's reason means for tokens. Without a readable reason, it may have been a theft."""
    try:
        reason = entry.extensions.get_extension_for_class(x509.CRLReason).value.reason
    except x509.ExtensionNotFound, x509.DuplicateExtension, x509.UnsupportedGeneralNameType, ValueError:
        return TokensEnded.ALL
    return _ENDED_BY_REASON.get(reason, TokensEnded.OWN)


@dataclass(frozen=True, slots=True)
class Crl:
    """One CA's revocation list. Times are wall-clock milliseconds."""

    issuer: str
    name: Name = field(repr=False)
    key_id: bytes | None = field(repr=False)
    this_update_ms: int
    next_update_ms: int
    entries: Mapping[int, TokensEnded] = field(repr=False, hash=False)
    """By serial number. Of several entries for one certificate, the strictest counts."""
    point: str
    """The list's distribution point and scope; empty if it names none."""
    users: bool
    authorities: bool
    """Whether the CRL covers end-entity certificates (`users`) and CA certificates (`authorities`)."""
    number: int
    """The list's CRL number; 0 if it has none."""
    _list: x509.CertificateRevocationList = field(repr=False)

    @property
    def revoked(self) -> KeysView[int]:
        """The serial numbers of the certificates that are refused, whatever the reason."""
        return self.entries.keys()

    @property
    def order(self) -> tuple[int, int]:
        """Sorts an authority's lists, oldest first. The number decides between those of one second."""
        return self.this_update_ms, self.number

    @property
    def issuer_name(self) -> x509.Name:
        return self._list.issuer

    @property
    def pem(self) -> bytes:
        return self._list.public_bytes(Encoding.PEM)

    def is_signed_by(self, authority: x509.Certificate) -> bool:
        """Whether this CA signed the CRL, even if its key usage does not permit that."""
        return self.may_be_issued_by(authority) and is_crl_issued_by(self._list, authority)

    def succeeds(self, other: Crl) -> bool:
        """Whether this is a later edition of `other`. Without a key id, it may be that of a namesake."""
        same = (self.name, self.key_id, self.point) == (other.name, other.key_id, other.point)
        return same and self.key_id is not None and self.order > other.order

    def covers(self, certificate: x509.Certificate) -> bool:
        """Whether the revocation list covers certificates of this kind."""
        try:
            basic = certificate.extensions.get_extension_for_class(x509.BasicConstraints).value
        except x509.ExtensionNotFound:
            return self.users
        return self.authorities if basic.ca else self.users

    def may_be_issued_by(self, authority: x509.Certificate) -> bool:
        """Whether the revocation list's issuer name and key id match this CA. The signature is not
        checked.
        """
        if normalized_name(authority.subject) != self.name:
            return False
        own = key_id_of(authority)
        return own is None or self.key_id is None or own == self.key_id


def parse_crls(pem: bytes, now_ms: int) -> list[Crl]:
    """Parse the CRLs of a PEM file. Raises UnusableCrl."""
    found: list[Crl] = []
    entries = 0
    for block in _pem_blocks(pem):
        if len(found) >= LISTS_MAX:
            raise UnusableCrl(f"the file has more than {LISTS_MAX} revocation lists")
        found.append(_parse(block, now_ms, ENTRIES_MAX - entries))
        entries += len(found[-1].revoked)
    for crl in found:
        if not any(candidate.users for candidate in found if candidate.name == crl.name):
            raise UnusableCrl(
                f"the revocation list of {crl.issuer} covers authorities only,"
                " and there is none that covers end-entity certificates"
            )
    return found


def parse_stored_crls(pem: bytes) -> list[Crl]:
    """Parse lists that were accepted before, perhaps from several files and by another clock.

    Raises UnusableCrl.
    """
    return [_parse(block, None, ENTRIES_MAX) for block in _pem_blocks(pem)]


def issuers_in(pem: bytes) -> list[x509.Certificate]:
    """The certificates that stand between the lists of a file. They only tell whose a list is, so a file with
    a damaged one has none."""
    try:
        found = x509.load_pem_x509_certificates(pem)
        return [certificate for certificate in found if normalized_name(certificate.subject)]
    except ValueError, TypeError, KeyError, x509.InvalidVersion:
        return []


def newest_by_point(crls: Iterable[Crl]) -> dict[str, Crl]:
    """The newest of one authority's lists for each distribution point."""
    return {crl.point: crl for crl in sorted(crls, key=lambda crl: crl.order)}


def check_signatures(crls: Sequence[Crl], authorities: Sequence[x509.Certificate]) -> None:
    """Raises UnusableCrl if a list names an authority that did not sign it or may not sign lists. Ignoring
    the list would leave that authority's certificates unchecked."""
    for crl in crls:
        named = [authority for authority in authorities if crl.may_be_issued_by(authority)]
        signers = [name for name in named if crl.is_signed_by(name)]
        if named and not signers:
            raise UnusableCrl(f"the revocation list of {crl.issuer} is not signed by that authority")
        if signers and not any(map(may_sign, signers)):
            raise UnusableCrl(f"the revocation list of {crl.issuer} cannot be used: {NO_CRL_SIGN}")


def may_sign(authority: x509.Certificate) -> bool:
    """Whether an authority's certificate lets it sign lists (RFC 5280 6.3.3 f); one without key usage may."""
    try:
        return authority.extensions.get_extension_for_class(x509.KeyUsage).value.crl_sign
    except x509.ExtensionNotFound:
        return True
    except x509.DuplicateExtension, ValueError:
        return False


def key_id_of(authority: x509.Certificate) -> bytes | None:
    """Returns the subject key identifier of a CA's certificate, or None if it has none."""
    try:
        return authority.extensions.get_extension_for_class(x509.SubjectKeyIdentifier).value.digest
    except x509.ExtensionNotFound, x509.DuplicateExtension, ValueError:
        return None


def _pem_blocks(pem: bytes) -> Iterator[bytes]:
    position = pem.find(_BEGIN)
    while position >= 0:
        end = pem.find(_END, position)
        if end < 0:
            raise UnusableCrl("a revocation list has no END line")
        yield pem[position : end + len(_END)]
        position = pem.find(_BEGIN, end)


def _parse(pem: bytes, now_ms: int | None, entries_max: int) -> Crl:
    try:
        crl = x509.load_pem_x509_crl(pem)
        issuer = crl.issuer.rfc4514_string()
        point = _distribution_point(crl, issuer)
        users = point is None or not point.only_contains_ca_certs
        authorities = point is None or not point.only_contains_user_certs
        entries: dict[int, TokensEnded] = {}
        for entry in crl:
            if len(entries) >= entries_max:
                raise UnusableCrl(f"the revocation lists name more than {ENTRIES_MAX} revoked certificates")
            serial = entry.serial_number
            entries[serial] = max(tokens_ended_by(entry), entries.get(serial, TokensEnded.NONE))
        updated, due = crl.last_update_utc, crl.next_update_utc
        key_id = _authority_key_id(crl)
        number = _crl_number(crl)
        name = normalized_name(crl.issuer)
    except UnusableCrl:
        raise
    except (ValueError, TypeError, KeyError, x509.DuplicateExtension, x509.InvalidVersion) as error:
        raise UnusableCrl(f"the file has a damaged revocation list: {error}") from None
    if due is None:
        raise UnusableCrl(
            f"the revocation list of {issuer} does not say when the next one comes (nextUpdate)"
        )
    this_ms, next_ms = int(updated.timestamp() * 1000), int(due.timestamp() * 1000)
    if now_ms is not None and this_ms > now_ms + CLOCK_SKEW_MS:
        raise UnusableCrl(
            f"the revocation list of {issuer} is not valid yet: it is valid from {updated:%Y-%m-%dT%H:%M:%SZ}"
        )
    where = "" if point is None else repr(point)
    return Crl(issuer, name, key_id, this_ms, next_ms, entries, where, users, authorities, number, crl)


def _distribution_point(
    crl: x509.CertificateRevocationList, issuer: str
) -> x509.IssuingDistributionPoint | None:
    """The declared scope of a list. Refuses a list that is partial or indirect."""
    point = None
    for extension in crl.extensions:
        value = extension.value
        if isinstance(value, x509.DeltaCRLIndicator):
            raise UnusableCrl(f"the revocation list of {issuer} is a delta; a complete list is needed")
        if isinstance(value, x509.IssuingDistributionPoint):
            if value.indirect_crl or value.only_contains_attribute_certs or value.only_some_reasons:
                raise UnusableCrl(
                    f"the revocation list of {issuer} covers only a part (some reasons,"
                    " or attribute certificates), or is an indirect CRL"
                )
            point = value
        elif extension.critical and isinstance(value, x509.UnrecognizedExtension):
            oid = extension.oid.dotted_string
            raise UnusableCrl(
                f"the revocation list of {issuer} has a critical extension that is not understood, {oid}"
            )
    return point


def _crl_number(crl: x509.CertificateRevocationList) -> int:
    try:
        return crl.extensions.get_extension_for_class(x509.CRLNumber).value.crl_number
    except x509.ExtensionNotFound:
        return 0


def _authority_key_id(crl: x509.CertificateRevocationList) -> bytes | None:
    try:
        return crl.extensions.get_extension_for_class(x509.AuthorityKeyIdentifier).value.key_identifier
    except x509.ExtensionNotFound:
        return None
