"""Loads the trusted issuers from the configuration, a watched file and the broker's own Kubernetes token,
keeps their keys, and ends the sessions of removed issuers. It does not verify tokens."""

from __future__ import annotations

import importlib.util
import logging
import stat
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

from rivven.clock import Clock
from rivven.cluster.metadata.revocations import Revocations
from rivven.cluster.metadata.service import MetadataService
from rivven.config.errors import ConfigError
from rivven.config.issuers_file import parse_issuers
from rivven.config.load import CONFIG_BYTES_MAX
from rivven.config.models import Config
from rivven.config.oidc import OidcIssuerConfig, issuers_problem
from rivven.core.plugin_lookup import how_to_install
from rivven.core.reloadable_file import ReloadableFile, error_reason
from rivven.core.start_failures import ExitCode, StartFailed
from rivven.core.tasks import Tasks
from rivven.core.watched_files import WatchedFiles
from rivven.identity.authentication_setup import Authentication
from rivven.identity.authenticator import Credential
from rivven.identity.external_principal_names import ExternalNames
from rivven.identity.oidc.issuers import Issuers, TrustedIssuer
from rivven.identity.oidc.jwks import Jwks
from rivven.identity.oidc.jwt_verifier import JwtVerifier
from rivven.identity.oidc.oidc_fetch import KeySource, fetch_keys
from rivven.identity.oidc.service_accounts import ClusterIssuers, own_issuer
from rivven.identity.sessions import Sessions
from rivven.rights.authorizer import Subject
from rivven.rights.roles import RoleBinding, RoleDirectory
from rivven.telemetry import Metrics
from rivven_shared.file_owners import why_failed

EXTRA_MODULES = ("jwt", "httpx")
"""The import names of the packages that the `oidc` extra installs."""

ISSUERS_FILE = "auth.oidc.issuers_file"
OWN_TOKEN = "auth.oidc.kubernetes.token_path"  # noqa: S105

_log = logging.getLogger("rivven.oidc")


class FirstIssuers(NamedTuple):
    """What a broker trusts at its start."""

    listed: list[OidcIssuerConfig]
    """The issuers of the configuration and of the issuers file."""
    file_content: bytes
    of_kubernetes: str | None
    """The issuer in the broker's own token, if service accounts may log in."""


