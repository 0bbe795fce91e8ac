"""`rivven tls renew`, what `issue --force` drops, name constraints, and `crl --retire`."""

from __future__ import annotations

import errno
import ipaddress
import json
import os
import ssl
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, ed25519

from rivven.tls.dev_pki import ensure_dev_pki
from rivven_cli.exits import Exit
from rivven_cli.main import run
from tests.conformance.client import now_ms
from tests.shipped.authority import DAY_S, Authority, Issued, rsa_key
from tests.shipped.pki import key_usage

CERT, KEY = Path("pki/server.crt"), Path("pki/server.key")
IDS = (x509.SubjectKeyIdentifier.oid, x509.AuthorityKeyIdentifier.oid)
name = x509.Name.from_rfc4514_string


@pytest.fixture
def tls(tmp_path, monkeypatch, capsys):
    """Types a `rivven tls` command, and returns what it printed."""
    monkeypatch.chdir(tmp_path)

    def typed(line, code=0):
        result = run(["tls", *line.split()])
        said = capsys.readouterr()
        assert result == code, said
        return said.out + said.err

    return typed


def install(authority, *above, folder="pki"):
    Issued(authority.certificate, authority.key, tuple(each.certificate for each in above)).write(
        Path(folder), "ca"
    )
    return authority


@pytest.fixture
def ca(tls):
    return install(Authority("company", seconds=1000 * DAY_S))


def made_elsewhere(ca, *extensions, key=None, subject="CN=shop,OU=Services,O=Us", days=(-40, -10)):
    """An expired certificate that other tools made, as pki/server."""
    key, now = key or ec.generate_private_key(ec.SECP256R1()), datetime.now(UTC)
    dates = (now + timedelta(days=day) for day in days)
    builder = x509.CertificateBuilder(ca.name, name(subject), key.public_key(), 7, *dates)
    for extension in extensions:
        builder = builder.add_extension(extension, isinstance(extension, x509.KeyUsage))
    issued = Issued(builder.sign(ca.key, hashes.SHA256()), key)
    issued.write(Path("pki"), "server")
    return issued


def current():
    return x509.load_pem_x509_certificate(CERT.read_bytes())


def content(certificate):
    return certificate.subject.public_bytes(), [
        each for each in certificate.extensions if each.oid not in IDS
    ]


def lifetime(certificate):
    return certificate.not_valid_after_utc - certificate.not_valid_before_utc


def files():
    return {path.name: path.read_bytes() for path in Path("pki").iterdir()}


def assert_pair(key=KEY, password=None):
    ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER).load_cert_chain(CERT, key, password)


@pytest.mark.parametrize("profile", ["server", "client", "node"])
def test_renew_keeps_names_profile_key_type_and_lifetime(tls, ca, profile):
    names = "--san a.example --san *.b.example --san 10.0.0.1 --san ::1 --san spiffe://x/y"
    tls(f"issue --cn a --name server --profile {profile} {names} --key-type ecdsa-p384 --valid-for 200d")
    old, before = current(), files()
    facts = json.loads(tls("renew pki/server.crt -o json"))
    new = current()
    assert facts["names"] == ["dns:a.example", "dns:*.b.example", "ip:10.0.0.1", "ip:::1", "uri:spiffe://x/y"]
    assert (content(new), lifetime(new)) == (content(old), lifetime(old))
    assert new.public_key() != old.public_key() and new.public_key().curve.name == "secp384r1"
    assert files().keys() == before.keys() and KEY.stat().st_mode & 0o777 == 0o600
    new.verify_directly_issued_by(ca.certificate)
    assert_pair()


