"""What the revocation lists say of a certificate of which only issuer and serial number are known."""

import time

from rivven.tls.crls import parse_stored_crls
from rivven.tls.revoked_certificates import RevokedCertificates
from rivven.tls.x509_names import distinguished_name
from tests.shipped.authority import DAY_S, Authority, Issued


def is_revoked(leaf: Issued, lists: bytes, *known: Authority) -> bool:
    authorities = [each.certificate for each in known]
    revoked = RevokedCertificates(parse_stored_crls(lists), authorities, int(time.time() * 1000))
    issuer, serial = leaf.certificate.issuer, leaf.certificate.serial_number
    return revoked.reason(distinguished_name(issuer), f"{serial:x}") is not None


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
