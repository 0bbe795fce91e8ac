"""Makes keys, authorities, certificates and lists of revoked ones (X.509 v3, RFC 5280). Pure but for the
randomness of keys and serial numbers, which the crypto library draws.

Its output passes strict verifiers: version 3, critical basicConstraints and keyUsage, subject and authority
key identifiers, names in subjectAltName. It signs nothing that outlives a CA of the chain, or that the name
constraints of one forbid. It must not read or write files, and judges no trust.
"""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Sequence
from datetime import datetime, timedelta
from typing import Final

from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed448, ed25519, rsa
from cryptography.hazmat.primitives.asymmetric.types import (
    CertificateIssuerPrivateKeyTypes,
    CertificatePublicKeyTypes,
)
from cryptography.x509.oid import ExtendedKeyUsageOID, ExtensionOID, NameOID
from msgspec import Struct

from rivven.text import is_address
from rivven.tls import x509_signatures
from rivven.tls.x509_names import general_name_text

PrivateKey = ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey

KEY_KINDS: Final = ("ecdsa-p256", "ecdsa-p384", "rsa-3072", "rsa-4096")
"""The supported key types. The first is the default: small, fast, and known to every client. RSA is for
clients that support nothing else; 3072 bits are as strong as P-256 (NIST SP 800-57)."""

PROFILES: Final = {
    "server": (ExtendedKeyUsageOID.SERVER_AUTH,),
    "client": (ExtendedKeyUsageOID.CLIENT_AUTH,),
    "node": (ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH),
}
"""What a certificate is for (RFC 5280 4.2.1.12): a broker, a client of one, or a broker that is both."""

LIFETIME_MIN = timedelta(hours=24)
"""The shortest lifetime, which leaves an operator time to fix a failed renewal."""

LIFETIME_MAX = timedelta(days=397)
"""The longest that strict verifiers (browsers, Apple) accept for a server certificate."""

AUTHORITY_LIFETIME_MAX = timedelta(days=7300)
"""The longest lifetime of a CA, twenty years. Algorithms may not stay secure for longer."""

CLOCK_SKEW = timedelta(hours=1)
"""Certificates and lists start this much earlier, for verifiers whose clock is behind."""

NAMES_MAX = 100
"""The most subject alternative names in a certificate. Every handshake carries all of them."""

RSA_BITS_MIN = 2048
"""Brokers and clients refuse smaller keys."""

_OF_ONE_CERTIFICATE = (
    ExtensionOID.SUBJECT_KEY_IDENTIFIER,
    ExtensionOID.AUTHORITY_KEY_IDENTIFIER,
    ExtensionOID.PRECERT_SIGNED_CERTIFICATE_TIMESTAMPS,
    ExtensionOID.PRECERT_POISON,
)
"""The extensions that a renewal never copies."""

_OF_ONE_AUTHORITY = (
    ExtensionOID.AUTHORITY_INFORMATION_ACCESS,
    ExtensionOID.CRL_DISTRIBUTION_POINTS,
    ExtensionOID.FRESHEST_CRL,
    ExtensionOID.ISSUER_ALTERNATIVE_NAME,
    ExtensionOID.CERTIFICATE_POLICIES,
)
"""The extensions that a renewal by another authority does not copy."""

_HOST = re.compile(
    r"(\*\.)?([a-z0-9_]([a-z0-9_-]{0,61}[a-z0-9_])?\.)*[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?", re.I
)
_URI = re.compile(r"[a-z][a-z0-9+.-]*:[!-~]+", re.I)


class PkiError(ValueError):
    """A certificate request is invalid, or an authority cannot sign. The message is one line."""


