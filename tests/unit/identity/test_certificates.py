"""Client certificates: names as Java spells them, and everything that keeps one out."""

from __future__ import annotations

from collections.abc import Iterable

import pytest
from cryptography import x509
from cryptography.x509.oid import NameOID as N
from hypothesis import given
from hypothesis import strategies as st

from rivven.clock import SystemClock
from rivven.identity.authenticator import Authenticated, Credential, Rejected
from rivven.identity.certificates import (
    CertificateAuthentication,
    read_certificate,
    read_credential,
)
from rivven.identity.external_principal_names import ExternalNames
from rivven.identity.principal_rules import name_mapping
from rivven.rights.authorizer import Subject
from rivven.tls.certificate import NODE_DOMAIN, MalformedCertificate
from rivven.tls.client_trust import ClientTrust
from rivven.tls.x509_names import distinguished_name
from rivven.types import Principal
from tests.shipped.authority import Authority
from tests.shipped.client_certificates import ClientAuthority, ClientFiles

NOW_MS = 0


def attributes(*pairs: tuple[x509.ObjectIdentifier, str]) -> x509.Name:
    return x509.Name([x509.NameAttribute(oid, value) for oid, value in pairs])


# What `X500Principal.getName()` of a JDK 17 printed for these subjects.
JAVA = [
    (
        x509.Name(
            [
                x509.RelativeDistinguishedName([x509.NameAttribute(N.COUNTRY_NAME, "DE")]),
                x509.RelativeDistinguishedName([x509.NameAttribute(N.ORGANIZATION_NAME, 'We, "Us" + Co')]),
                x509.RelativeDistinguishedName([x509.NameAttribute(N.EMAIL_ADDRESS, "duke@example.com")]),
                x509.RelativeDistinguishedName(
                    [x509.NameAttribute(N.COMMON_NAME, "Duke"), x509.NameAttribute(N.USER_ID, "d1")]
                ),
            ]
        ),
        r"CN=Duke+UID=d1,1.2.840.113549.1.9.1=#161064756b65406578616d706c652e636f6d,"
        r"O=We\, \"Us\" \+ Co,C=DE",
    ),
    (
        attributes(
            (N.DOMAIN_COMPONENT, "com"),
            (N.DOMAIN_COMPONENT, "example"),
            (N.STATE_OR_PROVINCE_NAME, "a=b;c<d>#e\\f"),
            (N.COMMON_NAME, " Zoë ü "),
        ),
        r"CN=\ Zoë ü\ ,ST=a\=b\;c\<d\>\#e\\f,DC=example,DC=com",
    ),
    (
        attributes(
            (N.SERIAL_NUMBER, "77"),
            (N.LOCALITY_NAME, "#x"),
            (N.STREET_ADDRESS, "Str. 1"),
            (N.ORGANIZATIONAL_UNIT_NAME, "日本"),
            (N.TITLE, "T"),
        ),
        r"2.5.4.12=#0c0154,OU=日本,STREET=Str. 1,L=\#x,2.5.4.5=#13023737",
    ),
]


@pytest.mark.parametrize(("name", "expected"), JAVA)
def test_certificate_names_are_spelled_as_in_java(name: x509.Name, expected: str) -> None:
    assert distinguished_name(name) == expected


@pytest.fixture(scope="module")
def shop(authority: ClientAuthority) -> ClientFiles:
    return authority.issue("shop", dns=["Shop.example.com"], uris=["spiffe://example.com/shop"])


def test_read_certificate_returns_names_serial_fingerprint_and_expiry(shop: ClientFiles) -> None:
    found = read_certificate(shop.der)
    assert found.names.distinguished_name == "CN=shop,O=Shop"
    assert found.names.common_names == ("shop",)
    assert found.names.dns_names == ("Shop.example.com",)
    assert found.names.uris == ("spiffe://example.com/shop",)
    assert found.issuer == "CN=Rivven clients authority"
    assert (found.serial, found.fingerprint) == (shop.serial, shop.fingerprint)
    assert found.not_after_ms == int(shop.parsed.not_valid_after_utc.timestamp() * 1000)
    assert found.credential == Credential(
        "certificate",
        shop.fingerprint,
        issuer="CN=Rivven clients authority",
        subject="CN=shop,O=Shop",
        issued_at_ms=int(shop.parsed.not_valid_before_utc.timestamp() * 1000),
        serial=shop.serial,
    )
    assert read_credential(shop.der) == found.credential