@pytest.mark.medium
@pytest.mark.parametrize("make_key", [rsa_key, ed25519.Ed25519PrivateKey.generate], ids=["rsa", "ed25519"])
def test_renew_keeps_all_of_an_expired_certificate_that_other_tools_made(tls, ca, make_key):
    names = [
        x509.RFC822Name("shop@example.com"),
        x509.DirectoryName(name("O=Us")),
        x509.OtherName(x509.ObjectIdentifier("1.3.6.1.4.1.311.20.2.3"), b"\x0c\x01a"),
        x509.RegisteredID(x509.ObjectIdentifier("1.2.3")),
    ]
    old = made_elsewhere(
        ca,
        x509.SubjectAlternativeName(names),
        key_usage(digital_signature=True, key_encipherment=True),
        x509.ExtendedKeyUsage([x509.OID_CLIENT_AUTH, x509.OID_CODE_SIGNING]),
        x509.UnrecognizedExtension(x509.ObjectIdentifier("1.2.3.4"), b"\x05\x00"),
        key=make_key(),
    ).certificate
    assert "email:shop@example.com" in tls("renew pki/server.crt")
    assert (content(current()), lifetime(current())) == (content(old), lifetime(old))
    assert current().public_key_algorithm_oid == old.public_key_algorithm_oid
    assert current().not_valid_after_utc > datetime.now(UTC)
    assert_pair()


def test_renew_bounds_the_lifetime_and_never_outlives_an_authority_of_the_chain(tls):
    root = Authority("root", seconds=30.5 * DAY_S)
    issuing = install(Authority("issuing", root, seconds=1000 * DAY_S), root)
    made_elsewhere(issuing, days=(-3650, 0))
    before = files()
    assert "expires in 30 days" in tls("renew pki/server.crt", Exit.USAGE)
    assert files() == before
    install(issuing)
    tls("renew pki/server.crt")
    assert lifetime(current()) == timedelta(days=397)
    tls("renew pki/server.crt --valid-for 2d --key-type ecdsa-p384")
    assert (lifetime(current()).days, current().public_key().key_size) == (2, 384)
    assert x509.load_pem_x509_certificates(CERT.read_bytes())[1:] == [issuing.certificate]


def test_renew_can_keep_a_key_that_is_elsewhere(tls, ca):
    made_elsewhere(ca)
    KEY.rename("away.key")
    assert "--keep-key" in tls("renew pki/server.crt", Exit.CONFIG)
    tls("renew pki/server.crt --keep-key --key-type rsa-3072", Exit.USAGE)
    tls("renew pki/server.crt --keep-key")
    assert current().serial_number != 7 and not KEY.exists()
    assert_pair("away.key")
    tls("renew pki/server.crt --key away.key")
    assert_pair("away.key")


def test_renew_protects_the_new_key_with_the_passphrase_of_the_old(tls, ca):
    KEY.write_bytes(made_elsewhere(ca).encrypted_key_pem("open sesame"))
    Path("right").write_text("open sesame\n")
    Path("wrong").write_text("other\n")
    assert "--key-passphrase-file" in tls("renew pki/server.crt", Exit.USAGE)
    tls("renew pki/server.crt --key-passphrase-file wrong", Exit.CONFIG)
    tls("renew pki/server.crt --key-passphrase-file right")
    assert b"ENCRYPTED" in KEY.read_bytes()
    assert_pair(password="open sesame")


def test_renew_changes_the_authority_only_when_told_and_drops_its_addresses(tls, ca):
    where = x509.DistributionPoint([x509.UniformResourceIdentifier("http://old/ca.crl")], None, None, None)
    made_elsewhere(ca, x509.CRLDistributionPoints([where]))
    tls("renew pki/server.crt")
    assert len(content(current())[1]) == 1
    namesake = install(Authority("company", seconds=1000 * DAY_S), folder="next")
    assert "--change-ca" in tls("renew pki/server.crt --dir next", Exit.REFUSED)
    tls("renew pki/server.crt --dir next --change-ca")
    current().verify_directly_issued_by(namesake.certificate)
    assert content(current())[1] == []