class Oidc:
    """The identity providers of one broker. Belongs to the event loop.

    `revoked` says why a single token is revoked; `roles` receives the roles of the groups.
    """

    def __init__(
        self,
        config: Config,
        *,
        names: ExternalNames,
        revoked: Callable[[Credential], str | None],
        clock: Clock,
        tasks: Tasks,
        metrics: Metrics,
        roles: RoleDirectory,
    ) -> None:
        self.issuers = Issuers()
        self.issuers.on_change.append(self._bind_roles)
        self.sources: dict[str, KeySource] = {}
        """The key source of each trusted issuer, by issuer name."""
        self._roles = roles
        self._config = config
        self._file = issuers_file(config, metrics)
        self._names = names
        self._listed: list[OidcIssuerConfig] = []
        self._cluster: ClusterIssuers | None = None
        self._own_token_problems: list[str] = []
        self._revocation_of = revoked
        self._clock = clock
        self._tasks = tasks
        self._jwks = Jwks(fetch_keys, clock, tasks, metrics)
        self.verifier = JwtVerifier(self.issuers, self._jwks, names, self._revocation_reason)

    def start(self, sessions: Sessions) -> None:
        """Trust the configured issuers and watch their files. Later changes end the affected sessions.

        Raises StartFailed.
        """
        watchers = self._watchers()
        for watcher in watchers:
            watcher.mark()
        first = load_initial_issuers(self._config, self._file)
        kubernetes = self._config.auth.oidc.kubernetes
        if kubernetes is not None and first.of_kubernetes is not None:
            self._cluster = ClusterIssuers(
                kubernetes,
                first.of_kubernetes,
                data_dir=self._config.data_dir,
                clock=self._clock,
                tasks=self._tasks,
                changed=self._update_trusted_issuers,
            )
            self.issuers.of_kubernetes = self._cluster.names
            self._cluster.resume()
        self._replace_listed_issuers(first.listed, first.file_content)
        sessions.validators.append(self.session_problem)
        self.issuers.on_change.append(lambda: self._on_issuers_changed(sessions))
        for watcher in watchers:
            self._tasks.spawn(watcher.run(), "follow a file that names issuers")

    def session_problem(self, subject: Subject, credential: Credential) -> str | None:
        """Why a JWT session must end: its issuer was removed or reconfigured, the token was revoked, or its
        names now conflict with local ones."""
        if credential.kind != "jwt":
            return None
        problem = self.issuers.problem_of(credential) or self._revocation_reason(credential)
        return problem or self._names.problem(subject.principal.name, subject.groups)

    def origin_problem(self, credential: Credential) -> str | None:
        """Why an API token made with this JWT is invalid: the issuer was removed or the JWT revoked."""
        return self.issuers.distrust_reason(credential.issuer) or self._revocation_reason(credential)

    def key_fetch_problems(self) -> list[str]:
        """Returns a line for each of the operator's issuers whose keys cannot be fetched."""
        failing = (issuer for issuer in self._jwks.failing() if issuer in self.sources)
        return [f"the keys of {issuer} cannot be fetched" for issuer in failing]

    def _bind_roles(self) -> None:
        """Give groups their roles. A role that does not exist is reported and grants nothing."""
        self._roles.replace_issuer_bindings(
            tuple(
                RoleBinding(role, f"Group:{group}", "issuer", issuer)
                for group, role, issuer in self.issuers.group_roles()
            )
        )
        for group, role, issuer in self.issuers.group_roles():
            if self._roles.find(role) is None:
                _log.warning(
                    "issuer %s: the group %s has the role %s, which does not exist", issuer, group, role
                )

    def _on_issuers_changed(self, sessions: Sessions) -> None:
        sessions.recheck_soon("the trusted issuers have changed")

    def _revocation_reason(self, credential: Credential) -> str | None:
        return next(filter(None, map(self._revocation_of, self.issuers.credential_aliases(credential))), None)

    def _watchers(self) -> list[WatchedFiles]:
        """Each file has its own watcher, so that a fault in one holds up no change of the other."""
        watchers = []
        if (file := self._file) is not None:
            watchers.append(
                WatchedFiles(ISSUERS_FILE, lambda: [file.path], self._reload_file, refused=file.problems)
            )
        if (kubernetes := self._config.auth.oidc.kubernetes) is not None:
            watchers.append(
                WatchedFiles(
                    OWN_TOKEN,
                    lambda: [kubernetes.token_path],
                    self._reload_own_token,
                    refused=lambda: self._own_token_problems,
                )
            )
        return watchers

    def _reload_file(self) -> None:
        try:
            listed, content = _listed_issuers(self._config, self._file)
            _check_issuers_compatible(self._config, listed, self._cluster.current if self._cluster else None)
        except ConfigError as error:
            if self._file is not None:
                self._file.refused()
            _log.error("%s: not reloaded, so the trusted issuers are unchanged: %s", ISSUERS_FILE, error)
        else:
            self._replace_listed_issuers(listed, content)
            _log.info("%s: reloaded, %d issuers are trusted", ISSUERS_FILE, len(self.issuers.names()))

    def _reload_own_token(self) -> None:
        if self._cluster is None:
            return
        try:
            issuer = own_issuer(self._cluster.settings)
            _check_issuers_compatible(self._config, self._listed, issuer)
        except ConfigError as error:
            problem = f"{OWN_TOKEN}: not reloaded, so the trusted issuers are unchanged: {error}"
            self._own_token_problems = [problem]
            _log.error("%s", problem)
        else:
            self._own_token_problems = []
            self._cluster.set_current_issuer(issuer)

    def _replace_listed_issuers(self, listed: list[OidcIssuerConfig], content: bytes) -> None:
        """Replace the listed issuers. `content` is the file that some of them come from."""
        self._listed = listed
        self._update_trusted_issuers()
        if self._file is not None:
            self._file.taken(content)

    def _update_trusted_issuers(self) -> None:
        """Trust exactly the listed issuers and those of the Kubernetes cluster."""
        trusted = {each.issuer: each for each in self._listed}
        if self._cluster is not None:
            for each in self._cluster.as_issuers():
                # If the operator lists a former issuer of the cluster, those settings hold.
                trusted.setdefault(each.issuer, each)
        # Only here does a source get the broker's token, so a tenant's never has it.
        self.sources = {
            name: replace(key_source(each, self._config.insecure), token_path=each.token_path)
            for name, each in trusted.items()
        }
        self._jwks.follow(list(self.sources.values()))
        self.issuers.replace([trusted_issuer(each) for each in trusted.values()])


def issuers_file(config: Config, metrics: Metrics) -> ReloadableFile | None:
    """The file with more issuers, if there is one."""
    path = config.auth.oidc.issuers_file
    if path is None:
        return None
    return ReloadableFile(ISSUERS_FILE, path, CONFIG_BYTES_MAX, "`issuers: []`", metrics)


