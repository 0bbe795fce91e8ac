"""The JWTs of tenants: those of their identity providers, and those that the broker issues in exchange.

A provider's JWT is verified by the tenant that the login selects, because tenants may share an issuer. An
exchanged token names its tenant, whose key must have signed it, and is valid only while its origin is.
"""

from __future__ import annotations

import hashlib
import hmac
from contextlib import suppress
from dataclasses import replace
from functools import lru_cache, partial

from rivven.api.realm_security import LiveRealms, Realm
from rivven.clock import Clock
from rivven.cluster.metadata.image import ImageReplaced
from rivven.cluster.metadata.service import MetadataService
from rivven.cluster.metadata.tenants.idp_issuers import (
    IdpIssuer,
    IdpIssuerDeleted,
    IdpIssuers,
    SigningGenerations,
)
from rivven.core.tasks import Tasks
from rivven.features.tenants.exchanged_tokens import (
    EXCHANGED,
    issuer_of,
    issuing_tenant,
    read_token,
    write_token,
)
from rivven.features.tenants.issuer_guard import IssuerGuard
from rivven.features.tenants.issuers import TenantIssuers
from rivven.features.tenants.signing_keys import TenantKeySet, base64url
from rivven.identity.authenticator import Authenticated, Credential, Deferred, Entropy, Rejected, Step
from rivven.identity.external_principal_names import ExternalNames
from rivven.identity.oidc.jwks import Jwks
from rivven.identity.oidc.jwt_claims import ClaimRefused
from rivven.identity.oidc.jwt_format import MalformedJwt, UnverifiedJwt, parse_jwt, quote_untrusted
from rivven.identity.oidc.jwt_verifier import Finish, Verdict
from rivven.identity.sessions import Sessions
from rivven.identity.tokens.token_authentication import in_ranges
from rivven.keys.secret_rotation import SigningSecret
from rivven.protocol.namespaces import tenant_of
from rivven.rights.authorizer import Subject
from rivven.types import GroupSets, Principal

KEY_SETS_KEPT = 1_024
"""The number of tenants' key sets that are cached. Deriving one again takes 0.2 ms."""