@pytest.mark.parametrize(
    ("line", "code", "why"),
    [
        ("renew pki/ca.crt", Exit.USAGE, "rotated"),
        ("renew pki/server.crt --key pki/ca.key", Exit.CONFIG, "is not the key of"),
        ("renew pki/server.crt --key pki/ca.crt", Exit.CONFIG, "holds no key"),
        ("renew pki/server.key", Exit.CONFIG, "holds no PEM certificate"),
        ("renew pki/both.pem --keep-key", Exit.CONFIG, "also holds a private key"),
        ("renew pki/none.crt", Exit.CONFIG, "No such file"),
        ("renew pki/server.crt --valid-for 398d", Exit.USAGE, "397 days"),
        ("issue --cn ca --force", Exit.REFUSED, "the authority's certificate"),
    ],
)
def test_a_refused_renewal_changes_no_file(tls, ca, line, code, why):
    made_elsewhere(ca)
    Path("pki/both.pem").write_bytes(CERT.read_bytes() + KEY.read_bytes())
    before = files()
    assert why in tls(line, code)
    assert files() == before


class Killed(BaseException):
    pass


def fail_at(patch, file_name, error):
    def replace(source, target, real=os.replace):
        if Path(target).name == file_name:
            raise error
        real(source, target)

    patch.setattr(os, "replace", replace)


@pytest.mark.parametrize("line", ["renew pki/server.crt", "issue --cn server --force"])
@pytest.mark.parametrize("file_name", [".server.crt.next", "server.key", "server.crt"])
def test_a_failed_write_leaves_the_old_pair(tls, ca, monkeypatch, line, file_name):
    made_elsewhere(ca)
    before = files()
    fail_at(monkeypatch, file_name, OSError(errno.ENOSPC, "No space left on device"))
    assert "No space" in tls(line, Exit.FAILED)
    assert files() == before


def test_an_interrupted_renewal_can_be_repeated(tls, ca):
    old = made_elsewhere(ca).certificate
    for file_name in ("server.crt", "server.key"):
        with pytest.MonkeyPatch.context() as patch, pytest.raises(Killed):
            fail_at(patch, file_name, Killed())
            tls("renew pki/server.crt")
    tls("renew pki/server.crt")
    assert current().subject == old.subject and ".server.crt.next" not in files()
    assert_pair()


def test_forced_issue_warns_of_each_name_and_usage_that_it_drops(tls, ca):
    tls("issue --cn a --name server --profile node --san a --san b --san 10.0.0.1 --san spiffe://x/y")
    said = tls("issue --cn A --name server --force")
    dropped = [
        line.split(": ")[2].partition(" is dropped")[0] for line in said.splitlines() if "drop" in line
    ]
    assert dropped == [
        "the name dns:b",
        "the name ip:10.0.0.1",
        "the name uri:spiffe://x/y",
        "the subject CN=a",
        "the usage as a client",
    ]
    assert "dropped" not in tls("issue --cn A --name server --san a --san more --force")
    CERT.write_text("damaged")
    assert "names are unknown" in tls("issue --cn A --name server --force")


def test_development_ca_issues_nothing_beyond_its_machine(tls, tmp_path):
    Path("pki").mkdir(0o700)
    ensure_dev_pki(tmp_path / "pki", now_ms())
    before = files()
    said = tls("issue --cn localhost --san localhost --san broker.example.com --san 10.0.0.1", Exit.USAGE)
    assert "forbid dns:broker.example.com, ip:10.0.0.1," in said
    assert files() == before
    tls("issue --cn alice --profile client")
    tls("renew pki/server.crt")


PERMITTED = [
    x509.DNSName("example.com"),
    x509.IPAddress(ipaddress.ip_network("10.0.0.0/8")),
    x509.UniformResourceIdentifier("prod.example"),
    x509.RFC822Name("example.com"),
]
EXCLUDED = [
    x509.DNSName("vault.secret.example.com"),
    x509.IPAddress(ipaddress.ip_network("10.9.0.0/16")),
    x509.DirectoryName(name("CN=root")),
]


@pytest.fixture(params=["the issuer", "the root"])
def constrained(request, tls):
    limits = [(x509.NameConstraints(PERMITTED, EXCLUDED), True)]
    on_root = request.param == "the root"
    root = Authority("top", seconds=1000 * DAY_S, extensions=limits if on_root else [])
    return install(
        Authority("issuing", root, seconds=999 * DAY_S, extensions=[] if on_root else limits), root
    )