def test_short_serial_number_has_no_leading_zero_so_that_its_revocation_matches(
    authority: ClientAuthority, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(x509, "random_serial_number", lambda: 10)
    assert read_credential(authority.issue("early").der).serial == "a"


def test_read_certificate_returns_every_name(authority: ClientAuthority) -> None:
    names = read_certificate(authority.issue("a", "b", dns=["c", "d"], uris=["urn:e", "urn:f"]).der).names
    assert (names.common_names, names.dns_names, names.uris) == (("a", "b"), ("c", "d"), ("urn:e", "urn:f"))


@given(st.binary(max_size=400))
def test_arbitrary_bytes_as_certificate_raise_only_the_malformed_error(data: bytes) -> None:
    with pytest.raises(MalformedCertificate):
        read_certificate(data)


class Local:
    """Local names of a test; what is revoked is a set of serial numbers."""

    def __init__(self, users: Iterable[str] = (), super_users: Iterable[str] = ()) -> None:
        self.users, self.super_users = set(users), set(super_users)
        self.revoked: set[str] = set()

    def is_user(self, name: str) -> bool:
        return name in self.users

    def is_super_user(self, name: str) -> bool:
        return name in self.super_users

    def is_group(self, name: str) -> bool:
        return name == "a-group"

    def reason(self, credential: Credential) -> str | None:
        return "revoked here" if credential.serial in self.revoked else None


def authentication(local: Local, kind: str = "common_name", prefix: str = "") -> CertificateAuthentication:
    return CertificateAuthentication(name_mapping(kind), prefix, ExternalNames(local), local.reason)


def reason(step: Authenticated | Rejected) -> str:
    assert isinstance(step, Rejected)
    return step.reason


def test_client_certificate_gives_a_principal_until_it_expires(shop: ClientFiles) -> None:
    end = read_certificate(shop.der).not_after_ms
    found = authentication(Local(), prefix="x509:").verify(shop.der, NOW_MS)
    assert isinstance(found, Authenticated)
    assert found.principal == Principal("User", "x509:shop")
    assert found.expires_at_ms == end
    assert found.credential.kind == "certificate"
    assert "has expired" in reason(authentication(Local()).verify(shop.der, end))
    assert "has expired" in reason(authentication(Local()).verify(shop.der, end + 1))
    assert isinstance(authentication(Local()).verify(shop.der, end - 1), Authenticated)


def test_certificate_that_names_a_node_among_others_is_no_clients(authority: ClientAuthority) -> None:
    of_a_node = authority.issue("shop", dns=["a.example.com", f"node-1{NODE_DOMAIN}", "b.example.com"])
    assert "cluster node" in reason(authentication(Local()).verify(of_a_node.der, NOW_MS))
    similar = authority.issue("shop", dns=[f"node-1{NODE_DOMAIN}.example.com"])
    assert isinstance(authentication(Local()).verify(similar.der, NOW_MS), Authenticated)


def test_certificate_with_a_local_name_is_refused_unless_a_prefix_sets_it_apart(
    shop: ClientFiles, authority: ClientAuthority
) -> None:
    group = authority.issue("a-group")
    for local, files, word in (
        (Local(users=["shop"]), shop, "local user"),
        (Local(super_users=["shop"]), shop, "super user"),
        (Local(), authority.issue("ANONYMOUS"), "is reserved"),
        (Local(), authority.issue("a\nb"), "is reserved"),
    ):
        assert word in reason(authentication(local).verify(files.der, NOW_MS))
    assert isinstance(authentication(Local()).verify(group.der, NOW_MS), Authenticated)
    assert isinstance(
        authentication(Local(users=["shop"]), prefix="x:").verify(shop.der, NOW_MS), Authenticated
    )
    assert "local user" in reason(
        authentication(Local(users=["x:shop"]), prefix="x:").verify(shop.der, NOW_MS)
    )


def test_certificate_with_two_names_or_unreadable_bytes_is_rejected(
    shop: ClientFiles, authority: ClientAuthority
) -> None:
    assert "exactly one" in reason(authentication(Local()).verify(authority.issue("a", "b").der, NOW_MS))
    assert "unreadable" in reason(authentication(Local()).verify(b"x", NOW_MS))
    assert "unreadable" in reason(authentication(Local()).verify(shop.der[:-1], NOW_MS))


def test_revoked_certificate_ends_live_sessions_and_refuses_new_ones(shop: ClientFiles) -> None:
    local = Local()
    known = authentication(local)
    identity = known.verify(shop.der, NOW_MS)
    assert isinstance(identity, Authenticated)
    subject = Subject(identity.principal, "10.0.0.1", mechanism="MTLS")
    assert known.still_valid(subject, identity.credential) is None
    local.revoked.add(shop.serial)
    assert known.still_valid(subject, identity.credential) == "revoked here"
    by_password = Subject(identity.principal, "10.0.0.1", mechanism="SCRAM-SHA-256")
    assert known.still_valid(by_password, identity.credential) == "revoked here"
    assert known.still_valid(by_password, Credential("exchanged", serial=shop.serial)) is None
    assert reason(known.verify(shop.der, NOW_MS)) == "revoked here"
    assert isinstance(known.check(shop.der, NOW_MS), Rejected)


def test_new_local_user_ends_only_sessions_named_by_a_certificate_of_that_name(
    shop: ClientFiles,
) -> None:
    local = Local()
    known = authentication(local)
    identity = known.verify(shop.der, NOW_MS)
    assert isinstance(identity, Authenticated)
    local.users.add("shop")
    by_certificate = Subject(identity.principal, "10.0.0.1", mechanism="MTLS")
    by_password = Subject(identity.principal, "10.0.0.1", mechanism="SCRAM-SHA-256")
    assert "local user" in str(known.still_valid(by_certificate, identity.credential))
    assert known.still_valid(by_password, identity.credential) is None
    assert known.still_valid(by_password, Credential("password", "shop")) is None


@pytest.mark.parametrize("tag", [0x53, 0x03], ids=["unknown", "bits"])
def test_certificate_name_with_an_unknown_string_type_is_malformed(shop: ClientFiles, tag: int) -> None:
    der = bytearray(shop.der)
    der[der.index(bytes.fromhex("0603550403")) + 5] = tag  # the tag behind the OID of a common name
    with pytest.raises(MalformedCertificate):
        read_certificate(bytes(der))


@pytest.mark.parametrize(
    ("good", "bad"),
    [
        pytest.param("0603551d25", "0603551d11", id="alternative names twice"),
        pytest.param("8204" + b"shop".hex(), "a304" + "30020500", id="an X.400 address"),
    ],
)
def test_certificate_with_unreadable_extensions_gives_no_login_but_can_be_revoked(
    authority: ClientAuthority, good: str, bad: str
) -> None:
    files = authority.issue("shop", dns=["shop"])
    der = files.der.replace(bytes.fromhex(good), bytes.fromhex(bad))
    assert "unreadable" in reason(authentication(Local()).verify(der, NOW_MS))
    assert read_credential(der).serial == files.serial


def test_certificate_of_an_unknown_version_is_malformed(shop: ClientFiles) -> None:
    with pytest.raises(MalformedCertificate):
        read_certificate(shop.der.replace(bytes.fromhex("a003020102"), bytes.fromhex("a003020107")))


def test_client_is_trusted_through_the_issuers_that_it_has_sent() -> None:
    root = Authority()
    chain, trust = Authority("issuer", root).issue().ders, ClientTrust([root.der])
    known = authentication(Local())
    assert known.peer(chain, lambda: trust, SystemClock().now_ms).problem() is None
    assert known.peer(chain[:1], lambda: trust, SystemClock().now_ms).problem() is not None
