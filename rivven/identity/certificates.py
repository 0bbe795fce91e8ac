"""Authenticates client certificates (mTLS): finds the owner and checks expiry and revocation.

The TLS library has verified chain, dates, purpose and the proof of the private key before anything comes here
(RFC 5280, RFC 8446 4.4.2). It must not read files or touch sockets.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Sequence
from datetime import datetime
from typing import Any

from cryptography import x509
from cryptography.x509.oid import NameOID
from msgspec import Struct

from rivven.identity.authenticator import CERTIFICATE_MECHANISM, Authenticated, Credential, Rejected
from rivven.identity.external_principal_names import ExternalNames
from rivven.identity.principal_rules import CertificateNames, MappedName, NameMapping, Unmapped
from rivven.rights.authorizer import Subject
from rivven.tls.certificate import NODE_DOMAIN, MalformedCertificate
from rivven.tls.client_trust import ClientTrust, PeerChain
from rivven.tls.x509_names import distinguished_name
from rivven.types import Principal


class ClientCertificate(Struct, frozen=True):
    """The parsed fields of a client certificate. Names are RFC 2253 text, `serial` is hex without leading
    zeros, `fingerprint` the SHA-256 of the whole certificate in hex; times are wall-clock milliseconds.
    """

    names: CertificateNames
    issuer: str
    serial: str
    fingerprint: str
    not_before_ms: int
    not_after_ms: int

    @property
    def credential(self) -> Credential:
        """The credential that revocations are matched against."""
        return Credential(
            kind="certificate",
            id=self.fingerprint,
            issuer=self.issuer,
            subject=self.names.distinguished_name,
            issued_at_ms=self.not_before_ms,
            serial=self.serial,
        )


def read_certificate(der: bytes) -> ClientCertificate:
    """Parse a client certificate (DER) into a `ClientCertificate`. Raises MalformedCertificate."""
    return _parse(der, with_alternative_names=True)


def read_credential(der: bytes) -> Credential:
    """Parse only what revocations are matched against. Raises MalformedCertificate.

    It skips the extensions, because OpenSSL accepts some that `cryptography` cannot read.
    """
    return _parse(der, with_alternative_names=False).credential


def _parse(der: bytes, *, with_alternative_names: bool) -> ClientCertificate:
    try:
        parsed = x509.load_der_x509_certificate(der)
        subject = parsed.subject
        dns_names, uris = _alternative_names(parsed) if with_alternative_names else ((), ())
        return ClientCertificate(
            CertificateNames(
                distinguished_name(subject),
                tuple(
                    _attribute_text(attribute)
                    for attribute in subject.get_attributes_for_oid(NameOID.COMMON_NAME)
                ),
                dns_names,
                uris,
            ),
            distinguished_name(parsed.issuer),
            f"{parsed.serial_number:x}",
            hashlib.sha256(der).hexdigest(),
            _milliseconds(parsed.not_valid_before_utc),
            _milliseconds(parsed.not_valid_after_utc),
        )
    except (
        ValueError,
        TypeError,
        KeyError,  # cryptography 46, for a name with an unknown type of string
        x509.DuplicateExtension,
        x509.InvalidVersion,
        x509.UnsupportedGeneralNameType,
    ) as error:
        raise MalformedCertificate(f"the client certificate is unreadable: {error}") from None


class CertificateAuthentication:
    """Maps a verified client certificate to a principal, or refuses it.

    `names` checks external names. `revoked(credential)` returns why a certificate is revoked, or None.
    """

    def __init__(
        self,
        mapping: NameMapping,
        prefix: str,
        names: ExternalNames,
        revoked: Callable[[Credential], str | None],
    ) -> None:
        self._mapping = mapping
        self._prefix = prefix
        self._names = names
        self._revoked = revoked

    def verify(self, der: bytes, now_ms: int) -> Authenticated | Rejected:
        """Authenticate the certificate's owner until the certificate expires."""
        certificate = self.check(der, now_ms)
        if isinstance(certificate, Rejected):
            return certificate
        mapped = self.name_of(certificate)
        if isinstance(mapped, Unmapped):
            return Rejected(mapped.reason)
        problem = self._names.problem(mapped.name, ())
        if problem is not None:
            return Rejected(problem)
        return Authenticated(
            Principal("User", mapped.name),
            expires_at_ms=certificate.not_after_ms,
            credential=certificate.credential,
        )

    def check(self, der: bytes, now_ms: int) -> ClientCertificate | Rejected:
        """Check that the certificate is readable, not expired, not revoked and not that of a node."""
        try:
            certificate = read_certificate(der)
        except MalformedCertificate as error:
            return Rejected(str(error))
        if now_ms >= certificate.not_after_ms:
            return Rejected(f"the certificate of {certificate.names.distinguished_name} has expired")
        if any(name.endswith(NODE_DOMAIN) for name in certificate.names.dns_names):
            return Rejected(
                f"the certificate of {certificate.names.distinguished_name} belongs to a cluster node, not"
                " to a client"
            )
        reason = self._revoked(certificate.credential)
        return certificate if reason is None else Rejected(reason)

    def peer(
        self, chain: Sequence[bytes], trust: Callable[[], ClientTrust], now_ms: Callable[[], int]
    ) -> PeerChain:
        """Keep a connection's chain (DER, the client's certificate first) for repeated checks."""
        return PeerChain(chain, trust, now_ms)

    def name_of(self, certificate: ClientCertificate) -> MappedName | Unmapped:
        """Map a certificate to its principal's name, with the configured prefix. The result also says which
        mapping rule gave the name, or why none did.
        """
        mapped = self._mapping(certificate.names)
        return mapped if isinstance(mapped, Unmapped) else MappedName(self._prefix + mapped.name, mapped.by)

    def still_valid(self, subject: Subject, credential: Credential) -> str | None:
        """A `sessions.Validator` that detects revoked certificates and names that now conflict."""
        if credential.kind != "certificate":
            return None
        reason = self._revoked(credential)
        if reason is None and subject.mechanism == CERTIFICATE_MECHANISM:
            reason = self._names.problem(subject.principal.name, ())
        return reason


def _alternative_names(certificate: x509.Certificate) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """Returns the certificate's subject alternative names as (DNS names, URIs)."""
    try:
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except x509.ExtensionNotFound:
        return (), ()
    return (
        tuple(names.get_values_for_type(x509.DNSName)),
        tuple(names.get_values_for_type(x509.UniformResourceIdentifier)),
    )


def _attribute_text(attribute: x509.NameAttribute[Any]) -> str:
    value = attribute.value
    return value if isinstance(value, str) else value.hex()


def _milliseconds(time: datetime) -> int:
    return int(time.timestamp() * 1000)
