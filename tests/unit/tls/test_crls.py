"""Which revocation lists are usable, and whose they are."""

from __future__ import annotations

import pytest
from cryptography import x509

from rivven.tls import crls
from rivven.tls.crls import (
    UnusableCrl,
    check_signatures,
    may_sign,
    parse_crls,
)
from tests.conformance.client import now_ms
from tests.shipped.authority import DAY_S, Authority, point
from tests.shipped.pki import key_usage


def refusal(pem: bytes) -> str:
    with pytest.raises(UnusableCrl) as refused:
        parse_crls(pem, now_ms())
    return str(refused.value)


def test_parsed_crl_gives_issuer_revoked_serials_and_next_update() -> None:
    authority, other = Authority(), Authority("other")
    leaf = authority.issue()
    first, second = parse_crls(authority.crl(leaf) + other.crl(), now_ms())
    assert first.revoked == {leaf.certificate.serial_number}
    assert first.issuer == "CN=root"
    assert abs(first.next_update_ms - now_ms() - DAY_S * 1000) < 10_000
    assert not second.revoked
    assert first.is_signed_by(authority.certificate)
    assert not first.is_signed_by(other.certificate)


def test_partial_crls_are_refused() -> None:
    authority = Authority()
    delta = authority.crl(extensions=[(x509.DeltaCRLIndicator(1), True)])
    assert "is a delta" in refusal(delta)
    for narrowed in (
        {"only_contains_attribute_certs": True},
        {"indirect_crl": True, "url": "http://ca/crl"},
        {"only_some_reasons": frozenset([x509.ReasonFlags.key_compromise]), "url": "http://ca/crl"},
    ):
        assert "covers only a part" in refusal(authority.crl(extensions=[point(**narrowed)]))
    other = x509.UnrecognizedExtension(x509.ObjectIdentifier("1.2.3.4"), b"\x05\x00")
    assert "not understood, 1.2.3.4" in refusal(authority.crl(extensions=[(other, True)]))


def test_complete_crl_may_have_a_distribution_point() -> None:
    """step-ca's does, in a critical extension."""
    authority = Authority()
    leaf = authority.issue()
    for about in ({}, {"only_contains_user_certs": True}):
        extensions = [point("https://ca.example/1.0/crl", **about), (x509.CRLNumber(7), True)]
        (crl,) = parse_crls(authority.crl(leaf, extensions=extensions), now_ms())
        assert crl.revoked == {leaf.certificate.serial_number}
        assert crl.covers(leaf.certificate)
        assert crl.covers(authority.certificate) is not bool(about)
        check_signatures([crl], [authority.certificate])


def test_crl_limited_to_ca_certificates_is_refused_without_one_for_end_entities() -> None:
    authority = Authority()
    users, authorities = (
        authority.crl(extensions=[point(**{f"only_contains_{kind}_certs": True})]) for kind in ("user", "ca")
    )
    assert len(parse_crls(authorities + users, now_ms())) == 2
    assert "covers authorities only, and there is none that covers end-entity" in refusal(
        authorities + Authority("other").crl()
    )


def test_crl_signer_needs_the_crl_sign_key_usage() -> None:
    """RFC 5280 6.3.3 (f), where there is a key usage extension at all."""
    usage = (key_usage(key_cert_sign=True), True)
    authority = Authority(extensions=[usage])
    lists = parse_crls(authority.crl(), now_ms())
    with pytest.raises(UnusableCrl, match="keyUsage without cRLSign"):
        check_signatures(lists, [authority.certificate])
    renewed = Authority(key=authority.key)
    check_signatures(lists, [authority.certificate, renewed.certificate])
    assert may_sign(Authority(ca=False).certificate), "one without the extension"


def test_damaged_and_not_yet_valid_crls_are_refused() -> None:
    pem = Authority().crl()
    assert refusal(pem[:-30]) == "a revocation list has no END line"
    assert "damaged" in refusal(pem[:60] + b"AAAA" + pem[64:])
    assert "is not valid yet" in refusal(Authority().crl(begin=DAY_S, seconds=2 * DAY_S))


def test_crl_file_limits_the_number_of_lists_and_entries(monkeypatch: pytest.MonkeyPatch) -> None:
    authority = Authority()
    pem = authority.crl(authority.issue(), authority.issue())
    monkeypatch.setattr(crls, "ENTRIES_MAX", 3)
    assert "more than 3 revoked" in refusal(pem + pem)
    monkeypatch.setattr(crls, "LISTS_MAX", 1)
    assert "more than 1 revocation lists" in refusal(Authority().crl() + Authority().crl())


def test_crl_must_be_signed_by_the_ca_that_it_names() -> None:
    authority, successor = Authority(), Authority()
    crl = parse_crls(authority.crl(), now_ms())
    check_signatures(crl, [authority.certificate])
    check_signatures(crl, [Authority("other").certificate])
    check_signatures(crl, [successor.certificate])  # its key id says that it is not this one's
    forged = parse_crls(authority.crl(signed_by=successor.key), now_ms())
    with pytest.raises(UnusableCrl, match="not signed by that authority"):
        check_signatures(forged, [authority.certificate])
