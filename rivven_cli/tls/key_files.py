"""Reads and writes the keys and certificates of the `rivven tls` commands. Its errors are CommandFailed.

Two files cannot be replaced in one step. A running broker keeps its old pair until both match. For the files,
the new certificate is first written beside the old one, as `.NAME.crt.next`. Then the key is replaced, then
the certificate. After an error the old key is put back. After a crash `.NAME.crt.next` shows whose key it is,
so the same command can be repeated.
"""

from __future__ import annotations

import errno
import sys
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

import click
from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.serialization import load_pem_private_key

from rivven.tls import pki
from rivven.tls.pki import Authority
from rivven_cli.exits import CommandFailed, Exit
from rivven_cli.output import warn
from rivven_shared.file_owners import why_failed
from rivven_shared.gitignore import make_ignored_directory
from rivven_shared.secret_text import secret_in

PASSPHRASE_BYTES_MAX = 8192  # far above the longest passphrase; a larger file is the wrong one
_DAMAGED = (
    ValueError,
    UnsupportedAlgorithm,
    x509.InvalidVersion,
    x509.DuplicateExtension,
    x509.UnsupportedGeneralNameType,
)


def read_authority(
    directory: Path, ca_path: Path | None, ca_key_path: Path | None, passphrase_file: Path | None
) -> Authority:
    """Loads the certificate and key of the certificate authority from its files. Raises CommandFailed."""
    from rivven.core.private_files import PrivateFileError, read_bounded, read_private

    ca_path, ca_key_path = ca_path or directory / "ca.crt", ca_key_path or directory / "ca.key"
    try:
        certificates, key = read_bounded(ca_path), read_private(ca_key_path)
    except PrivateFileError as error:
        raise CommandFailed(str(error), "", Exit.CONFIG) from None
    for path, content in ((ca_path, certificates), (ca_key_path, key)):
        if content is None:
            raise CommandFailed(
                f"{path}: No such file", "make an authority with `rivven tls init-ca`", Exit.CONFIG
            )
    assert certificates is not None and key is not None
    passphrase = None
    if passphrase_file is not None:
        passphrase = passphrase_in(passphrase_file)
    elif pki.is_encrypted(key):
        passphrase = ask(f"Passphrase of {ca_key_path}", confirm=False)
    try:
        return pki.load_authority(certificates, key, passphrase)
    except pki.PkiError as error:
        raise CommandFailed(f"{ca_path} with {ca_key_path}: {error}", "", Exit.CONFIG) from None


def read_certificate(path: Path) -> x509.Certificate:
    """The first certificate of a PEM file."""
    try:
        return _force_parsing(x509.load_pem_x509_certificate(read_file(path)))
    except _DAMAGED:
        raise CommandFailed(f"{path}: holds no PEM certificate that can be read", "", Exit.CONFIG) from None


def read_intermediates(path: Path) -> list[x509.Certificate]:
    """The certificates of a PEM file after the first."""
    try:
        return [_force_parsing(each) for each in x509.load_pem_x509_certificates(read_file(path))[1:]]
    except _DAMAGED:
        raise CommandFailed(f"{path}: holds a damaged certificate", "", Exit.CONFIG) from None


def _force_parsing(certificate: x509.Certificate) -> x509.Certificate:
    """The library parses these parts only when they are used."""
    _ = certificate.subject, certificate.issuer, certificate.extensions, certificate.public_key()
    return certificate


def refuse_combined_pem(cert_path: Path) -> None:
    """Refuse a certificate's file that also holds a key, which replacing it would lose."""
    if b"PRIVATE KEY-----" in read_file(cert_path):
        raise CommandFailed(
            f"{cert_path} also holds a private key", "give the key a file of its own", Exit.CONFIG
        )


def open_key(key_path: Path, cert_path: Path, passphrase_file: Path | None) -> str | None:
    """Check that a key is the certificate's, before it is replaced. Returns its passphrase, if it has one."""
    pem = read_file(key_path, "name the key with --key, or leave it as it is with --keep-key")
    if passphrase_file is not None and not pki.is_encrypted(pem):
        raise CommandFailed(f"{key_path} has no passphrase", "", Exit.CONFIG)
    passphrase = None
    if passphrase_file is not None:
        passphrase = passphrase_in(passphrase_file)
    elif pki.is_encrypted(pem):
        passphrase = ask(f"Passphrase of {key_path}", confirm=False, option="--key-passphrase-file")
    try:
        key = load_pem_private_key(pem, None if passphrase is None else passphrase.encode())
    except ValueError, TypeError, UnsupportedAlgorithm:
        problem = "holds no key that can be read" if passphrase is None else "the passphrase does not open it"
        raise CommandFailed(f"{key_path}: {problem}", "", Exit.CONFIG) from None
    owners = [read_certificate(cert_path)]
    with suppress(OSError, ValueError):
        owners += x509.load_pem_x509_certificates(_staging_path(cert_path).read_bytes())
    if not any(owner.public_key() == key.public_key() for owner in owners):
        raise CommandFailed(
            f"{key_path} is not the key of {cert_path}, so it is not replaced",
            "name the right one with --key",
            Exit.CONFIG,
        )
    return passphrase