@pytest.mark.medium
def test_issue_refuses_exactly_what_name_constraints_forbid(tls, constrained):
    for allowed in ("example.com", "A.Example.com", "*.example.com", "10.1.2.3", "spiffe://prod.example/a"):
        tls(f"issue --cn x --profile client --san {allowed} --force")
    for forbidden in (
        "dns:notexample.com",
        "dns:*.com",
        "dns:a.vault.secret.example.com",
        "dns:*.secret.example.com",
        "ip:11.0.0.1",
        "ip:10.9.0.1",
        "ip:::1",
        "uri:spiffe://test.example/a",
    ):
        assert f"forbid {forbidden}," in tls(f"issue --cn y --san example.com --san {forbidden}", Exit.USAGE)
    for subject in ("root", "host.example.org"):
        assert f"the subject CN={subject}," in tls(f"issue --cn {subject} --profile client", Exit.USAGE)
    tls("issue --cn host.example.com --profile client")


def test_renew_refuses_what_name_constraints_forbid(tls, constrained):
    for address, code in (("shop@example.com", 0), ("shop@example.org", Exit.USAGE)):
        made_elsewhere(constrained, x509.SubjectAlternativeName([x509.RFC822Name(address)]))
        assert f"email:{address}" in tls("renew pki/server.crt", code)


def test_crl_replaces_a_retired_authoritys_list_by_its_certificate_and_keeps_that(tls, ca):
    old = install(Authority("old"), folder="old")
    tls("crl --dir old --out pki/ca.crl")
    tls("issue --cn alice --profile client")
    for wrong in ("pki/ca.crt", "pki/alice.crt"):
        tls(f"crl --retire {wrong}", Exit.REFUSED)
    for line in ("crl --retire old/ca.crt", "crl --retire old/ca.crt", "crl"):
        tls(line)
        written = Path("pki/ca.crl").read_bytes()
        assert written.count(b"BEGIN X509 CRL") == 1 and x509.load_pem_x509_crl(written).issuer == ca.name
        assert x509.load_pem_x509_certificates(written) == [old.certificate]


def below_policy_ca(**policy):
    """pki/server.crt with both its intermediates, of which pki/ca.crt has only the issuing CA."""
    upper = Authority("policy", Authority("root"), **policy)
    issuing = install(Authority("issuing", upper, seconds=1000 * DAY_S))
    issuing.issue().write(Path("pki"), "server")
    return issuing


def sent_with():
    return tuple(x509.load_pem_x509_certificates(CERT.read_bytes())[1:])


@pytest.mark.parametrize("option", ["", "--keep-key", "--change-ca"])
def test_renew_keeps_the_intermediates_above_its_authority(tls, option):
    issuing = below_policy_ca()
    tls(f"renew pki/server.crt {option}")
    assert sent_with() == issuing.above


def test_renew_drops_intermediates_that_are_replaced_or_of_the_former_authority(tls):
    root = Authority("root")
    upper = Authority("policy", root, seconds=3600)
    issuing = Authority("issuing", upper)
    issuing.issue().write(Path("pki"), "server")
    renewed = Authority("policy", root, key=upper.key)
    install(issuing, renewed)
    tls("renew pki/server.crt")
    assert sent_with() == (issuing.certificate, renewed.certificate)
    other = install(Authority("other", root))
    tls("renew pki/server.crt --change-ca")
    assert sent_with() == (other.certificate,)


@pytest.mark.parametrize(
    ("policy", "why"),
    [
        ({"seconds": 2 * DAY_S}, "would outlive its CA"),
        ({"extensions": [(x509.NameConstraints([x509.DNSName("a.example")], None), True)]}, "CN=policy"),
    ],
)
def test_renew_obeys_the_intermediates_that_it_keeps(tls, policy, why):
    below_policy_ca(**policy)
    before = files()
    assert why in tls("renew pki/server.crt", Exit.USAGE)
    assert files() == before


def test_renew_refuses_a_file_with_a_damaged_intermediate(tls):
    below_policy_ca()
    CERT.write_text(f"{CERT.read_text()}-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n")
    assert "damaged certificate" in tls("renew pki/server.crt", Exit.CONFIG)
