"""Manages a broker's client certificate mapping and deny-list, and announces their changes.

Built only when some listener asks for certificates.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from itertools import islice
from pathlib import Path

from rivven.clock import Clock
from rivven.cluster.metadata.revocations import Revocations
from rivven.cluster.metadata.service import MetadataService
from rivven.config.models import Config
from rivven.config.strict_yaml import decode_text
from rivven.core.reloadable_file import ReloadableFile, error_reason
from rivven.core.start_failures import ExitCode, StartFailed
from rivven.core.tasks import Tasks
from rivven.core.watched_files import WatchedFiles
from rivven.identity.authenticator import Credential
from rivven.identity.certificates import CertificateAuthentication, ClientCertificate, read_certificate
from rivven.identity.denied_certificates import DeniedCertificates, DeniedEntryError, parse_denied
from rivven.identity.external_principal_names import ExternalNames, LocalNames
from rivven.identity.principal_rules import NameMapping, RuleError, name_mapping
from rivven.identity.revocation_impact import unknown_authority
from rivven.identity.sessions import Sessions
from rivven.telemetry import Metrics
from rivven.tls.certificate import MalformedCertificate
from rivven_shared.names.certificates import name_key

FILE_BYTES_MAX = 32 << 20
"""The size limit of the deny-list file, which fits the maximum number of entries with issuers."""

DENIED_FILE = "auth.mtls.denied_file"

_WARNINGS_LOGGED = 20

_log = logging.getLogger("rivven.auth")


class NamedByCertificate:
    """Implements `LocalNames` when no Kafka listener accepts passwords or tokens. A certificate may then name
    a super user, because otherwise there could be none."""

    def __init__(self, local: LocalNames) -> None:
        self._local = local

    def is_user(self, name: str) -> bool:
        return self._local.is_user(name)

    def is_super_user(self, name: str) -> bool:
        return False

    def is_group(self, name: str) -> bool:
        return self._local.is_group(name)


class ClientCertificates:
    """Client certificate authentication, on the event loop. Raises StartFailed for invalid settings."""

    def __init__(
        self,
        config: Config,
        metadata: MetadataService,
        sessions: Sessions,
        names: ExternalNames,
        clock: Clock,
        metrics: Metrics,
        authorities: Callable[[], Iterable[bytes]],
    ) -> None:
        self._authorities = authorities
        self._metadata = metadata
        self._sessions = sessions
        by = configured_name_mapping(config)
        self._fixed, self._file = configured_denials(config), denied_file(config, metrics)
        self._denied = self._fixed
        if self._file is not None:
            self._watched = WatchedFiles(DENIED_FILE, self._files, self._reload, refused=self._file.problems)
            self._watched.mark()
            self._denied = self._fixed | load_initial_denials(self._file)
        if not _has_sasl_listener(config):
            names = ExternalNames(NamedByCertificate(names.local))
        self.authentication = CertificateAuthentication(
            by, config.auth.mtls_mapping.prefix, names, self.revoked
        )
        self._clock = clock
        self._metrics = metrics
        sessions.validators.append(self.authentication.still_valid)

    def watch(self, tasks: Tasks) -> None:
        """Follow the file of denied certificates."""
        if self._file is not None:
            tasks.spawn(self._watched.run(), "watch the denied certificates")

    def _files(self) -> list[Path]:
        return [] if self._file is None else [self._file.path]

    def revoked(self, credential: Credential) -> str | None:
        """Why a certificate, and anything created with it, is revoked; None if it is not."""
        return self._denied.reason(credential) or self._metadata.image.of(Revocations).reason(credential)

    def authorities(self) -> list[ClientCertificate]:
        """The certificates of the authorities that some listener trusts."""
        found = []
        for der in self._authorities():
            with suppress(MalformedCertificate):
                found.append(read_certificate(der))
        return found

    def warnings(self) -> Iterator[str]:
        """Yields a sentence for each issuer or fingerprint of the deny-list that may match no client."""
        authorities = self.authorities()
        names = [each.names.distinguished_name for each in authorities]
        known = set(map(name_key, names))
        for readings in sorted(self._denied.issuers):
            if known.isdisjoint(map(name_key, readings)):
                yield unknown_authority(readings[0], names)
        for each in authorities:
            if each.fingerprint in self._denied.fingerprints:
                yield f"sha256:{each.fingerprint} is an authority, whose clients stay valid; see ca_path"

    def log_warnings(self) -> None:
        for warning in islice(self.warnings(), _WARNINGS_LOGGED):
            _log.warning("auth.mtls: a denied certificate may match nothing: %s", warning)

    def _reload(self) -> None:
        """Load the changed file. If it cannot be read, the previous denials stay in force."""
        assert self._file is not None
        try:
            self._denied = self._fixed | _read(self._file)
        except (OSError, ValueError) as error:
            self._file.refused()
            _log.error("%s: %s; the previous list stays in use", self._file.path, error_reason(error))
            return
        self._sessions.recheck_soon(f"{self._file.path} changed")
        self.log_warnings()


def _has_sasl_listener(config: Config) -> bool:
    return any(listener.uses_sasl for listener in config.listeners)


def configured_name_mapping(config: Config) -> NameMapping:
    """Returns the configured mapping from certificate names to user names. Raises StartFailed."""
    mapping = config.auth.mtls_mapping
    try:
        return name_mapping(mapping.type, mapping.rules)
    except RuleError as error:
        raise StartFailed(
            f"auth.mtls_mapping.rules: {error}",
            "try it with: rivven tls principal-test CERT --config FILE",
            ExitCode.CONFIG,
        ) from None


def configured_denials(config: Config) -> DeniedCertificates:
    """The certificates that the configuration itself refuses. Raises StartFailed."""
    try:
        return parse_denied(config.auth.mtls.denied)
    except DeniedEntryError as error:
        raise StartFailed(
            f"auth.mtls.denied: {error}", "see docs/secure/authentication-runbooks.md", ExitCode.CONFIG
        ) from None


def denied_file(config: Config, metrics: Metrics) -> ReloadableFile | None:
    """The file that lists further denied certificates, if there is one."""
    path = config.auth.mtls.denied_file
    return None if path is None else ReloadableFile(DENIED_FILE, path, FILE_BYTES_MAX, "`# nobody`", metrics)


def load_initial_denials(file: ReloadableFile) -> DeniedCertificates:
    """Returns the denied certificates that the file lists at startup. Raises StartFailed."""
    try:
        return _read(file)
    except (OSError, ValueError) as error:
        raise StartFailed(
            f"{DENIED_FILE}: {file.path}: {error_reason(error)}",
            "see docs/secure/authentication-runbooks.md",
            ExitCode.CONFIG,
        ) from None


def _read(file: ReloadableFile) -> DeniedCertificates:
    content = file.read()
    denied = parse_denied(decode_text(content).splitlines())
    file.taken(content)
    return denied