class Authority(Struct, frozen=True):
    """A signing authority. `chain` begins with its own certificate, and `key` matches that."""

    chain: tuple[x509.Certificate, ...]
    key: PrivateKey

    @property
    def certificate(self) -> x509.Certificate:
        return self.chain[0]

    @property
    def intermediates(self) -> tuple[x509.Certificate, ...]:
        """The certificates to send with an issued one: the chain without self-signed roots."""
        return tuple(certificate for certificate in self.chain if certificate.subject != certificate.issuer)

    @property
    def path(self) -> list[x509.Certificate]:
        """Its own certificate and those above it, as far as the chain has them."""
        found = [self.certificate]
        while found[-1].subject != found[-1].issuer:
            others = (each for each in self.chain if each not in found)
            above = next((each for each in others if x509_signatures.issued_by(found[-1], each)), None)
            if above is None:
                break
            found.append(above)
        return found

    def with_issuer_chain(self, others: Sequence[x509.Certificate]) -> Authority:
        """This authority with those of `others` that stand above it. Its own intermediates replace their
        namesakes, but a root does not replace its cross-signed certificate."""
        comparable = x509_signatures.normalized_name
        own = {comparable(each.subject) for each in self.intermediates}
        chain = list(self.chain)
        for below in chain:  # The loop also visits what it appends.
            for each in others:
                subject = comparable(each.subject)
                if subject == comparable(below.issuer) and subject not in own and each not in chain:
                    chain.append(each)
        return Authority(tuple(chain), self.key)


class CertificateRequest(Struct, frozen=True):
    """A request for a certificate: its names, its purposes and its lifetime from now."""

    subject: x509.Name
    names: tuple[x509.GeneralName, ...]
    profile: str
    lifetime: timedelta


def make_key(kind: str = KEY_KINDS[0]) -> PrivateKey:
    """A new private key of one of KEY_KINDS."""
    if kind == "ecdsa-p256":
        return ec.generate_private_key(ec.SECP256R1())
    if kind == "ecdsa-p384":
        return ec.generate_private_key(ec.SECP384R1())
    return rsa.generate_private_key(65537, int(kind.removeprefix("rsa-")))


def make_key_of_same_type(old: CertificatePublicKeyTypes) -> CertificateIssuerPrivateKeyTypes:
    """A new private key of the same type and size as `old`. Raises PkiError for a type that TLS refuses."""
    if isinstance(old, ec.EllipticCurvePublicKey):
        return ec.generate_private_key(old.curve)
    if isinstance(old, rsa.RSAPublicKey):
        return rsa.generate_private_key(65537, max(old.key_size, RSA_BITS_MIN))
    if isinstance(old, ed25519.Ed25519PublicKey):
        return ed25519.Ed25519PrivateKey.generate()
    if isinstance(old, ed448.Ed448PublicKey):
        return ed448.Ed448PrivateKey.generate()
    raise PkiError("the certificate's key is none of ECDSA, RSA and EdDSA: choose another type")


def subject_name(common_name: str, organization: str = "") -> x509.Name:
    """Build the X.509 subject name of a certificate. Raises PkiError for a name that X.509 cannot hold (64
    characters, RFC 5280 A.1), or that is more than 64 bytes in UTF-8, which is the library's limit.
    """
    attributes = [(NameOID.ORGANIZATION_NAME, organization)] if organization else []
    attributes.append((NameOID.COMMON_NAME, common_name))
    for _, text in attributes:
        if not text.isprintable() or not 1 <= len(text.encode()) <= 64:
            raise PkiError(f"{text!r} must have 1 to 64 printable characters, and at most 64 bytes in UTF-8")
    return x509.Name([x509.NameAttribute(kind, text) for kind, text in attributes])


def alternative_name(text: str) -> x509.GeneralName:
    """A name of subjectAltName from ``dns:broker.example``, ``ip:10.0.0.1``, ``uri:spiffe://a/b``, or the
    same without the prefix if its form shows the kind. Raises PkiError."""
    kind, colon, value = text.partition(":")
    if not colon or kind not in ("dns", "ip", "uri"):
        kind, value = _name_kind(text), text
    if kind == "ip":
        try:
            return x509.IPAddress(ipaddress.ip_address(value))
        except ValueError:
            raise PkiError(f"{text!r} is not an IP address") from None
    if kind == "uri":
        if not _URI.fullmatch(value):
            raise PkiError(f"{text!r} is not a URI in ASCII")
        return x509.UniformResourceIdentifier(value)
    if not _HOST.fullmatch(value) or len(value) > 253:
        raise PkiError(f"{text!r} is not a host name in ASCII (write xn--... for others)")
    return x509.DNSName(value.lower())


