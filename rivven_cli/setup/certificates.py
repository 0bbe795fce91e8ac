"""The nodes' certificates: issued by the deployment's CA, or brought by the user. Both are checked alike."""

from __future__ import annotations

import os
import tempfile
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from functools import cached_property
from pathlib import Path
from typing import NamedTuple

import click
from cryptography import x509

from rivven.tls import pki
from rivven.tls.host_names import names_cover_host
from rivven_cli.data_directory import translating_config_errors
from rivven_cli.exits import CommandFailed, Exit
from rivven_cli.output import warn
from rivven_cli.setup.job import Pair
from rivven_cli.setup.node_files import CERTIFICATE_NAME, CONFIG_NAME, KEY_NAME, render_config, write_files
from rivven_cli.tls.authority import create_authority, issue_certificate
from rivven_cli.tls.key_files import read_authority, read_certificate, read_file, refuse_combined_pem

CA_FOLDER = "pki"
CA_LIFETIME = timedelta(days=3650)

CERTIFICATE_LIFETIME = timedelta(days=365)
"""Longer than the default of `rivven tls issue`, because a deployment has no automatic renewal."""

_EXPIRY_NOTICE = timedelta(days=30)


class OwnCertificates(NamedTuple):
    """The files that the user brings: the CA's certificate, and one pair for all nodes or one for each."""

    ca: Path
    pairs: Sequence[tuple[Path, Path]]


def create_ca(ca_folder: Path) -> Path:
    """Returns the file of the new CA's certificate."""
    # Clients that trust several deployments tell their CAs apart by name.
    create_authority(ca_folder, f"Rivven CA {os.urandom(4).hex()}", CA_LIFETIME)
    return ca_folder / "ca.crt"


def covers_host(certificate: x509.Certificate, host: str) -> bool:
    names = pki.alternative_names(certificate)
    dns_names = [name.value for name in names if isinstance(name, x509.DNSName)]
    return names_cover_host(
        dns_names, [str(name.value) for name in names if isinstance(name, x509.IPAddress)], host
    )


class Issuer:
    """Gives each node a checked pair: one of `own`, or else a new one from the CA in `ca_folder`.

    `trusted` has the CAs that the deployment's clients trust, if that is known. A node's `position` counts
    from 0, and chooses among the own pairs. The methods raise CommandFailed.
    """

    def __init__(
        self,
        ca_folder: Path,
        own: OwnCertificates | None,
        trusted: Path | None,
        passphrase_file: Path | None = None,
    ) -> None:
        self._ca_folder = ca_folder
        self._own = own
        self._trusted = trusted
        self._passphrase_file = passphrase_file

    @property
    def has_own(self) -> bool:
        return self._own is not None

    def require_pairs_for(self, nodes: int) -> None:
        if self._own is not None and len(self._own.pairs) not in (1, nodes):
            raise click.UsageError("Give --certificate once for all hosts, or once for each host.")

    def issue(self, position: int, host: str, further_names: Sequence[str] = ()) -> Pair:
        if self._own is not None:
            return self._own_pair(self._own, position, host)
        # A common name has at most 64 characters. Clients compare only the alternative names.
        names = [host, *further_names]
        certificate, key = issue_certificate(
            self._authority, host[:64], names, "server", CERTIFICATE_LIFETIME
        )
        return self._issued_pair(host, certificate, key)

    def renew(self, position: int, host: str, old: x509.Certificate) -> Pair:
        """Keeps the names, usages and key type of `old`."""
        if self._own is not None:
            return self._own_pair(self._own, position, host)
        if not pki.issued_by(self._authority, old):
            raise self._wrong_ca(f"the certificate of {host} is from {old.issuer.rfc4514_string()}")
        try:
            key = pki.make_key_of_same_type(old.public_key())
            certificate = pki.renew(
                old, key.public_key(), self._authority, datetime.now(UTC), CERTIFICATE_LIFETIME
            )
        except pki.PkiError as error:
            raise CommandFailed(f"the certificate of {host}: {error}", "", Exit.CONFIG) from None
        return self._issued_pair(host, certificate, pki.key_pem(key))

    @cached_property
    def _authority(self) -> pki.Authority:
        if not (self._ca_folder / "ca.key").exists():
            hint = "name the CA's folder with --pki, or give your own --certificate, --key and --ca"
            raise CommandFailed(f"{self._ca_folder} has no ca.key", hint, Exit.CONFIG)
        return read_authority(self._ca_folder, None, None, self._passphrase_file)

    def _issued_pair(self, host: str, certificate: x509.Certificate, key: bytes) -> Pair:
        chain = pki.certificate_pem(certificate, *self._authority.intermediates)
        pair = Pair(chain.decode(), key.decode())
        names = (f"the new certificate of {host}", "its key")
        if problem := _find_problem(pair, host, self._trusted or self._ca_folder / "ca.crt", names):
            raise self._wrong_ca(problem)
        return pair

    def _wrong_ca(self, why: str) -> CommandFailed:
        reason = f"{self._ca_folder} is not this deployment's CA: {why}"
        return CommandFailed(reason, "name the right folder with --pki, or profile with --name", Exit.CONFIG)

    def _own_pair(self, own: OwnCertificates, position: int, host: str) -> Pair:
        certificate, key = own.pairs[position % len(own.pairs)]
        refuse_combined_pem(own.ca)
        pair = _read_own_pair(certificate, key, host)
        names = (str(certificate), str(key))
        if problem := _find_problem(pair, host, own.ca, names):
            hint = f"{host} needs a server certificate with its name, the matching key, and a chain to --ca"
            raise CommandFailed(problem, hint, Exit.CONFIG)
        if self._trusted not in (None, own.ca) and (
            problem := _find_problem(pair, host, self._trusted, names, quiet=True)
        ):
            hint = f"first add the new CA to {self._trusted}, and to the files of all other clients"
            raise CommandFailed(problem, hint, Exit.CONFIG)
        return pair


