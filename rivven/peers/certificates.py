"""A node's key and its TLS certificate, which is made from the secret or comes from the operator."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from datetime import UTC, datetime
from pathlib import Path

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric.ec import EllipticCurvePrivateKey
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, load_pem_private_key
from msgspec import Struct

from rivven.config.cluster import PeerTlsConfig
from rivven.config.processes import ID_STEP
from rivven.core.private_files import PrivateFileError, read_private, write_private
from rivven.core.start_failures import ExitCode, StartFailed
from rivven.peers.secret import Secret
from rivven.tls import pki
from rivven.tls.certificate import NODE_DOMAIN
from rivven.tls.chains import own_problem
from rivven.tls.client_trust import ClientTrust, Distrusted
from rivven.tls.contexts import check_pair
from rivven.tls.files import KeyPair, TlsConfigError, pem_of, read_authorities, read_pair
from rivven_shared.file_owners import why_failed

KEY_FILE = "peer.key"

_NODE_NAME = re.compile("node-[0-9]+" + re.escape(NODE_DOMAIN))


class Certificates(Struct, frozen=True):
    """The certificate and key that a node presents to its peers, and the certificate authorities (DER) that
    it trusts.
    """

    pair: KeyPair
    authorities: tuple[bytes, ...]


def node_name(node_id: int) -> str:
    """The DNS name that a node's certificate must have. It is never looked up."""
    return f"node-{node_id}{NODE_DOMAIN}"


def node_names(certificate: bytes) -> list[str]:
    """The names of nodes in a certificate (DER)."""
    try:
        extensions = x509.load_der_x509_certificate(certificate).extensions
        names = extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except ValueError, x509.ExtensionNotFound, x509.DuplicateExtension, x509.UnsupportedGeneralNameType:
        return []
    return [name for name in names.get_values_for_type(x509.DNSName) if _NODE_NAME.fullmatch(name)]


def other_machines(certificate: bytes, node_id: int) -> list[int]:
    """The nodes that a certificate (DER) names, except for the processes of this node's machine."""
    named = {int(name.removeprefix("node-").removesuffix(NODE_DOMAIN)) for name in node_names(certificate)}
    return sorted(other for other in named if (other - node_id) % ID_STEP)


def node_key(data_dir: Path, *, create: bool = True) -> EllipticCurvePrivateKey:
    """Load the node's key, which is made at the first start. Raises StartFailed."""
    path = data_dir / KEY_FILE
    reason = f"{path} is damaged"
    try:
        pem = read_private(path)
        if pem is None and not create:
            raise PrivateFileError(f"{path} is missing")
        if pem is None:
            pem = pki.key_pem(pki.make_key("ecdsa-p256"))
            write_private(path, pem)
        key = load_pem_private_key(pem, None)
        if isinstance(key, EllipticCurvePrivateKey):
            return key
    except PrivateFileError as error:
        reason = str(error)
    except OSError as error:
        reason = f"{path}: {why_failed(error)}"
    except ValueError, TypeError, UnsupportedAlgorithm:
        pass
    hint = "the other nodes know this node by that key; if it is lost, see rivven cluster replace"
    raise StartFailed(reason, hint, ExitCode.DATA_DIRECTORY)


def derived_certificates(
    accepted: Iterable[Secret], node_id: int, key: EllipticCurvePrivateKey
) -> Certificates:
    """Returns a node's certificate, issued by the CA that is derived from the first cluster secret, with the
    CAs of all accepted secrets as the trusted ones.
    """
    authorities = [_Authority(secret) for secret in accepted]
    name = node_name(node_id)
    own = authorities[0].issue(
        pki.subject_name(name),
        key,
        x509.SubjectAlternativeName([x509.DNSName(name)]),
        x509.ExtendedKeyUsage(pki.PROFILES["node"]),
    )
    pair = KeyPair("cluster", Path(), Path(KEY_FILE), (own,), pem_of([own]), pki.key_pem(key), "")
    return Certificates(pair, tuple(authority.certificate for authority in authorities))


class _Authority:
    """The certificate authority that is derived from one cluster secret.

    Its certificates are valid at all times, so a wrong clock cannot break TLS. An end date would protect
    nothing, because whoever has the secret can make a new certificate. They stop being accepted when the
    secret does.
    """

    def __init__(self, secret: Secret) -> None:
        self._key = Ed25519PrivateKey.from_private_bytes(secret.key(b"rivven peer authority 1"))
        self._name = pki.subject_name(f"Rivven peers {secret.id}")
        self.certificate = self.issue(self._name, self._key, x509.BasicConstraints(ca=True, path_length=0))

    def issue(
        self, name: x509.Name, key: Ed25519PrivateKey | EllipticCurvePrivateKey, *more: x509.ExtensionType
    ) -> bytes:
        builder = (
            x509.CertificateBuilder()
            .subject_name(name)
            .issuer_name(self._name)
            .public_key(key.public_key())
            .serial_number(x509.random_serial_number())
            .not_valid_before(datetime(1970, 1, 1, tzinfo=UTC))
            .not_valid_after(datetime(9999, 12, 31, 23, 59, 59, tzinfo=UTC))  # no end: RFC 5280 4.1.2.5
        )
        for extension in more:
            builder = builder.add_extension(extension, isinstance(extension, x509.BasicConstraints))
        return builder.sign(self._key, None).public_bytes(Encoding.DER)


def read_certificates(tls: PeerTlsConfig, node_id: int, now_ms: int) -> Certificates:
    """Reads the operator's certificate files, and checks them as another node would. Raises ValueError."""
    try:
        pair = read_pair(tls, "cluster.tls")
        check_pair(pair)
        found = Certificates(pair, read_authorities(tls.ca_path, "cluster.tls.ca_path"))
    except TlsConfigError as error:
        raise ValueError(str(error)) from None
    problem = own_problem(pair.chain, now_ms) or _certificate_problem(found, node_id, now_ms)
    if problem is not None:
        raise ValueError(f"cluster.tls.cert_path: {tls.cert_path}: {problem}")
    return found


def _certificate_problem(found: Certificates, node_id: int, now_ms: int) -> str | None:
    chain = found.pair.chain
    if node_name(node_id) not in node_names(chain[0]):
        return f"it must have the DNS name {node_name(node_id)}"
    return trust_problem(chain, found.authorities, now_ms)


def trust_problem(chain: Sequence[bytes], authorities: Sequence[bytes], now_ms: int) -> str | None:
    """Returns why a certificate chain is not valid for a node under these certificate authorities, or None if
    it is. All certificates are DER.
    """
    verdict = ClientTrust(authorities).verify(chain, now_ms)
    if isinstance(verdict, Distrusted):
        return verdict.reason
    for extension in x509.load_der_x509_certificate(chain[0]).extensions:
        uses = extension.value
        if isinstance(uses, x509.ExtendedKeyUsage) and not set(uses) >= set(pki.PROFILES["node"]):
            return "it must allow both server and client authentication"
    return None
