"""The nodes' certificates: issued by a new CA, or brought by the user. Both kinds are checked alike."""

from __future__ import annotations

import os
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import NamedTuple

from rivven.tls import pki
from rivven_cli.data_directory import translating_config_errors
from rivven_cli.exits import CommandFailed, Exit
from rivven_cli.output import warn
from rivven_cli.setup.node_files import CERTIFICATE_FILE, CONFIG_FILE, KEY_FILE
from rivven_cli.tls.authority import create_authority, issue_certificate
from rivven_cli.tls.key_files import (
    read_authority,
    read_certificate,
    read_file,
    refuse_combined_pem,
    write_pair,
)

CA_LIFETIME = timedelta(days=3650)

CERTIFICATE_LIFETIME = timedelta(days=365)
"""Longer than the default of `rivven tls issue`, because a new deployment has no automatic renewal yet."""

_EXPIRY_NOTICE = timedelta(days=30)


class OwnCertificates(NamedTuple):
    """The files that the user brings: the CA's certificate, and a certificate and a key for each node."""

    ca: Path
    pairs: Sequence[tuple[Path, Path]]


def issue_certificates(ca_folder: Path, folders: Sequence[Path], hosts: Sequence[str]) -> Path:
    """Creates a CA, and puts a certificate into each node's folder. Returns the CA's certificate."""
    # Clients that trust several deployments tell their CAs apart by name.
    create_authority(ca_folder, f"Rivven CA {os.urandom(4).hex()}", CA_LIFETIME)
    authority, ca = read_authority(ca_folder, None, None, None), ca_folder / "ca.crt"
    for folder, host in zip(folders, hosts, strict=True):
        # A common name has at most 64 characters. Clients compare only the alternative name.
        certificate, key = issue_certificate(authority, host[:64], [host], "server", CERTIFICATE_LIFETIME)
        write_pair(folder / CERTIFICATE_FILE, (certificate,), folder / KEY_FILE, key, of_folder=False)
        _check_certificate(folder, host, ca, folder / CERTIFICATE_FILE, folder / KEY_FILE)
    return ca


def copy_certificates(own: OwnCertificates, folders: Sequence[Path], hosts: Sequence[str]) -> Path:
    """Checks the user's certificates, and copies them into the nodes' folders. Returns the CA's file."""
    from rivven.core.private_files import write_private

    refuse_combined_pem(own.ca)
    for folder, host, (certificate, key) in zip(folders, hosts, own.pairs, strict=True):
        refuse_combined_pem(certificate)
        if pki.is_authority(read_certificate(certificate)):
            raise CommandFailed(
                f"{certificate} begins with the certificate of a CA, whose key must not be on a node",
                f"give a server certificate for {host}, followed by its intermediates",
                Exit.CONFIG,
            )
        key_pem = read_file(key)
        if pki.is_encrypted(key_pem):
            hint = "give a key without one; you can set server.tls.key_password on the node later"
            raise CommandFailed(f"{key} has a passphrase", hint, Exit.CONFIG)
        if key_pem.count(b"PRIVATE KEY-----") > 2:  # A key's first and last line both end so.
            raise CommandFailed(f"{key} holds several keys", f"give only the key of {host}", Exit.CONFIG)
        write_private(folder / CERTIFICATE_FILE, read_file(certificate))
        write_private(folder / KEY_FILE, key_pem)
        _check_certificate(folder, host, own.ca, certificate, key)
    return own.ca


def _check_certificate(folder: Path, host: str, ca: Path, certificate: Path, key: Path) -> None:
    """Checks a node's folder as `rivven tls verify-config --ca` does.

    Messages name `certificate` and `key`, of which the folder has copies.
    """
    from rivven.config.load import load
    from rivven.tls.config_verification import OK, PROBLEM, verify_config
    from rivven.tls.inspection import CertificateFileError

    copies = {
        "RIVVEN_SERVER__TLS__CERT_PATH": str(folder / CERTIFICATE_FILE),
        "RIVVEN_SERVER__TLS__KEY_PATH": str(folder / KEY_FILE),
    }
    with translating_config_errors():
        config = load(folder / CONFIG_FILE, copies)
    try:
        findings = verify_config(config, datetime.now(UTC), _EXPIRY_NOTICE, ca)
    except CertificateFileError as error:
        raise CommandFailed(f"--ca: {error}", "", Exit.CONFIG) from None
    for finding in findings:
        text = f"{key if finding.key.endswith('key_path') else certificate}: {finding.text}"
        text = text.replace(str(folder / CERTIFICATE_FILE), str(certificate))
        text = text.replace(str(folder / KEY_FILE), str(key))
        if finding.verdict == PROBLEM:
            hint = f"{host} needs a server certificate with its name, the matching key, and a chain to --ca"
            raise CommandFailed(text, hint, Exit.CONFIG)
        if finding.verdict != OK:
            warn(f"warning: {text}")