def _read_own_pair(certificate: Path, key: Path, host: str) -> Pair:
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
    return Pair(
        read_file(certificate).decode(errors="replace"), key_pem.decode(errors="replace"), is_own=True
    )


def _find_problem(
    pair: Pair, host: str, ca: Path | None, names: tuple[str, str], *, quiet: bool = False
) -> str | None:
    """Checks a pair as `rivven tls verify-config --ca` does, and prints the warnings unless `quiet`.

    `names` are what the messages call the certificate and the key.
    """
    from rivven.config.load import load
    from rivven.tls.config_verification import OK, PROBLEM, verify_config
    from rivven.tls.inspection import CertificateFileError

    with tempfile.TemporaryDirectory(prefix="rivven-setup-") as directory:
        folder = Path(directory)
        texts = {
            CONFIG_NAME: render_config(1, [host]),
            CERTIFICATE_NAME: pair.certificate,
            KEY_NAME: pair.key,
        }
        write_files(folder, {name: text.encode() for name, text in texts.items()})
        certificate, key = str(folder / CERTIFICATE_NAME), str(folder / KEY_NAME)
        paths = {
            "RIVVEN_SERVER__TLS__CERT_PATH": certificate,
            "RIVVEN_SERVER__TLS__KEY_PATH": key,
            "RIVVEN_DATA_DIR": str(folder / "data"),  # A node on this machine says nothing about this pair.
        }
        with translating_config_errors():
            config = load(folder / CONFIG_NAME, paths)
        try:
            findings = verify_config(config, datetime.now(UTC), _EXPIRY_NOTICE, ca)
        except CertificateFileError as error:
            raise CommandFailed(f"--ca: {error}", "", Exit.CONFIG) from None
    for finding in findings:
        text = f"{key if finding.key.endswith('key_path') else certificate}: {finding.text}"
        text = text.replace(certificate, names[0]).replace(key, names[1])
        if finding.verdict == PROBLEM:
            return text
        if finding.verdict != OK and not quiet:
            warn(f"warning: {text}")
    return None
