"""Decides which revocation lists count when their file changes, so that they only become stricter. No I/O.

A list that has counted is given up only for a successor: a list of the same authority that is not older,
and that keeps every revocation if it has another distribution point.
Without one it is in one of two states, and chains are checked against it in both:

    held      its authority is trusted, or may be. That is a problem to report, and its expiry is watched.
    retired   its authority is revoked, has expired, or leads to nothing in `ca_path`. Nothing is reported.

So a wrong guess about an authority costs a report, and never admits a revoked certificate. Guesses are
needed because `ca_path` may hold only a root. An issuing CA's certificate is known once a client has sent it,
or if it stands in the file of lists. Until then its lists are told apart by name and key id, and
`tls.client_trust` refuses its clients if such a list turns out not to have its signature.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from rivven.tls.client_trust import ClientTrust
from rivven.tls.crls import LISTS_MAX, Crl, issuers_in, newest_by_point, parse_stored_crls
from rivven.tls.x509_signatures import Name

ISSUERS_MAX = 256
"""The most certificates of issuing CAs that a section remembers. Lists of further ones count all the same."""

_Owner = tuple[Name, x509.Certificate | bytes | None]
"""Whose a list is: a name with the first known certificate that signed it, or else with the list's key id."""


@dataclass(frozen=True, slots=True)
class KnownCrls:
    """The lists that count for a section. `crls` are those of its file and the held ones, and `problems` says
    why any is held. `issuers` are CA certificates that tell whose a list is; they give no trust."""

    crls: tuple[Crl, ...] = ()
    retired: tuple[Crl, ...] = ()
    issuers: tuple[x509.Certificate, ...] = ()
    problems: tuple[str, ...] = ()

    def stored(self) -> bytes:
        """The lists and certificates as PEM, for `from_stored`."""
        lists = [crl.pem for crl in (*self.crls, *self.retired)]
        return b"".join([*lists, *(issuer.public_bytes(Encoding.PEM) for issuer in self.issuers)])

    @classmethod
    def from_stored(cls, pem: bytes) -> KnownCrls:
        """What an earlier run knew; `merge_crls` finds the states again. Raises UnusableCrl."""
        return cls(tuple(parse_stored_crls(pem)), issuers=tuple(issuers_in(pem)))


def merge_crls(
    before: KnownCrls,
    offered: Sequence[Crl],
    authorities: Sequence[bytes],
    shown: Sequence[x509.Certificate],
    now_ms: int,
) -> KnownCrls:
    """What counts once the file holds `offered`, and `ca_path` these `authorities` (DER). `shown` are further
    certificates of issuing CAs."""
    earlier = (*before.crls, *before.retired)
    every = (*offered, *earlier)
    trust = ClientTrust(authorities, every, reject_expired=False)
    issuers = _Issuers(trust, [*shown, *before.issuers], every, now_ms)
    new = issuers.by_owner(offered)
    problems = [
        f"the revocation list of {crl.issuer} is not signed by that authority"
        for crl in offered
        if issuers.disown(crl)
    ]
    held: list[Crl] = []
    retired: list[Crl] = []
    set_aside: list[Crl] = []
    for owner, lists in issuers.by_owner(earlier).items():
        for old, weaker in _crls_without_successor(lists, new.get(owner, [])):
            trusted = issuers.why_trusted(old)
            if trusted is None:
                retired.append(old)
                continue
            held.append(old)
            if weaker is not None:
                set_aside.append(weaker)
            if weaker is not None and weaker.order < old.order:
                problems.append(f"the revocation list of {old.issuer} is older than the one in force")
            else:
                lost = "lacks one of the lists" if owner in new else "now has no list"
                problems.append(f"the file {lost} of {old.issuer}, although {trusted}")
    retired.sort(key=lambda crl: crl.order, reverse=True)
    crls = (*(crl for crl in offered if crl not in set_aside), *held)
    return KnownCrls(crls, tuple(retired[:LISTS_MAX]), issuers.known, tuple(dict.fromkeys(problems)))


