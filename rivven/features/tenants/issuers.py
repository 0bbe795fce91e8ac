"""Verifies the JWTs of one tenant's identity providers. No key is fetched before a login needs one."""

from __future__ import annotations

import logging
from collections.abc import Sequence
from contextlib import suppress
from functools import partial

from msgspec import structs

from rivven.cluster.metadata.revocations import Revocations
from rivven.cluster.metadata.service import MetadataService
from rivven.cluster.metadata.tenants.idp_issuers import IdpIssuer, IdpIssuers
from rivven.config.oidc import OidcIssuerConfig, split_url, url_problem
from rivven.errors import ErrorCode, InvalidRequest, RivvenError
from rivven.features.tenants.issuer_guard import IssuerGuard
from rivven.identity.authenticator import Credential, Deferred, Step
from rivven.identity.external_principal_names import ExternalNames
from rivven.identity.oidc.issuers import Issuers
from rivven.identity.oidc.jwks import Jwks
from rivven.identity.oidc.jwt_verifier import Finish, JwtVerifier
from rivven.identity.oidc.oidc_fetch import KeySource
from rivven.identity.oidc.oidc_service import key_source, missing_modules, trusted_issuer
from rivven.rights.authorizer import Subject
from rivven.rights.roles import RoleBinding
from rivven_shared.extras import how_to_install

_log = logging.getLogger("rivven.oidc")


def issuer_settings(issuer: IdpIssuer) -> OidcIssuerConfig:
    """Converts a stored issuer to its settings, without validating again. It never has a `ca_path`."""
    return OidcIssuerConfig.model_construct(**structs.asdict(issuer))


def check_issuer(issuer: IdpIssuer, networks: Sequence[str], insecure: bool) -> None:
    """Raises RivvenError if the issuer's keys could never be fetched. Host names are not resolved, because
    the result would tell the tenant which hosts the operator has.
    """
    if missing_modules():
        reason = f"identity providers need the extra oidc; the operator installs it: {how_to_install('oidc')}"
        raise RivvenError(reason, ErrorCode.SECURITY_DISABLED)
    url = issuer_settings(issuer).document_url
    if problem := url_problem(url, insecure):
        raise InvalidRequest(f"{url} {problem}")
    with suppress(ValueError):
        if not IssuerGuard(networks).permits(split_url(url).hostname or ""):
            raise InvalidRequest(f"{url}: the address must be public, or in tenants.issuer_networks")


def _revocation_reason(metadata: MetadataService, issuers: Issuers, credential: Credential) -> str | None:
    revocations = metadata.image.of(Revocations)
    return next(filter(None, map(revocations.reason, issuers.credential_aliases(credential))), None)


class TenantIssuers:
    """One tenant's identity providers, on the event loop. `metadata` is the tenant's view of the metadata."""

    def __init__(self, metadata: MetadataService, names: ExternalNames, jwks: Jwks, insecure: bool) -> None:
        self._metadata = metadata
        self._names = names
        self._jwks = jwks
        self._insecure = insecure
        self._sources: list[KeySource] = []
        self._fetching = False
        self.issuers = Issuers()
        self.revoked = partial(_revocation_reason, metadata, self.issuers)
        """Returns why a credential is revoked, or None. A method would form a cycle with `verifier`."""
        self.verifier = JwtVerifier(self.issuers, jwks, names, self.revoked)
        self.bindings: tuple[RoleBinding, ...] = ()
        """The roles that the issuers give to groups, in the tenant and in each of its namespaces."""
        self.read()

    def read(self) -> None:
        """Reloads the issuers and their role bindings from the metadata."""
        stored = self._metadata.image.of(IdpIssuers).by_name.values()
        settings = [(issuer_settings(issuer), issuer.ca_pem) for issuer in stored]
        if settings and missing_modules():
            _log.warning("a tenant's identity providers need the extra oidc: %s", how_to_install("oidc"))
        self._sources = [key_source(each, self._insecure, ca_pem) for each, ca_pem in settings]
        self.issuers.replace([trusted_issuer(each) for each, _ in settings])
        self.bindings = tuple(
            RoleBinding(role, f"Group:{group}", "issuer", issuer)
            for group, role, issuer in self.issuers.group_roles()
        )
        if self._fetching:
            self._jwks.follow(self._sources)

    def pause_refresh(self) -> None:
        """Stops refreshing the issuers' keys until the next login."""
        self._fetching = False
        self._jwks.follow(())

    def verify(self, text: str, host: str, now_ms: int, finish: Finish) -> Step | Deferred:
        if not self._fetching:
            self._fetching = True
            self._jwks.follow(self._sources)
        return self.verifier.verify(text, host, now_ms, finish)

    def session_problem(self, subject: Subject, credential: Credential) -> str | None:
        """Returns why a session that logged in with a provider's JWT must end, or None."""
        if credential.kind != "jwt":
            return None
        return self.issuers.problem_of(credential) or self.identity_problem(subject, credential)

    def identity_problem(self, subject: Subject, credential: Credential) -> str | None:
        return self.origin_problem(credential) or self._names.problem(subject.principal.name, subject.groups)

    def origin_problem(self, credential: Credential) -> str | None:
        """Returns why a token that was obtained with this JWT is no longer valid, or None."""
        return self.issuers.distrust_reason(credential.issuer) or self.revoked(credential)
