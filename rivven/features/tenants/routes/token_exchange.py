"""The routes that exchange a tenant's credentials for short-lived tokens, and those of the signing keys.

The dispatch has checked the credential before a handler runs. Only the console reads cookies.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Annotated, Literal

from pydantic import BaseModel, Field

from rivven.api.permissions import Open, Permission, Reach, Self_
from rivven.audit.events import Fact
from rivven.cluster.metadata.tenants.idp_issuers import RotateSigningKey
from rivven.core.permission_actions import WordError
from rivven.features.tenants.start import TenantsFeature
from rivven.http.admin.authentication import unauthenticated_problem
from rivven.http.admin.oauth import ACCESS_TOKEN, OAuthProblem, TokenForm
from rivven.http.admin.problem_details import Problem, not_found
from rivven.http.admin.routes import AdminRequest, AnyRoute, Input, Route
from rivven.http.admin.services import AdminServices
from rivven.identity.oidc.jwt_format import TOKEN_CHARACTERS_MAX
from rivven.types import Operation

if TYPE_CHECKING:
    from rivven.features.tenants.jwt import TenantJwts
    from rivven.features.tenants.token_exchange import Wish

TENANT = "/v1/tenants/{tenant}"

EXCHANGED_SECONDS_MAX = 900

Words = Annotated[list[Annotated[str, Field(max_length=1_200)]], Field(max_length=100)]


class ExchangeRequest(Input):
    """The most permissions that the token should have. Without either list, it gets all of the caller's."""

    requested: Words | None = Field(default=None, description="Actions, such as stream.publish.")
    resources: Words | None = Field(default=None, description="Objects, such as namespace:acme/prod.")


class AccessToken(BaseModel):
    """A JWT for Kafka's OAUTHBEARER and for the header Authorization."""

    access_token: str
    token_type: Literal["Bearer"] = "Bearer"  # noqa: S105 - a name
    expires_in: int = Field(description="Seconds.")
    scope: str = Field(description="The requested words if all were granted, or else what the token has.")
    issued_token_type: str = ACCESS_TOKEN


class ExchangedToken(AccessToken):
    """An exchanged token, which `access_token` and `felix_token` both hold."""

    felix_token: str


class PublicKeySet(BaseModel):
    """The previous, the current and the next signing key (RFC 7517)."""

    keys: list[dict[str, str]]


class SigningRotation(Input):
    """The options of a rotation of a tenant's token-signing key."""

    now: bool = Field(default=False, description="Drop the earlier keys at once, and with them their tokens.")


class SigningKeyInfo(BaseModel):
    """The key that signs the tenant's exchanged tokens from now on."""

    kid: str
    generation: int