def load_initial_issuers(config: Config, file: ReloadableFile | None) -> FirstIssuers:
    """Load the trusted issuers when the broker starts. Raises StartFailed."""
    if config.auth.oidc.given:
        _require_extra()
    if config.admin and config.admin.sso and config.admin.sso.client_secret:
        try:
            config.admin.sso.client_secret.reveal()
        except ValueError as error:
            hint = "put the secret there, or remove the key for a public client"
            raise StartFailed(f"admin.sso.client_secret: {error}", hint, ExitCode.CONFIG) from None
    try:
        listed, content = _listed_issuers(config, file)
        kubernetes = config.auth.oidc.kubernetes
        of_kubernetes = None if kubernetes is None else own_issuer(kubernetes)
        _check_issuers_compatible(config, listed, of_kubernetes)
    except ConfigError as error:
        raise StartFailed(
            f"auth.oidc: {error}",
            "correct the issuers; `rivven config check` knows the keys",
            ExitCode.CONFIG,
        ) from None
    return FirstIssuers(listed, content, of_kubernetes)


def _listed_issuers(config: Config, file: ReloadableFile | None) -> tuple[list[OidcIssuerConfig], bytes]:
    """The issuers of the configuration and of the file, and the file's content. Raises ConfigError."""
    configured, content = list(config.auth.oidc.issuers), b""
    if file is not None:
        _check_not_world_writable(file.path)
        try:
            content = file.read()
        except (OSError, ValueError) as error:
            raise ConfigError.of(str(file.path), error_reason(error)) from None
        configured += parse_issuers(content, str(file.path))
    return configured, content


def _check_issuers_compatible(
    config: Config, listed: list[OidcIssuerConfig], of_kubernetes: str | None
) -> None:
    """Raises ConfigError if the listed issuers and the current one of Kubernetes cannot all be trusted."""
    issuers = list(listed)
    if config.auth.oidc.kubernetes is not None and of_kubernetes is not None:
        issuers.append(config.auth.oidc.kubernetes.as_issuer(of_kubernetes))
    problem = issuers_problem(
        issuers, config.insecure, config.other_name_sources, config.auth.password_provider
    )
    if problem is not None:
        raise ConfigError.of("auth.oidc", problem)


def _check_not_world_writable(path: Path) -> None:
    """Raises ConfigError if everybody can write the file, because it controls who may log in."""
    try:
        mode = path.stat().st_mode
    except OSError as error:
        raise ConfigError.of(str(path), why_failed(error)) from None
    if mode & stat.S_IWOTH:
        raise ConfigError.of(str(path), f"every user of this machine may change the file: chmod o-w {path}")


def missing_modules() -> list[str]:
    return [name for name in EXTRA_MODULES if importlib.util.find_spec(name) is None]


def _require_extra() -> None:
    if missing := missing_modules():
        raise StartFailed(
            f"auth.oidc: needs the Python modules {', '.join(missing)}",
            how_to_install("oidc"),
            ExitCode.CONFIG,
        )


def trusted_issuer(settings: OidcIssuerConfig) -> TrustedIssuer:
    """Convert an issuer's settings to the form that the verifier uses."""
    return TrustedIssuer(
        issuer=settings.issuer,
        audiences=frozenset(settings.audiences),
        algorithms=frozenset(settings.algorithms),
        token_types=frozenset(kind.lower() for kind in settings.token_types),
        clock_skew_ms=settings.clock_skew_secs * 1000,
        principal_claim=settings.principal_claim,
        groups_claim=settings.groups_claim,
        prefix=settings.prefix,
        group_prefix=settings.own_group_prefix,
        group_roles=tuple(settings.group_roles.items()),
        prefix_in_claim=settings.prefix_in_claim,
    )


def key_source(settings: OidcIssuerConfig, insecure: bool, ca_pem: str | None = None) -> KeySource:
    return KeySource(
        issuer=settings.issuer,
        url=settings.document_url,
        discovery=settings.jwks_url is None,
        ca_path=settings.ca_path,
        insecure=insecure,
        refresh_s=float(settings.jwks_refresh_secs),
        ca_pem=ca_pem,
    )


def start_oidc(
    config: Config,
    authentication: Authentication,
    metadata: MetadataService,
    sessions: Sessions,
    *,
    clock: Clock,
    tasks: Tasks,
    metrics: Metrics,
    roles: RoleDirectory,
) -> Oidc:
    """Start accepting bearer tokens of the configured identity providers.

    Raises StartFailed.
    """
    oidc = Oidc(
        config,
        names=authentication.external_names,
        revoked=lambda credential: metadata.image.of(Revocations).reason(credential),
        clock=clock,
        tasks=tasks,
        metrics=metrics,
        roles=roles,
    )
    oidc.start(sessions)
    services = authentication.services
    services.issuers = oidc.issuers
    services.bearer.jwts = oidc.verifier
    if services.tokens is not None:
        services.tokens.origins["jwt"] = oidc.origin_problem
    return oidc
