"""Chooses between the two TLS engines: rustls in the compiled wheel, and Python's `ssl`.

Every TLS section has an `ssl` context, which validates its files. rustls gets the same material afterwards,
and only where it cannot change which clients are accepted. Clients whose ClientHello rustls cannot answer,
such as those of TLS 1.2, fall back to `ssl`, so `ssl` alone decides on versions, suites and resumption.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING

from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization

from rivven.config.tls import TlsConfig
from rivven.tls.certificate import key_algorithm
from rivven.tls.contexts import find_by_server_name, system_suites
from rivven.tls.files import KeyPair, TlsFiles

if TYPE_CHECKING:
    from rivven_raft import TlsSettings

_KINDS = tuple(map(bytes.fromhex, ("2a8648ce3d0201", "2b6570", "2a864886f70d010101")))
"""The object identifiers of ECDSA, Ed25519 and RSA, in the order in which OpenSSL prefers them."""

_SUITES = frozenset(("TLS_AES_256_GCM_SHA384", "TLS_CHACHA20_POLY1305_SHA256", "TLS_AES_128_GCM_SHA256"))
"""The TLS 1.3 cipher suites that rustls always offers."""


def wheel_problem() -> str | None:
    """Why the TLS engine rustls cannot be used in this installation, or None if it can."""
    if forbidden := _SUITES - system_suites():
        return f"the system's OpenSSL forbids {min(forbidden)}, and rustls would allow it"
    try:
        import rivven_raft
    except ImportError as error:
        missing = isinstance(error, ModuleNotFoundError) and error.name == "rivven_raft"
        return f"the package rivven-raft {'is not installed' if missing else f'cannot be loaded: {error}'}"
    if not hasattr(rivven_raft, "RUSTLS_PROTECTS_RECORDS"):
        return "the package rivven-raft is too old to leave the records of TLS to rustls; build it again"
    return None


def rustls_of(tls: TlsConfig, files: TlsFiles, where: str) -> Callable[[str], TlsSettings]:
    """Returns a function that gives the rustls settings for the host name that a client asks for. Raises
    ValueError with the reason if Python's `ssl` module must serve this TLS configuration instead.
    """
    if tls.client_auth != "none":
        # The engine checks the client's signature, and rustls knows fewer keys: no P-521, Ed448 or RSA-PSS.
        raise ValueError(
            f"{where}.client_auth asks for client certificates,"
            " and rustls does not support all their key types"
        )
    if problem := wheel_problem():
        raise ValueError(problem)
    own = _settings(files.pairs)
    by_name = {name: _settings([pair]) for name, pair in files.sni.items()}
    return lambda name: find_by_server_name(by_name, name) or own


def rustls_pair(pair: KeyPair) -> tuple[tuple[bytes, ...], bytes]:
    """The chain and the key (PKCS #8) of a pair that OpenSSL has checked. Raises ValueError."""
    # A key of RSA-PSS would be read as plain RSA, and its signatures would not suit the certificate.
    if key_algorithm(pair.chain[0]) not in _KINDS:
        raise ValueError("the key is none of ECDSA, Ed25519 and plain RSA")
    try:
        # Testing the primes of an RSA key would hold the interpreter's lock for up to a second.
        key = serialization.load_pem_private_key(
            pair.key, pair.password.encode() or None, unsafe_skip_rsa_key_validation=True
        )
    except TypeError, ValueError, UnsupportedAlgorithm:
        raise ValueError("the private key has a format that only OpenSSL can read") from None
    plain = serialization.NoEncryption()
    return pair.chain, key.private_bytes(serialization.Encoding.DER, serialization.PrivateFormat.PKCS8, plain)


def _settings(pairs: Iterable[KeyPair]) -> TlsSettings:
    from rivven_raft import TlsSettings

    usable = []
    for pair in pairs:
        try:
            usable.append(rustls_pair(pair))
            TlsSettings(usable[-1:], server_side=True)  # alone, so that a refusal names its file
        except ValueError as error:
            raise ValueError(f"rustls cannot use {pair.where}.key_path: {pair.key_path}: {error}") from None
    usable.sort(key=lambda pair: _KINDS.index(key_algorithm(pair[0][0])))
    return TlsSettings(usable, server_side=True)