class TenantJwts:
    """Verifies and signs tenants' JWTs, on the event loop. Created with the first tenant."""

    def __init__(
        self,
        live: LiveRealms,
        metadata: MetadataService,
        secret: SigningSecret,
        guard: IssuerGuard,
        sessions: Sessions,
        *,
        clock: Clock,
        tasks: Tasks,
        entropy: Entropy,
        insecure: bool,
    ) -> None:
        self.live = live
        self._metadata = metadata
        self._secret = secret
        self._guard = guard
        self._sessions = sessions
        self._clock = clock
        self._tasks = tasks
        self._entropy = entropy
        self._insecure = insecure
        self._derive = lru_cache(KEY_SETS_KEPT)(TenantKeySet)

    # -- following a realm -----------------------------------------------------------------------------------

    def on_realm_built(self, realm: Realm) -> None:
        if realm.tenant is realm:
            # No metrics observer, because its label would be a text that the tenant chooses.
            jwks = Jwks(self._guard.for_tenant(), self._clock, self._tasks)
            made = realm.parts[TenantIssuers] = TenantIssuers(
                realm.metadata, realm.external_names, jwks, self._insecure
            )
            made.issuers.of_exchanged_tokens = self._issuer(realm.name)
            realm.authentication.issuers = made.issuers
            assert realm.authentication.tokens is not None
            realm.authentication.tokens.origins["jwt"] = made.origin_problem
            made.verifier.on_login.append(realm.tokens.owners.logged_in)
            realm.validators += [made.session_problem, self._session_problem]
            realm.metadata.on_commit(partial(self._on_commit, realm))
        realm.roles.replace_issuer_bindings(_issuers(realm).bindings)

    def _on_commit(self, tenant: Realm, events: tuple[object, ...]) -> None:
        issuers = _issuers(tenant)
        if not tenant.active:
            issuers.pause_refresh()
        if not any(isinstance(event, IdpIssuer | IdpIssuerDeleted | ImageReplaced) for event in events):
            return
        before = issuers.bindings
        issuers.read()
        self._sessions.recheck_soon("")  # The commit's own recheck may have run before this listener.
        if issuers.bindings != before:
            for realm in self.live.built.values():
                if realm.tenant is tenant:
                    realm.roles.replace_issuer_bindings(issuers.bindings)
                    realm.changes.count += 1

    # -- logging in ------------------------------------------------------------------------------------------

    def verify(
        self, text: str, selected: str, host: str, now_ms: int, finish: Finish
    ) -> Step | Deferred | None:
        """Verifies a JWT that logs in to a tenant. Returns None if the login names no tenant, so that the
        operator's identity providers verify it. Implements `realms.JwtCheck`.
        """
        with suppress(MalformedJwt):
            jwt = parse_jwt(text)
            if (named := issuing_tenant(jwt)) is not None:
                return finish(self._verify_exchanged_token(jwt, named, selected, host, now_ms))
        if not selected:
            return None
        realm = self.live.of(tenant_of(selected))
        if realm is None or not realm.active:
            return finish(Rejected(f"there is no active tenant {quote_untrusted(tenant_of(selected))}"))
        return _issuers(realm).verify(
            text, host, now_ms, lambda verdict: finish(_assign_to_realm(verdict, selected))
        )

    def _verify_exchanged_token(
        self, jwt: UnverifiedJwt, tenant: str, selected: str, host: str, now_ms: int
    ) -> Verdict:
        if not self._secret.value:
            return Rejected("an exchanged token, but this broker has signed none")
        try:
            identity = read_token(jwt, self.keys(tenant), self._issuer(tenant), now_ms)
        except ClaimRefused as error:
            return Rejected(str(error))
        if names := self._external_names(identity.principal, identity.credential):
            groups = names.split_groups(identity.groups)
            identity = replace(identity, groups=groups.granting, owner_groups=groups.owner_groups)
        subject = Subject(identity.principal, host, groups=identity.groups)
        limits = identity.owner_groups + self._owner_groups(subject, identity.credential)
        if owner_groups := tuple(dict.fromkeys(limits)):
            identity = replace(identity, owner_groups=owner_groups)
            subject = replace(subject, owner_groups=owner_groups)
        if problem := self._session_problem(subject, identity.credential):
            return Rejected(problem)
        if identity.principal.realm == tenant == tenant_of(selected):
            return _assign_to_realm(
                identity, selected
            )  # A tenant-wide token is valid in each of its namespaces.
        return identity

    def _external_names(self, principal: Principal, credential: Credential) -> ExternalNames | None:
        """Returns the rules for the names of a token that was exchanged for a JWT, and None for any other."""
        tenant, origin = self.live.of(tenant_of(principal.realm)), credential.origin
        if tenant is None or origin is None or origin.kind != "jwt":
            return None
        return tenant.external_names

    def _has_present_owner_groups(self, subject: Subject, credential: Credential) -> bool:
        present = set(self._owner_groups(subject, credential))
        if names := self._external_names(subject.principal, credential):
            # The token's own groups limit it too, while one of them is deny-only.
            present.update(each for each in subject.owner_groups if names.split_groups(each).deny_only)
        return present == set(subject.owner_groups)

    def _owner_groups(self, subject: Subject, credential: Credential) -> GroupSets:
        """The groups that limit an exchanged token: those that limit its API token, or a newer JWT's."""
        tenant, origin = self.live.of(tenant_of(subject.principal.realm)), credential.origin
        if tenant is None or origin is None or origin.kind == "password":
            return ()
        if origin.kind == "token":
            tokens = tenant.authentication.tokens
            assert tokens is not None
            token = tokens.lookup(origin.id)
            return () if token is None else tokens.owner_groups(token)
        login = tenant.tokens.owners.groups_seen_here(subject.principal)
        if login is None or login.stated_at_ms < (origin.issued_at_ms or 0):
            return ()
        return () if set(login.latest) == set(subject.groups) else (login.latest,)

    def _session_problem(self, subject: Subject, credential: Credential) -> str | None:
        if credential.kind != EXCHANGED:
            return None
        realm, origin = self.live.of(subject.principal.realm), credential.origin
        assert origin is not None
        if realm is None or credential.version not in (0, self._short_hmac(f"namespace {realm.number}")):
            return "the namespace of the exchanged token is gone"
        if credential.serial not in self.keys(realm.tenant.name).by_kid:
            return "the key that signed the exchanged token was dropped"
        if revoked := _issuers(realm).revoked(replace(credential, kind="jwt")):
            return f"the exchanged token is {revoked}"
        problem = self._origin_problem(realm.tenant, subject, origin)
        if problem is None and not self._has_present_owner_groups(subject, credential):
            return "the groups of the exchanged token's owner have changed"
        return problem and f"the origin of the exchanged token: {problem}"

    def _origin_problem(self, tenant: Realm, subject: Subject, origin: Credential) -> str | None:
        if origin.kind == "token":
            tokens = tenant.authentication.tokens
            assert tokens is not None
            token = tokens.lookup(origin.id)
            if token is not None and not in_ranges(subject.host, token.allowed_cidrs):
                return f"the API token is not allowed from {subject.host}"
            return tokens.no_longer_valid(origin, subject.groups, self._clock.now_ms())
        if origin.version != self._credential_version(tenant, origin):
            return "the user's password or the issuer was changed or deleted"
        if origin.kind == "jwt":
            return _issuers(tenant).identity_problem(subject, origin)
        user = tenant.users.find(origin.id)
        return tenant.users.no_longer_valid(
            replace(origin, version=user.version if user else 0), subject.groups
        )

    def _credential_version(self, tenant: Realm, origin: Credential) -> int:
        """Returns the version of the credential that a token was exchanged for, in a form that is the same on
        all nodes. `Credential.version` is only a per-process counter for a password.
        """
        image = tenant.metadata.image
        if origin.kind == "jwt":
            issuer = image.of(IdpIssuers).by_name.get(origin.issuer)
            return 0 if issuer is None else issuer.revision
        if origin.kind == "password":
            keys = sorted(verifier.stored_key.hex() for verifier in image.scram_credentials(origin.id))
            return self._short_hmac(f"password {keys}")
        return origin.version

    def _short_hmac(self, text: str) -> int:
        """Returns an HMAC of the text, cut to 48 bits so that every JSON parser reads it exactly."""
        return int.from_bytes(hmac.digest(self._secret.value, text.encode(), "sha256")[:6])

    # -- signing ---------------------------------------------------------------------------------------------

    def keys(self, tenant: str) -> TenantKeySet:
        """Returns a tenant's signing keys. An unknown tenant gets decoy keys, against enumeration."""
        realms = self._metadata.image.realms
        found = realms.tenants.get(tenant)
        now = SigningGenerations() if found is None else realms.images[tenant].of(IdpIssuers).generations
        owner = hashlib.sha256(ascii(tenant).encode()).hexdigest() if found is None else found.number
        return self._derive(self._secret.value, owner, now.current, now.oldest)

    def sign(self, realm: Realm, identity: Authenticated, now_ms: int) -> tuple[str, str]:
        """Returns a new signed token for the tenant or namespace `realm`, and the token's id. `identity`
        gives the token's scope and expiry, and the credential that it is exchanged for.
        """
        tenant, origin = realm.tenant, identity.credential
        credential = Credential(
            kind=EXCHANGED,
            id=base64url(self._entropy(16)),
            version=0 if realm is tenant else self._short_hmac(f"namespace {realm.number}"),
            issuer=self._issuer(tenant.name),
            issued_at_ms=now_ms,
            origin=replace(origin, version=self._credential_version(tenant, origin)),
        )
        principal = replace(identity.principal, realm=realm.name)
        made = replace(identity, principal=principal, credential=credential)
        return write_token(self.keys(tenant.name).current, made), credential.id

    def _issuer(self, tenant: str) -> str:
        return issuer_of(self._metadata.image.cluster_id, tenant)


def _issuers(realm: Realm) -> TenantIssuers:
    issuers: TenantIssuers = realm.tenant.parts[TenantIssuers]
    return issuers


def _assign_to_realm(verdict: Verdict, realm: str) -> Verdict:
    if isinstance(verdict, Rejected):
        return verdict
    return replace(verdict, principal=replace(verdict.principal, realm=realm))