def permitted_name(text: str) -> x509.GeneralName:
    """A name constraint (RFC 5280 4.2.1.10) from ``dns:example.com``, which covers what is below it too, or
    ``ip:10.0.0.0/8``. Raises PkiError."""
    kind, _, value = text.partition(":")
    if kind == "ip":
        try:
            return x509.IPAddress(ipaddress.ip_network(value))
        except ValueError as error:
            raise PkiError(f"{text!r}: {error}") from None
    if kind != "dns" or not _HOST.fullmatch(value) or value.startswith("*"):
        raise PkiError(f"{text!r} must be dns:DOMAIN or ip:NETWORK")
    return x509.DNSName(value.lower())


def make_authority(
    subject: x509.Name,
    key: PrivateKey,
    now: datetime,
    lifetime: timedelta,
    permitted: Sequence[x509.GeneralName] = (),
) -> x509.Certificate:
    """A self-signed authority for end certificates only; with `permitted` it can vouch for these names
    alone (critical name constraints)."""
    if not LIFETIME_MIN <= lifetime <= AUTHORITY_LIFETIME_MAX:
        raise PkiError(
            f"a certificate authority's lifetime must be from 1 to {AUTHORITY_LIFETIME_MAX.days} days"
        )
    builder = (
        _builder(subject, subject, key.public_key(), now - CLOCK_SKEW, now + lifetime)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(_key_usage(signs_certificates=True), critical=True)
        .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(key.public_key()), critical=False)
    )
    if permitted:
        builder = builder.add_extension(x509.NameConstraints(list(permitted), None), critical=True)
    return builder.sign(key, _digest(key))


def issue(
    request: CertificateRequest, key: PrivateKey, authority: Authority, now: datetime
) -> x509.Certificate:
    """Issue a certificate for `key`. Raises PkiError for an invalid lifetime or invalid names."""
    starts, ends = _validity(request.lifetime, authority, now)
    if len(request.names) > NAMES_MAX:
        raise PkiError(f"the certificate would have more than {NAMES_MAX} alternative names")
    serves = ExtendedKeyUsageOID.SERVER_AUTH in PROFILES[request.profile]
    if serves and not any(isinstance(name, x509.DNSName | x509.IPAddress) for name in request.names):
        raise PkiError(
            "a server certificate needs a host name or address among its alternative names: name at least one"
        )
    _check_constraints(request.subject, request.names, authority)
    builder = (
        _builder(request.subject, authority.certificate.subject, key.public_key(), starts, ends)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(_key_usage(signs_certificates=False), critical=True)
        .add_extension(x509.ExtendedKeyUsage(PROFILES[request.profile]), critical=False)
        .add_extension(_authority_key_identifier(authority), critical=False)
    )
    if request.names:
        builder = builder.add_extension(x509.SubjectAlternativeName(request.names), critical=False)
    return builder.sign(authority.key, _digest(authority.key))


def renew(
    old: x509.Certificate,
    public_key: CertificatePublicKeyTypes,
    authority: Authority,
    now: datetime,
    lifetime: timedelta | None = None,
) -> x509.Certificate:
    """Issue a certificate with the subject, names, usages and other extensions of `old`. Without `lifetime`
    it lasts as long as `old` did, within the bounds. Raises PkiError."""
    if is_authority(old):
        raise PkiError("it is the certificate of an authority, which is rotated and not renewed")
    if lifetime is None:
        lasted = old.not_valid_after_utc - old.not_valid_before_utc - CLOCK_SKEW
        lifetime = min(max(lasted, LIFETIME_MIN), LIFETIME_MAX)
    starts, ends = _validity(lifetime, authority, now)
    _check_constraints(old.subject, alternative_names(old), authority)
    builder = _builder(old.subject, authority.certificate.subject, public_key, starts, ends)
    builder = builder.add_extension(_authority_key_identifier(authority), critical=False)
    left_out = _OF_ONE_CERTIFICATE if issued_by(authority, old) else _OF_ONE_CERTIFICATE + _OF_ONE_AUTHORITY
    for extension in old.extensions:
        if extension.oid not in left_out:
            builder = builder.add_extension(extension.value, extension.critical)
    return builder.sign(authority.key, _digest(authority.key))


