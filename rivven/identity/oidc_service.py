"""Loads the trusted issuers from the configuration and a watched file, keeps their keys, and ends the
sessions of removed issuers. It does not verify tokens."""

from __future__ import annotations

import importlib.util
import logging
import stat
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

from rivven.clock import Clock
from rivven.cluster.metadata.revocations import Revocations
from rivven.cluster.metadata.service import MetadataService
from rivven.config.issuers_file import parse_issuers
from rivven.config.load import CONFIG_BYTES_MAX
from rivven.config.models import Config
from rivven.config.oidc import KubernetesLoginsConfig, OidcIssuerConfig, issuers_problem, url_problem
from rivven.config.problems import ConfigError
from rivven.core.extensions import how_to_install
from rivven.core.failures import ExitCode, StartFailed
from rivven.core.followed_file import FollowedFile, why
from rivven.core.tasks import Tasks
from rivven.core.watched_files import WatchedFiles
from rivven.identity.authenticator import Credential
from rivven.identity.external_names import ExternalNames
from rivven.identity.issuers import Issuers, TrustedIssuer
from rivven.identity.jwks import Jwks
from rivven.identity.jwt_format import MalformedJwt, parse_jwt, shown
from rivven.identity.jwt_verifier import JwtVerifier
from rivven.identity.oidc_fetch import FetchFailed, KeySource, fetch_keys, own_token
from rivven.identity.service import Authentication
from rivven.identity.sessions import Sessions
from rivven.rights.authorizer import Subject
from rivven.rights.roles import RoleBinding, RoleDirectory
from rivven.telemetry import Metrics
from rivven_shared.owners import why_failed

EXTRA_MODULES = ("jwt", "httpx")
"""The import names of the packages that the `oidc` extra installs."""

ISSUERS_FILE = "auth.oidc.issuers_file"

_log = logging.getLogger("rivven.oidc")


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
        self._revoked = revoked
        self._tasks = tasks
        self._jwks = Jwks(fetch_keys, clock, tasks, metrics)
        self.verifier = JwtVerifier(self.issuers, self._jwks, names, revoked)

    def start(self, sessions: Sessions) -> None:
        """Trust the configured issuers and watch their file. Later changes end the affected sessions.

        Raises StartFailed.
        """
        watched = None
        if self._file is not None:
            path = self._file.path
            watched = WatchedFiles(ISSUERS_FILE, lambda: [path], self._reload, refused=self._file.problems)
            watched.mark()
        self._trust(*first_issuers(self._config, self._file))
        sessions.validators.append(self.session_problem)
        self.issuers.on_change.append(lambda: self._changed(sessions))
        if watched is not None:
            self._tasks.spawn(watched.run(), "follow the file of issuers")

    def session_problem(self, subject: Subject, credential: Credential) -> str | None:
        """Why a JWT session must end: its issuer was removed or reconfigured, the token was revoked, or its
        names now conflict with local ones."""
        if credential.kind != "jwt":
            return None
        problem = self.issuers.problem_of(credential) or self._revoked(credential)
        return problem or self._names.problem(subject.principal.name, subject.groups)

    def origin_problem(self, credential: Credential) -> str | None:
        """Why an API token made with this JWT is invalid: the issuer was removed or the JWT revoked."""
        return self.issuers.distrusted(credential.issuer) or self._revoked(credential)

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

    def _changed(self, sessions: Sessions) -> None:
        sessions.recheck_soon("other issuers are trusted now")

    def _reload(self) -> None:
        try:
            self._trust(*_configured(self._config, self._file))
        except ConfigError as error:
            if self._file is not None:
                self._file.refused()
            _log.error("%s: not taken over, the issuers stay as they were: %s", ISSUERS_FILE, error)
        else:
            _log.info("%s: taken over, %d issuers are trusted", ISSUERS_FILE, len(self.issuers.names()))

    def _trust(self, configured: list[OidcIssuerConfig], content: bytes) -> None:
        """Replace the trusted issuers. `content` is the file that some of them come from."""
        # Only here does a source get the broker's token, so a tenant's never has it.
        self.sources = {
            each.issuer: replace(key_source(each, self._config.insecure), token_path=each.token_path)
            for each in configured
        }
        self._jwks.follow(list(self.sources.values()))
        self.issuers.replace([trusted_issuer(issuer) for issuer in configured])
        if self._file is not None:
            self._file.taken(content)


