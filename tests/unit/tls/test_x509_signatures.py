"""Issuers are found by name and signature, as OpenSSL finds them."""

from cryptography import x509
from cryptography.x509.oid import NameOID

from rivven.tls.x509_signatures import is_crl_issued_by, issued_by, normalized_name
from tests.shipped.authority import Authority, rsa_key


def named(*values: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, value) for value in values])


def test_issuer_name_matching_ignores_case_and_spaces_but_not_order() -> None:
    assert normalized_name(named("Our  CA")) == normalized_name(named("our ca"))
    assert normalized_name(named("a", "b")) != normalized_name(named("b", "a"))
    assert normalized_name(named("a")) != normalized_name(named("b"))


def test_issued_by_checks_name_and_signature_for_ec_and_rsa_keys() -> None:
    for authority in (Authority(), Authority(key=rsa_key())):
        leaf = authority.issue().certificate
        assert issued_by(leaf, authority.certificate)
        assert issued_by(authority.certificate, authority.certificate)
        assert not issued_by(leaf, Authority().certificate), "the same name, another key"
        assert not issued_by(leaf, Authority(key=rsa_key()).certificate), "a key of another kind"
        assert not issued_by(leaf, Authority("other", key=authority.key).certificate), "another name"


def test_crl_matches_only_the_ca_with_its_issuer_name_and_key() -> None:
    authority = Authority()
    crl = x509.load_pem_x509_crl(authority.crl())
    assert is_crl_issued_by(crl, authority.certificate)
    assert not is_crl_issued_by(crl, Authority().certificate)
    assert not is_crl_issued_by(crl, Authority("other", key=authority.key).certificate)
    assert not is_crl_issued_by(crl, Authority(key=rsa_key()).certificate)
