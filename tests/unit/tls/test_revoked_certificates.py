"""What the revocation lists say of a certificate of which only issuer and serial number are known."""

import time

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.serialization import Encoding

from rivven.tls.crls import parse_stored_crls
from rivven.tls.revoked_certificates import RevokedCertificates
from rivven.tls.x509_names import distinguished_name
from tests.promises.credential_table import ALL, CRL_REASONS, NOTHING
from tests.shipped.authority import DAY_S, Authority, Issued


def is_revoked(leaf: Issued, lists: bytes, *known: Authority, own: bool = True) -> bool:
    authorities = [each.certificate for each in known]
    revoked = RevokedCertificates(parse_stored_crls(lists), authorities, int(time.time() * 1000))
    issuer, serial = leaf.certificate.issuer, leaf.certificate.serial_number
    return revoked.reason(distinguished_name(issuer), f"{serial:x}", own=own) is not None


def test_only_an_entry_of_the_issuers_list_revokes_even_if_the_list_has_expired():
    root, other = Authority(), Authority("other")
    stolen, kept = root.issue(), root.issue()
    stale = root.crl(stolen, begin=-2 * DAY_S, seconds=-DAY_S)
    assert is_revoked(stolen, stale, root)
    assert not is_revoked(kept, stale + other.crl(kept), root, other)


def test_list_that_its_known_ca_has_not_signed_revokes_nothing():
    root = Authority()
    issuing = Authority("issuing", root)
    leaf = issuing.issue()
    assert not is_revoked(leaf, issuing.crl(leaf, signed_by=root.key), root, issuing)
    assert not is_revoked(leaf, root.crl(issuing, signed_by=issuing.key), root, issuing)
    assert is_revoked(leaf, issuing.crl(leaf), root)


def test_revoked_ca_revokes_all_below_it():
    root = Authority()
    upper, sibling = Authority("upper", root), Authority("sibling", root)
    lower = Authority("lower", upper)
    known = root, upper, sibling, lower
    assert is_revoked(lower.issue(), root.crl(upper), *known)
    assert not is_revoked(sibling.issue(), root.crl(upper), *known)
    assert not is_revoked(root.issue(), root.crl(upper), *known)


def test_valid_ca_keeps_the_certificates_of_its_name_and_an_expired_one_does_not():
    root = Authority()
    old, successor = Authority("issuing", root), Authority("issuing", root)
    expired = Authority("issuing", root, begin=-2 * DAY_S, seconds=-DAY_S)
    assert not is_revoked(successor.issue(), root.crl(old), root, old, successor)
    assert is_revoked(old.issue(), root.crl(old), root, expired, old)
    assert not is_revoked(expired.issue(), root.crl(root.issue()), root, expired)


@pytest.mark.parametrize(("reason", "ends"), CRL_REASONS.items())
def test_reason_decides_which_tokens_end(reason, ends):
    root = Authority()
    issuing = Authority("issuing", root)
    leaf = issuing.issue()
    of_leaf, of_ca = issuing.crl((leaf, reason)), root.crl((issuing, reason))
    assert parse_stored_crls(of_leaf)[0].revoked == {leaf.certificate.serial_number}
    assert is_revoked(leaf, of_leaf, root, issuing) == (ends != NOTHING)
    assert is_revoked(leaf, of_leaf, root, issuing, own=False) == (ends == ALL)
    for own in True, False:
        assert is_revoked(leaf, of_ca, root, issuing, own=own) == (ends == ALL)


def test_strictest_entry_counts_in_any_order():
    root = Authority()
    upper = Authority("upper", root)
    issuing = Authority("issuing", upper)
    leaf = issuing.issue()
    renewed, stolen = (leaf, "superseded"), (leaf, "keyCompromise")
    for lists in (
        issuing.crl(renewed, stolen),
        issuing.crl(stolen, renewed),
        issuing.crl(renewed) + issuing.crl(stolen),
        issuing.crl(renewed) + upper.crl((issuing, "cACompromise")),
        upper.crl((issuing, "superseded")) + root.crl((upper, "cACompromise")),
    ):
        assert is_revoked(leaf, lists, root, upper, issuing, own=False)


def test_superseded_ca_does_not_vouch_for_its_compromised_namesake():
    root = Authority()
    old, successor = Authority("issuing", root), Authority("issuing", root)
    lists = root.crl((old, "superseded"), (successor, "cACompromise"))
    assert is_revoked(successor.issue(), lists, root, old, successor)
    assert is_revoked(successor.issue(), lists, root, successor, old)


@pytest.mark.parametrize("der", [b"\x0a\x01\x07", b"damaged"])
def test_unreadable_reason_counts_as_none_and_leaves_the_list_usable(der):
    root = Authority()
    leaf = root.issue()
    begin, end = root.certificate.not_valid_before_utc, root.certificate.not_valid_after_utc
    reason = x509.UnrecognizedExtension(x509.CRLEntryExtensionOID.CRL_REASON, der)
    entry = x509.RevokedCertificateBuilder(leaf.certificate.serial_number, begin).add_extension(reason, False)
    made = x509.CertificateRevocationListBuilder(root.name, begin, end, [], [entry.build()])
    assert is_revoked(leaf, made.sign(root.key, hashes.SHA256()).public_bytes(Encoding.PEM), root, own=False)