def issuers_file(config: Config, metrics: Metrics) -> FollowedFile | None:
    """The file with more issuers, if there is one."""
    path = config.auth.oidc.issuers_file
    if path is None:
        return None
    return FollowedFile(ISSUERS_FILE, path, CONFIG_BYTES_MAX, "`issuers: []`", metrics)


def first_issuers(config: Config, file: FollowedFile | None) -> tuple[list[OidcIssuerConfig], bytes]:
    """Load the trusted issuers when the broker starts. Returns their settings and the content of the issuers
    file. Raises StartFailed.
    """
    if config.auth.oidc.given:
        _require_extra()
    if config.admin and config.admin.sso and config.admin.sso.client_secret:
        try:
            config.admin.sso.client_secret.reveal()
        except ValueError as error:
            hint = "put the secret there, or remove the key for a public client"
            raise StartFailed(f"admin.sso.client_secret: {error}", hint, ExitCode.CONFIG) from None
    try:
        return _configured(config, file)
    except ConfigError as error:
        raise StartFailed(
            f"auth.oidc: {error}",
            "correct the issuers; `rivven config check` knows the keys",
            ExitCode.CONFIG,
        ) from None


def _configured(config: Config, file: FollowedFile | None) -> tuple[list[OidcIssuerConfig], bytes]:
    """The issuers of the configuration and of the file, checked together. Raises ConfigError."""
    configured, content = list(config.auth.oidc.issuers), b""
    if file is not None:
        _check_writers(file.path)
        try:
            content = file.read()
        except (OSError, ValueError) as error:
            raise ConfigError.of(str(file.path), why(error)) from None
        configured += parse_issuers(content, str(file.path))
    if config.auth.oidc.kubernetes is not None:
        configured.append(_service_accounts(config.auth.oidc.kubernetes))
    problem = issuers_problem(configured, config.insecure, config.other_name_sources)
    if problem is not None:
        raise ConfigError.of("auth.oidc", problem)
    return configured, content


def _service_accounts(settings: KubernetesLoginsConfig) -> OidcIssuerConfig:
    """Build the issuer's settings for Kubernetes service accounts. Each Kubernetes cluster has its own issuer
    name, which is read from the broker's own token. Raises ConfigError.
    """
    try:
        claims = parse_jwt(own_token(settings.token_path)).claims
    except FetchFailed as error:
        raise ConfigError.of("kubernetes", f"{error}; is a service account's token mounted?") from None
    except MalformedJwt as error:
        raise ConfigError.of("kubernetes", f"token_path: {settings.token_path}: {error}") from None
    issuer, own = claims.get("iss"), claims.get("aud")
    if not isinstance(issuer, str) or url_problem(issuer, insecure=False):
        reason = "is no https URL, so the API server has no keys for it; use a projected token"
        raise ConfigError.of("kubernetes", f"token_path: the issuer {shown(issuer)} {reason}")
    for audience in own if isinstance(own, list) else [own]:
        if audience in settings.audiences:
            reason = "is the API server's: whoever gets a pod's usual token could log in with it"
            raise ConfigError.of("kubernetes", f"audiences: {shown(audience)} {reason}")
    return settings.as_issuer(issuer)


def _check_writers(path: Path) -> None:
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
    services.bearer.jwts = oidc.verifier
    if services.tokens is not None:
        services.tokens.origins["jwt"] = oidc.origin_problem
    return oidc
