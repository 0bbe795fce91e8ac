"""The development certificates: a CA of this data directory and a server certificate for its names.

    <data_dir>/dev/  ca.crt  ca.key  server.crt  server.key       all readable by the owner only

The CA may sign only for localhost, loopback addresses and the broker's own hosts (critical name
constraints), so a copied `ca.key` cannot impersonate anything else. In X.509 a permitted name includes the
names below it. Constraints cannot be changed, so other hosts get a new CA, which clients must then trust.
The server certificate is renewed when it nears expiry or is missing; clients keep trusting the same CA.
It must not be used outside development.
"""

from __future__ import annotations

from collections.abc import Iterable
from datetime import UTC, datetime, timedelta
from pathlib import Path

from cryptography import x509
from msgspec import Struct

from rivven.core.private_files import PrivateFileError, read_bounded, read_private, write_private
from rivven.tls import pki
from rivven.tls.certificate import MalformedCertificate, certificates_in, validity
from rivven_shared.symlinks import file_to_replace

CA_LIFETIME = timedelta(days=3650)
SERVER_LIFETIME = timedelta(days=397)
"""The longest that strict verifiers (browsers, Apple) accept for a server certificate."""

RENEW_BEFORE = timedelta(days=30)
DNS_NAMES = ("localhost",)
ADDRESSES = ("127.0.0.1", "::1")
_PERMITTED_NETWORKS = ("127.0.0.0/8", "::1/128")


class DevPki(Struct, frozen=True):
    """Where the development certificates are; `made` says what this start had to make, for the log."""

    ca_path: Path
    cert_path: Path
    key_path: Path
    made: tuple[str, ...] = ()


def ensure_dev_pki(directory: Path, now_ms: int, hosts: Iterable[str] = ()) -> DevPki:
    """Make what is missing, about to expire or for other hosts in `directory` (which must exist, owner-only).

    `hosts` are the names and addresses to cover besides those of loopback; see `can_cover`.
    Raises OSError or PrivateFileError. A certificate is removed before its key is replaced and is written
    last, so a crash in between leaves something missing, never a pair that does not match.
    """
    now = datetime.fromtimestamp(now_ms / 1000, UTC)
    ca_path, ca_key_path = directory / "ca.crt", directory / "ca.key"
    cert_path, key_path = directory / "server.crt", directory / "server.key"
    made: list[str] = []
    wanted = (*DNS_NAMES, *ADDRESSES, *sorted(hosts))
    names = tuple(dict.fromkeys(pki.alternative_name(host) for host in wanted))
    permitted = _constraints_for(names)
    if not _is_usable(ca_path, ca_key_path, now, SERVER_LIFETIME) or _permitted_names(ca_path) != set(
        permitted
    ):
        _remove(cert_path)
        target = _remove(ca_path)
        certificate, key = _make_ca(now, permitted)
        write_private(ca_key_path, key)
        write_private(target, certificate)
        made.append("ca")
    if not _is_usable(cert_path, key_path, now, RENEW_BEFORE) or _names_in(cert_path) != set(names):
        target = _remove(cert_path)
        certificate, key = _make_server_certificate(ca_path, ca_key_path, now, names)
        write_private(key_path, key)
        write_private(target, certificate)
        made.append("server")
    return DevPki(ca_path, cert_path, key_path, tuple(made))


def _remove(path: Path) -> Path:
    """Removes a certificate, but no link to it. Returns where the new one belongs."""
    real = file_to_replace(path, may_create=True)
    real.unlink(missing_ok=True)
    return real


def covered_hosts(directory: Path) -> set[str]:
    """The hosts of the server certificate in `directory`; empty if there is none. Raises PrivateFileError."""
    return {str(name.value) for name in _names_in(directory / "server.crt")}


def can_cover(host: str) -> bool:
    """Whether a server certificate can name this host."""
    try:
        return isinstance(pki.alternative_name(host), x509.DNSName | x509.IPAddress)
    except pki.PkiError:
        return False


def _constraints_for(names: Iterable[x509.GeneralName]) -> list[x509.GeneralName]:
    """The name constraints that permit loopback and these names."""
    permitted = [f"dns:{name}" for name in DNS_NAMES] + [f"ip:{network}" for network in _PERMITTED_NETWORKS]
    for name in names:
        if isinstance(name, x509.DNSName):
            permitted.append(f"dns:{name.value.removeprefix('*.')}")
        elif not name.value.is_loopback:
            permitted.append(f"ip:{name.value}")
    return [pki.permitted_name(text) for text in dict.fromkeys(permitted)]


def _permitted_names(ca_path: Path) -> set[x509.GeneralName]:
    """The name constraints of a CA; empty if it has none or cannot be parsed."""
    try:
        constraints = _extensions_of(ca_path).get_extension_for_class(x509.NameConstraints)
    except ValueError, x509.ExtensionNotFound:
        return set()
    return set(constraints.value.permitted_subtrees or ())


def _names_in(cert_path: Path) -> set[x509.GeneralName]:
    """The alternative names of a certificate; empty if it has none or cannot be parsed."""
    try:
        return set(_extensions_of(cert_path).get_extension_for_class(x509.SubjectAlternativeName).value)
    except ValueError, x509.ExtensionNotFound:
        return set()


def _extensions_of(cert_path: Path) -> x509.Extensions:
    return x509.load_pem_x509_certificate(read_bounded(cert_path) or b"").extensions


def _is_usable(cert_path: Path, key_path: Path, now: datetime, at_least: timedelta) -> bool:
    """Whether both files are there and the certificate is valid for `at_least` longer."""
    cert, key = read_bounded(cert_path), read_private(key_path)
    if cert is None or key is None:
        return False
    try:
        found = certificates_in(cert.decode("ascii", errors="replace"))
        if not found:
            return False
        start, end = validity(found[0])
    except MalformedCertificate:
        return False
    return start <= now and end - now > at_least


def _make_ca(now: datetime, permitted: list[x509.GeneralName]) -> tuple[bytes, bytes]:
    """Create the development CA, and return its (certificate, key) as PEM."""
    key = pki.make_key()
    # The key's own hash in the name keeps two CAs apart in one trust store.
    subject = pki.subject_name(f"Rivven development CA {pki.key_id(key)[:8]}", "Rivven development")
    certificate = pki.make_authority(subject, key, now, CA_LIFETIME, permitted)
    return pki.certificate_pem(certificate), pki.key_pem(key)


def _make_server_certificate(
    ca_path: Path, ca_key_path: Path, now: datetime, names: tuple[x509.GeneralName, ...]
) -> tuple[bytes, bytes]:
    """Issue the development server certificate, and return (certificate, key) as PEM."""
    try:
        authority = pki.load_authority(read_bounded(ca_path) or b"", read_private(ca_key_path) or b"", None)
    except pki.PkiError as error:
        raise PrivateFileError(
            f"{ca_path} with {ca_key_path}: {error}; remove both files to have them made anew"
        ) from None
    key = pki.make_key()
    request = pki.CertificateRequest(pki.subject_name(DNS_NAMES[0]), names, "server", SERVER_LIFETIME)
    return pki.certificate_pem(pki.issue(request, key, authority, now)), pki.key_pem(key)