class ExchangeRoutes:
    def __init__(self, services: AdminServices, feature: TenantsFeature) -> None:
        self._services, self._feature = services, feature

    async def exchange(self, call: AdminRequest[ExchangeRequest | None]) -> ExchangedToken:
        from rivven.features.tenants.token_exchange import requested_permissions

        body = call.body or ExchangeRequest()
        actions, objects = body.requested or (), body.resources or ()
        try:
            made = await self._issue(call, requested_permissions(actions, objects), [*actions, *objects])
        except WordError as error:
            raise Problem(422, str(error)) from None
        return ExchangedToken(**dict(made), felix_token=made.access_token)

    async def token(self, call: AdminRequest[TokenForm]) -> AccessToken:
        from rivven.features.tenants.token_exchange import parse_oauth_scope

        try:
            return await self._issue(
                call, parse_oauth_scope(call.body.scope, call.body.resources), call.body.scope
            )
        except WordError as error:
            raise OAuthProblem(400, "invalid_scope", str(error)) from None

    async def _issue(
        self, call: AdminRequest, wishes: Sequence[Wish], requested: Sequence[str]
    ) -> AccessToken:
        """Issues an exchanged token. Raises WordError, or a problem that suits both token routes."""
        from rivven.features.tenants.token_exchange import narrow_realm_and_scope, oauth_scope

        identity, tenant = call.identity, call.realm
        assert tenant is not None
        if identity.credential.kind not in ("jwt", "token", "password"):
            raise Problem(403, "only a provider's JWT, an API token or a password can be exchanged")
        jwts = await self._token_signer()
        # The credential may have been revoked during the waits since its check.
        subject, now_ms = replace(call.subject, principal=identity.principal), self._services.clock.now_ms()
        ends_s = now_ms // 1000 + EXCHANGED_SECONDS_MAX
        if identity.expires_at_ms is not None:
            ends_s = min(ends_s, identity.expires_at_ms // 1000)
        ended = any(check(subject, identity.credential) for check in tenant.validators)
        if ended or not tenant.active or ends_s * 1000 <= now_ms:
            raise unauthenticated_problem()
        found = narrow_realm_and_scope(jwts.live, subject, wishes)
        if found is None:
            raise OAuthProblem(403, "invalid_scope", "you hold none of the permissions that you ask for")
        realm, scope = found.realm, found.scope
        text, token_id = jwts.sign(realm, replace(identity, scope=scope, expires_at_ms=ends_s * 1000), now_ms)
        if len(text) > TOKEN_CHARACTERS_MAX:
            raise WordError(
                f"With its groups the token would have more than {TOKEN_CHARACTERS_MAX} characters."
            )
        call.made = f"exchanged-token:{token_id}"
        call.outcome = {"realm": realm.name, "perms": list(scope), "expires_at_ms": ends_s * 1000}
        granted = oauth_scope(found, wishes, requested)
        return AccessToken(access_token=text, expires_in=ends_s - now_ms // 1000, scope=granted)

    async def key_set(self, call: AdminRequest) -> PublicKeySet:
        keys = (await self._token_signer()).keys(call.path["tenant"])
        return PublicKeySet(keys=[key.jwk for key in keys.by_kid.values()])

    async def rotate(self, call: AdminRequest[SigningRotation | None]) -> SigningKeyInfo:
        assert call.realm is not None
        command = RotateSigningKey(call.body is not None and call.body.now)
        if call.dry_run:  # It must not make the signing secret, and its answer has no body.
            return SigningKeyInfo(
                kid="", generation=(await call.submit(call.realm.metadata, command)).current
            )
        jwts = await self._token_signer()
        rotated = await call.submit(call.realm.metadata, command)
        return SigningKeyInfo(kid=jwts.keys(call.realm.name).current.kid, generation=rotated.current)

    async def _token_signer(self) -> TenantJwts:
        services = self._services
        jwts = self._feature.jwts
        if jwts is None:
            raise not_found("this broker has no tenants")
        if await services.broker_secrets.make_signing_secret() and services.membership is not None:
            await services.membership.unheard()  # Wait for all nodes: the first token may be used at any.
        return jwts


def _audit_details(call: AdminRequest) -> dict[str, Fact]:
    origin, body = call.identity.credential, call.body
    facts: dict[str, Fact] = {"operation": "exchange", "origin": origin.kind, "origin_id": origin.id}
    if isinstance(body, TokenForm):
        facts["grant_type"] = body.grant_type
    return facts | dict(call.outcome)


def routes(services: AdminServices, feature: TenantsFeature) -> list[AnyRoute]:
    handlers, alter = ExchangeRoutes(services, feature), Permission(Operation.ALTER)
    exchanging = partial(
        Route,
        "POST",
        reach=Reach.TENANT,
        permission=Self_("the token can do no more than its caller"),
        audited="token_change",
        target="exchanged-token",
        in_realms=True,
        admits_bound_tokens=True,
    )
    return [
        exchanging(
            f"{TENANT}/token/exchange",
            handler=handlers.exchange,
            facts=_audit_details,
            summary="Exchange a provider's JWT, an API token or a password for a short, narrower token",
            response=ExchangedToken,
            request=ExchangeRequest,
            optional_body=True,
        ),
        exchanging(
            f"{TENANT}/token",
            handler=handlers.token,
            facts=_audit_details,
            summary="OAuth's token endpoint, for forms: token-exchange, client_credentials and jwt-bearer",
            response=AccessToken,
            oauth_form=True,
        ),
        Route(
            "GET",
            f"{TENANT}/.well-known/jwks.json",
            Reach.OPEN,
            Open("the keys are public, and an unknown tenant has some too"),
            handlers.key_set,
            "The keys that verify a tenant's exchanged tokens",
            PublicKeySet,
        ),
        Route(
            "POST",
            f"{TENANT}/rotate-key",
            Reach.TENANT,
            alter,
            handlers.rotate,
            "Sign a tenant's exchanged tokens with its next key",
            SigningKeyInfo,
            request=SigningRotation,
            optional_body=True,
            audited="key_change",
            target="tenant:{tenant}",
            facts=lambda call: {"operation": "rotate", "now": call.body is not None and call.body.now},
            revokes=True,
            in_realms=True,
            operator=alter,
            has_dry_run=True,
        ),
    ]