def refuse_existing(paths: tuple[Path, ...], force: bool) -> None:
    for path in paths:
        if path.exists() and not force:
            raise CommandFailed(f"{path} is there already", "--force replaces it", Exit.EXISTS)


def write_certificates(path: Path, certificates: Sequence[x509.Certificate]) -> None:
    """Replace a certificate whose key stays."""
    from rivven.core.private_files import write_for_service

    try:
        write_for_service(path, pki.certificate_pem(*certificates), public=True)
    except OSError as error:
        raise _write_error(error, path) from None


def write_pair(
    cert_path: Path, certificates: Sequence[x509.Certificate], key_path: Path, key: bytes, *, of_folder: bool
) -> None:
    """Write a certificate with its chain, and its key (PEM)."""
    from rivven.core.private_files import write_for_service

    chain, waiting = pki.certificate_pem(*certificates), _staging_path(cert_path)
    try:
        make_ignored_directory(cert_path.parent)
        old_key = read_file(key_path) if key_path.exists() else None
        mode = key_path.stat().st_mode if old_key is not None else 0
        # The certificates of interrupted attempts stay, because the present key may belong to one of them.
        earlier = read_file(waiting) if waiting.exists() else b""
        write_for_service(waiting, pki.certificate_pem(certificates[0]) + earlier, public=True)
        try:
            write_for_service(key_path, key, of_folder=of_folder)
            write_for_service(cert_path, chain, public=True, of_folder=of_folder)
        except OSError:
            # If only the sync of the certificate has failed, the new pair is in place.
            if _has_content(key_path, key) and not _has_content(cert_path, chain):
                _restore_key(key_path, old_key)
            if not earlier:
                waiting.unlink()
            raise
        waiting.unlink()
    except OSError as error:
        raise _write_error(error, cert_path) from None
    if mode & ~key_path.stat().st_mode & 0o044:
        warn(f"other users could read {key_path}, and now only its owner can: chown it to who needs it")


def _has_content(path: Path, content: bytes) -> bool:
    return path.is_file() and path.read_bytes() == content


def _restore_key(key_path: Path, old_key: bytes | None) -> None:
    from rivven.core.private_files import write_for_service

    if old_key is None:
        key_path.unlink()
    else:
        write_for_service(key_path, old_key)


def _staging_path(cert_path: Path) -> Path:
    return cert_path.with_name(f".{cert_path.name}.next")


def _write_error(error: OSError, path: Path) -> CommandFailed:
    named = Path(error.filename or path)
    culprit = named if error.errno == errno.EPERM else named.parent
    return CommandFailed(f"{culprit}: {why_failed(error)}", "", Exit.FAILED)


def read_file(path: Path, hint_if_missing: str = "") -> bytes:
    from rivven.core.private_files import PrivateFileError, read_bounded

    try:
        content = read_bounded(path)
    except PrivateFileError as error:
        raise CommandFailed(str(error), "", Exit.CONFIG) from None
    if content is None:
        raise CommandFailed(f"{path}: No such file", hint_if_missing, Exit.CONFIG)
    return content


def passphrase_in(file: Path) -> str:
    try:
        with file.open("rb") as stream:
            content = stream.read(PASSPHRASE_BYTES_MAX + 1)
        text = secret_in(content.decode(), file)
    except OSError as error:
        raise CommandFailed(f"{file}: {why_failed(error)}", "", Exit.CONFIG) from None
    except UnicodeDecodeError:
        raise CommandFailed(f"{file} is not UTF-8 text", "", Exit.CONFIG) from None
    if not text or len(content) > PASSPHRASE_BYTES_MAX:
        raise CommandFailed(f"{file} holds no passphrase", "", Exit.CONFIG)
    return text


def ask(prompt: str, *, confirm: bool, option: str = "--passphrase-file") -> str:
    if not sys.stdin.isatty():
        raise click.UsageError(f"No terminal to ask for the passphrase: use {option}.")
    answer: str = click.prompt(prompt, hide_input=True, confirmation_prompt=confirm, err=True)
    return answer