def alternative_names(certificate: x509.Certificate) -> list[x509.GeneralName]:
    """The names of a certificate's subjectAltName."""
    try:
        return list(certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value)
    except x509.ExtensionNotFound:
        return []


def is_authority(certificate: x509.Certificate) -> bool:
    """Whether basicConstraints mark the certificate as a CA's."""
    try:
        return certificate.extensions.get_extension_for_class(x509.BasicConstraints).value.ca
    except x509.ExtensionNotFound:
        return False


def revocation_list(
    authority: Authority,
    revoked: Sequence[x509.RevokedCertificate],
    number: int,
    now: datetime,
    lifetime: timedelta,
) -> x509.CertificateRevocationList:
    """Build a complete CRL (RFC 5280 5), not a delta. `number` must rise with each CRL of the CA.

    Raises PkiError.
    """
    if not LIFETIME_MIN <= lifetime <= LIFETIME_MAX:
        raise PkiError(f"a revocation list's lifetime must be from 24 hours to {LIFETIME_MAX.days} days")
    builder = (
        x509.CertificateRevocationListBuilder()
        .issuer_name(authority.certificate.subject)
        .last_update(now - CLOCK_SKEW)
        .next_update(now + lifetime)
        .add_extension(x509.CRLNumber(number), critical=False)
        .add_extension(_authority_key_identifier(authority), critical=False)
    )
    for entry in revoked:
        builder = builder.add_revoked_certificate(entry)
    return builder.sign(authority.key, _digest(authority.key))


def revoked_entry(
    certificate: x509.Certificate, reason: x509.ReasonFlags | None, now: datetime
) -> x509.RevokedCertificate:
    """Build the entry of a revocation list for one certificate. The reason `unspecified` is omitted (RFC 5280
    5.3.1).
    """
    builder = x509.RevokedCertificateBuilder().serial_number(certificate.serial_number).revocation_date(now)
    if reason is not None:
        builder = builder.add_extension(x509.CRLReason(reason), critical=False)
    return builder.build()


def load_authority(certificates: bytes, key: bytes, passphrase: str | None) -> Authority:
    """An authority from its PEM files. Raises PkiError: damaged, not an authority, not its key, or a
    passphrase that is missing, needless or wrong. No error holds a secret."""
    try:
        chain = tuple(x509.load_pem_x509_certificates(certificates))
    except ValueError, x509.InvalidVersion:
        raise PkiError("the authority's certificate is damaged or not PEM") from None
    signer = _load_key(key, passphrase)
    found = Authority(chain, signer)
    if found.certificate.public_key() != signer.public_key():
        raise PkiError("the key is not the key of the authority's certificate")
    if not is_authority(found.certificate):
        raise PkiError("the certificate is not one of an authority (basicConstraints)")
    return found


def issued_by(authority: Authority, certificate: x509.Certificate) -> bool:
    """Whether `certificate` was signed by exactly this authority, whatever its dates."""
    try:
        certificate.verify_directly_issued_by(authority.certificate)
    except ValueError, TypeError, InvalidSignature:
        return False
    return True


def certificate_pem(*certificates: x509.Certificate) -> bytes:
    """The certificates as concatenated PEM."""
    return b"".join(certificate.public_bytes(serialization.Encoding.PEM) for certificate in certificates)


def key_pem(key: CertificateIssuerPrivateKeyTypes, passphrase: str | None = None) -> bytes:
    """Returns the key as PKCS #8 PEM, encrypted if a passphrase is given."""
    protection: serialization.KeySerializationEncryption = serialization.NoEncryption()
    if passphrase is not None:
        protection = serialization.BestAvailableEncryption(passphrase.encode())
    return key.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, protection)


def is_encrypted(key: bytes) -> bool:
    """Whether a PEM key needs a passphrase."""
    return b"BEGIN ENCRYPTED PRIVATE KEY" in key or b"Proc-Type: 4,ENCRYPTED" in key


def key_id(key: PrivateKey) -> str:
    """The key's identifier in certificates (RFC 5280 4.2.1.2, method 1), hex."""
    return x509.SubjectKeyIdentifier.from_public_key(key.public_key()).digest.hex()


