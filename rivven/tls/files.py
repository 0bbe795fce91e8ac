"""Reads the files of a TLS section once and checks that they are well formed.

Every error is one line that starts with the configuration key and names the file. What was read is kept, so
that what OpenSSL loads later is what was checked here, and so that one broken file does not hold up the
others. Dates and trust are judged elsewhere.
"""

from __future__ import annotations

import ssl
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from pathlib import Path

from rivven.config.tls import CertificatePair, TlsConfig
from rivven.tls.certificate import (
    BUNDLE_MAX,
    CHAIN_MAX,
    MalformedCertificate,
    certificates_in,
    key_algorithm,
)
from rivven_shared.file_owners import why_failed

PEM_BYTES_MAX = 1 << 20
"""The size limit of a certificate or key file. Anything larger must be the wrong file.

Limit (Files read while running): file of certificates or a key, in bytes. Refusal: at start: exit code 3;
later: the last valid content stays in force, the log says why.
"""

CRL_BYTES_MAX = 16 << 20
"""The size limit of a CRL file, about 400,000 entries. A CA with more needs shorter lifetimes.

Limit (Files read while running): file of revocation lists, in bytes. Refusal: at start: exit code 3; later:
the last valid content stays in force, the log says why. Setting: server.tls.crl_path.
"""


class TlsConfigError(Exception):
    """Certificate or key that cannot be used: one line with configuration key, file and reason."""


@dataclass(frozen=True, slots=True)
class KeyPair:
    """A certificate with its chain, and its key. `where` is the configuration key of the pair; `chain` are
    the certificates (DER), the server's own first."""

    where: str
    cert_path: Path
    key_path: Path
    chain: tuple[bytes, ...] = field(repr=False)
    certificate: bytes = field(repr=False)
    key: bytes = field(repr=False)
    password: str = field(repr=False)


@dataclass(frozen=True, slots=True)
class TlsFiles:
    """The content of all files of one TLS configuration section. `authorities` are the CA certificates (DER),
    and `crls` is the unparsed CRL file.
    """

    pairs: tuple[KeyPair, ...]
    sni: Mapping[str, KeyPair]
    authorities: tuple[bytes, ...] = field(default=(), repr=False)
    crls: bytes | None = field(default=None, repr=False)

    @property
    def all_pairs(self) -> tuple[KeyPair, ...]:
        return (*self.pairs, *self.sni.values())


def read_files(tls: TlsConfig, where: str) -> TlsFiles:
    """All of a section's files. Raises TlsConfigError for the first that cannot be used."""
    pairs = tuple(read_pair(settings, key) for key, settings in pairs_of(tls, where))
    check_kinds(pairs)
    return TlsFiles(
        pairs,
        {name: read_pair(tls.sni[name], key) for name, key in names_of(tls, where)},
        read_authorities(tls.ca_path, f"{where}.ca_path") if tls.ca_path is not None else (),
        read_crls(tls.crl_path, f"{where}.crl_path") if tls.crl_path is not None else None,
    )


def pairs_of(tls: TlsConfig, where: str) -> list[tuple[str, CertificatePair]]:
    """Returns a listener's default certificate and key pairs, without those under `sni`, each with its
    configuration key.
    """
    more = [(f"{where}.certificates[{number}]", pair) for number, pair in enumerate(tls.certificates)]
    return [(where, tls), *more]


def names_of(tls: TlsConfig, where: str) -> list[tuple[str, str]]:
    """The host names with certificates of their own, and the configuration keys of these."""
    return [(name, f"{where}.sni.{name}") for name in tls.sni]


def paths_of(tls: TlsConfig) -> list[Path]:
    """Every file a section names, to be watched."""
    found = [path for path in (tls.ca_path, tls.crl_path) if path is not None]
    for pair in (tls, *tls.certificates, *tls.sni.values()):
        found += [pair.cert_path, pair.key_path]
        if pair.key_password is not None and pair.key_password.path is not None:
            found.append(pair.key_password.path)
    return list(dict.fromkeys(found))


