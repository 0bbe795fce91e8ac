"""Tells whether a CA's name constraints (RFC 5280 4.2.1.10) forbid the names of a certificate to be issued.

OpenSSL decides, because it is what brokers and most clients verify with. It knows host names, addresses,
e-mail addresses, URIs and directory names, and takes a common name for a host name where there is no other.
Python reaches its verifier only through a handshake, so one is made in memory, with a throwaway CA that has
the same constraints. Nothing is signed with the real CA's key, and no other flaw can hide a forbidden name.
"""

from __future__ import annotations

import ssl
from collections.abc import Sequence
from datetime import UTC, datetime

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from rivven.tls.contexts import client_context, in_memory_server_context
from rivven.tls.in_memory_handshake import finishes_handshake
from rivven.tls.x509_names import general_name_text

_TRIAL_CA = x509.Name.from_rfc4514_string("CN=Rivven trial of name constraints")
_NO_SUBJECT = x509.Name([])


def forbidden_names(
    constraints: x509.NameConstraints, subject: x509.Name, names: Sequence[x509.GeneralName]
) -> list[str]:
    """Those of a certificate's subject and alternative names that the constraints forbid, as text."""
    found = [name for name in names if _covers_excluded(name, constraints)]
    if _openssl_accepts(constraints, subject, names):
        return [general_name_text(name) for name in found]
    found += [
        name for name in names if name not in found and not _openssl_accepts(constraints, _NO_SUBJECT, [name])
    ]
    return [general_name_text(name) for name in found] or [f"the subject {subject.rfc4514_string()}"]


def _covers_excluded(name: x509.GeneralName, constraints: x509.NameConstraints) -> bool:
    """Whether a wildcard stands for an excluded host, which OpenSSL misses: it takes `*` for a letter."""
    if not isinstance(name, x509.DNSName) or not name.value.startswith("*."):
        return False
    hosts = [
        each.value.lower() for each in constraints.excluded_subtrees or () if isinstance(each, x509.DNSName)
    ]
    return any(host.partition(".")[2] == name.value[2:].lower() for host in hosts)


def _openssl_accepts(
    constraints: x509.NameConstraints, subject: x509.Name, names: Sequence[x509.GeneralName]
) -> bool:
    ca_key, key = ec.generate_private_key(ec.SECP256R1()), ec.generate_private_key(ec.SECP256R1())
    authority = _certificate(_TRIAL_CA, ca_key, ca_key, [x509.BasicConstraints(True, None), constraints])
    certificate = _certificate(subject, key, ca_key, [x509.SubjectAlternativeName(names)] if names else [])
    key_pem = key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    serving, trusting = (
        in_memory_server_context(certificate, key_pem),
        client_context(ca_pem=authority.decode()),
    )
    trusting.check_hostname = False
    try:
        return finishes_handshake(serving, trusting, "trial")
    except ssl.SSLCertVerificationError:
        return False


def _certificate(
    subject: x509.Name,
    key: ec.EllipticCurvePrivateKey,
    signer: ec.EllipticCurvePrivateKey,
    extensions: Sequence[x509.ExtensionType],
) -> bytes:
    builder = (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(_TRIAL_CA)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(datetime(1970, 1, 1, tzinfo=UTC))
        .not_valid_after(datetime(9999, 12, 31, tzinfo=UTC))
    )
    for extension in extensions:
        builder = builder.add_extension(extension, critical=True)
    return builder.sign(signer, hashes.SHA256()).public_bytes(serialization.Encoding.PEM)