def _crls_without_successor(
    before: Sequence[Crl], offered: Sequence[Crl]
) -> Iterator[tuple[Crl, Crl | None]]:
    """The lists of one authority that none of `offered` may replace, each with the weaker one in its place.

    A weaker list must not count, or it would be held in turn once the file is put right.
    """
    had, has = newest_by_point(before), newest_by_point(offered)
    moved = [crl for point, crl in has.items() if point not in had]
    for point, old in had.items():
        new = has.get(point)
        if new is not None:
            if new.order < old.order:
                yield old, new
        elif new := next((crl for crl in moved if _can_replace(crl, old)), None):
            moved.remove(new)
            if new.order < old.order:
                yield old, new
        elif not any(
            _has_merged_revocations(had[other], has[other], old) for other in had.keys() & has.keys()
        ):
            weaker = next((crl for crl in moved if _can_replace(old, crl)), None)
            if weaker is not None:
                moved.remove(weaker)
            yield old, weaker


def _has_merged_revocations(before: Crl, now: Crl, old: Crl) -> bool:
    """Whether the list of a known distribution point has just gained the revocations of `old`. One that had
    them all along is no sign that the authority has given up the point of `old`."""
    if now.order < max(before.order, old.order):
        return False
    return _can_replace(now, old) and not _can_replace(before, old)


def _can_replace(new: Crl, old: Crl) -> bool:
    """Whether a list with another distribution point can stand for `old`: it may lose no revocation."""
    if not old.revoked <= new.revoked:
        return False
    if old.users and not new.users:
        return False
    return new.authorities or not old.authorities or old.users


class _Issuers:
    """The known certificates of CAs, and what they tell about a list."""

    def __init__(
        self, trust: ClientTrust, others: Sequence[x509.Certificate], crls: Sequence[Crl], now_ms: int
    ) -> None:
        def has_list(certificate: x509.Certificate) -> bool:
            return any(crl.may_be_issued_by(certificate) for crl in crls)

        self._trust = trust
        self._now_ms = now_ms
        self._anchors = trust.authorities
        # An authority of `ca_path` is remembered too, because it may leave before its list does.
        known = dict.fromkeys([*filter(has_list, self._anchors), *others])
        self.known = tuple(sorted(known, key=has_list, reverse=True)[:ISSUERS_MAX])

    def by_owner(self, crls: Iterable[Crl]) -> dict[_Owner, list[Crl]]:
        found: dict[_Owner, list[Crl]] = {}
        for crl in crls:
            signers = self._signers(crl)
            found.setdefault((crl.name, signers[0] if signers else crl.key_id), []).append(crl)
        return found

    def disown(self, crl: Crl) -> bool:
        """Whether the list names a known authority, but no known authority has signed it."""
        return any(map(crl.may_be_issued_by, self.known)) and not self._signers(crl)

    def why_trusted(self, crl: Crl) -> str | None:
        """Why the list's authority counts as trusted, for the operator; None if it does not."""
        signers = self._signers(crl)
        for signer in signers:
            anchor = self._trust.anchor_of(signer, self.known, self._now_ms)
            if anchor == signer:
                return "that authority is still in ca_path"
            if anchor is not None:
                return f"that authority is still trusted through {anchor.subject.rfc4514_string()}"
        if signers or self.disown(crl) or not any(map(_may_have_issuing_cas, self._anchors)):
            return None
        if crl.next_update_ms <= self._now_ms:
            return None  # No client has sent its authority while it was valid.
        return "clients may send that authority (if it is retired, put its certificate into the file)"

    def _signers(self, crl: Crl) -> list[x509.Certificate]:
        return [certificate for certificate in self.known if crl.is_signed_by(certificate)]


def _may_have_issuing_cas(anchor: x509.Certificate) -> bool:
    try:
        return anchor.extensions.get_extension_for_class(x509.BasicConstraints).value.path_length != 0
    except x509.ExtensionNotFound, x509.DuplicateExtension, ValueError:
        return True