def read_pair(settings: CertificatePair, where: str) -> KeyPair:
    """A certificate and its key, each well formed. Raises TlsConfigError."""
    certificate, chain = _read_certificates(settings.cert_path, f"{where}.cert_path", CHAIN_MAX)
    # OpenSSL finds no key on lines that were indented when somebody pasted them into a YAML file.
    key = b"\n".join(line.strip() for line in _read(settings.key_path, f"{where}.key_path").splitlines())
    if b"PRIVATE KEY-----" not in key:
        raise TlsConfigError(f"{where}.key_path: {settings.key_path}: holds no PEM private key")
    password = _password(settings, key, where)
    return KeyPair(where, settings.cert_path, settings.key_path, chain, certificate, key, password)


def check_kinds(pairs: tuple[KeyPair, ...]) -> None:
    """Refuse two certificates with the same kind of key, because a context would silently drop the first.

    Raises TlsConfigError.
    """
    seen: dict[bytes, str] = {}
    for pair in pairs:
        kind = key_algorithm(pair.chain[0])
        if kind in seen:
            raise TlsConfigError(
                f"{pair.where}.cert_path: {pair.cert_path}: the certificate is for the same kind of key as"
                f" {seen[kind]}; only one for each kind can be used"
            )
        seen[kind] = pair.where


def read_authorities(path: Path, key: str) -> tuple[bytes, ...]:
    """The certificates of a bundle, DER. Raises TlsConfigError."""
    return _read_certificates(path, key, BUNDLE_MAX)[1]


def read_crls(path: Path, key: str) -> bytes:
    """The unparsed content of a file of revocation lists. Raises TlsConfigError."""
    content = _read(path, key, CRL_BYTES_MAX)
    if b"-----BEGIN X509 CRL-----" not in content:
        raise TlsConfigError(f"{key}: {path}: holds no PEM revocation list")
    return content


def _read_certificates(path: Path, key: str, most: int) -> tuple[bytes, tuple[bytes, ...]]:
    content = _read(path, key)
    try:
        found = tuple(certificates_in(content.decode("ascii", errors="replace"), most + 1))
    except MalformedCertificate as error:
        raise TlsConfigError(f"{key}: {path}: {error}") from None
    if not found:
        raise TlsConfigError(f"{key}: {path}: holds no PEM certificate")
    if len(found) > most:
        raise TlsConfigError(f"{key}: {path}: holds more than {most} certificates")
    try:
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_verify_locations(cadata=b"".join(found))
        key_algorithm(found[0])
    except ssl.SSLError, ValueError:
        raise TlsConfigError(f"{key}: {path}: holds a damaged certificate") from None
    return pem_of(found), found


def pem_of(certificates: Iterable[bytes]) -> bytes:
    """A PEM file of these certificates (DER), plain as OpenSSL reads it."""
    return "".join(map(ssl.DER_cert_to_PEM_cert, certificates)).encode()


def _password(settings: CertificatePair, key: bytes, where: str) -> str:
    encrypted = b"BEGIN ENCRYPTED PRIVATE KEY" in key or b"Proc-Type: 4,ENCRYPTED" in key
    if settings.key_password is None:
        if encrypted:
            raise TlsConfigError(
                f"{where}.key_path: {settings.key_path}: the key is encrypted; set {where}.key_password"
            )
        return ""
    if not encrypted:
        raise TlsConfigError(
            f"{where}.key_password: {settings.key_path} is not encrypted; remove the password"
        )
    try:
        return settings.key_password.reveal()
    except ValueError as error:
        raise TlsConfigError(f"{where}.key_password: {error}") from None


def _read(path: Path, key: str, bytes_max: int = PEM_BYTES_MAX) -> bytes:
    try:
        with path.open("rb") as file:
            content = file.read(bytes_max + 1)
    except OSError as error:
        raise TlsConfigError(f"{key}: {path}: {why_failed(error)}") from None
    if len(content) > bytes_max:
        raise TlsConfigError(f"{key}: {path}: the file is larger than {bytes_max} bytes")
    return content