def _load_key(pem: bytes, passphrase: str | None) -> PrivateKey:
    if is_encrypted(pem) is not (passphrase is not None):
        raise PkiError(
            "the authority's key needs a passphrase"
            if passphrase is None
            else "the authority's key has no passphrase"
        )
    try:
        key = serialization.load_pem_private_key(pem, None if passphrase is None else passphrase.encode())
    except ValueError, TypeError:
        problem = "is damaged" if passphrase is None else "is damaged, or the passphrase does not open it"
        raise PkiError(f"the authority's key {problem}") from None
    if not isinstance(key, ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey):
        raise PkiError("the authority's key is neither ECDSA nor RSA")
    return key


def _validity(lifetime: timedelta, authority: Authority, now: datetime) -> tuple[datetime, datetime]:
    """When a certificate starts and ends. Raises PkiError."""
    if not LIFETIME_MIN <= lifetime <= LIFETIME_MAX:
        raise PkiError(f"a certificate's lifetime must be from 24 hours to {LIFETIME_MAX.days} days")
    starts = now - CLOCK_SKEW
    ends = min(now + lifetime, starts + LIFETIME_MAX)
    first_end = min(certificate.not_valid_after_utc for certificate in authority.path)
    if first_end <= now:
        raise PkiError(f"the CA expired on {first_end:%Y-%m-%d}: rotate the CA")
    if ends > first_end:
        raise PkiError(
            f"the certificate would outlive its CA, which expires in {(first_end - now).days} days: "
            "give a shorter lifetime, or rotate the CA first"
        )
    return starts, ends


def _check_constraints(subject: x509.Name, names: Sequence[x509.GeneralName], authority: Authority) -> None:
    """Raises PkiError if the authority, or one above it, may not vouch for these names."""
    for certificate in authority.path:
        try:
            constraints = certificate.extensions.get_extension_for_class(x509.NameConstraints).value
        except x509.ExtensionNotFound:
            continue
        from rivven.tls.name_constraints import forbidden_names  # Most authorities have no constraints.

        if forbidden := forbidden_names(constraints, subject, names):
            raise PkiError(
                f"the name constraints of {certificate.subject.rfc4514_string()} forbid "
                f"{', '.join(forbidden)}, so the certificate would be refused;"
                f" {_describe_constraints(constraints)}"
            )


def _describe_constraints(constraints: x509.NameConstraints) -> str:
    kinds = {"they permit": constraints.permitted_subtrees, "they exclude": constraints.excluded_subtrees}
    return "; ".join(
        f"{verb} {', '.join(map(general_name_text, names))}" for verb, names in kinds.items() if names
    )


def _name_kind(text: str) -> str:
    if "://" in text:
        return "uri"
    return "ip" if is_address(text) else "dns"


def _builder(
    subject: x509.Name, issuer: x509.Name, key: CertificatePublicKeyTypes, starts: datetime, ends: datetime
) -> x509.CertificateBuilder:
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(key)
        .serial_number(x509.random_serial_number())
        .not_valid_before(starts)
        .not_valid_after(ends)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key), critical=False)
    )


def _key_usage(*, signs_certificates: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=not signs_certificates,
        key_cert_sign=signs_certificates,
        crl_sign=signs_certificates,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )


def _authority_key_identifier(authority: Authority) -> x509.AuthorityKeyIdentifier:
    """Use the key identifier in the authority's own certificate, which may not be the usual hash."""
    try:
        found = authority.certificate.extensions.get_extension_for_class(x509.SubjectKeyIdentifier)
    except x509.ExtensionNotFound:
        return x509.AuthorityKeyIdentifier.from_issuer_public_key(authority.key.public_key())
    return x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(found.value)


def _digest(key: PrivateKey) -> hashes.SHA256 | hashes.SHA384:
    """Returns a hash as strong as the key: CNSA and NIST pair P-384 with SHA-384."""
    is_p384 = isinstance(key, ec.EllipticCurvePrivateKey) and key.curve.key_size > 256
    return hashes.SHA384() if is_p384 else hashes.SHA256()
