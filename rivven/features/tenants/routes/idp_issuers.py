"""The routes of a tenant's identity providers. Their settings can name no file or variable of the broker."""

from __future__ import annotations

import hashlib
from functools import partial
from typing import Literal

from msgspec import convert, structs
from pydantic import BaseModel, Field, model_validator

from rivven.api.permissions import Permission, Reach
from rivven.audit.events import Fact
from rivven.cluster.metadata.tenants.idp_issuers import (
    ISSUER_BYTES_MAX,
    DeleteIssuer,
    IdpIssuer,
    IdpIssuers,
    PutIssuer,
)
from rivven.config.oidc import GROUP_ROLES_MAX, NAMES_MAX, Algorithm, Text, split_url
from rivven.http.admin.pagination import Listing, PageQuery, page
from rivven.http.admin.routes import AdminRequest, AnyRoute, Input, Route
from rivven.http.admin.services import AdminServices
from rivven.tls.contexts import client_context
from rivven.types import Operation


class ClaimMappings(Input):
    """The JWT claims that name the user and its groups."""

    subject_claim: Text | None = Field(default=None, description="The same as principal_claim.")
    groups_claim: Text | None = None


class IssuerRequest(Input):
    """An identity provider, with the settings of an entry of auth.oidc.issuers."""

    issuer: Text = Field(description="The exact value of the claim iss.")
    audiences: list[Text] = Field(min_length=1, max_length=NAMES_MAX, description="Accepted values of aud.")
    discovery_url: Text | None = None
    jwks_url: Text | None = Field(default=None, description="Given, no discovery document is fetched.")
    claim_mappings: ClaimMappings | None = None
    subject_claim: Text | None = Field(default=None, description="The same as principal_claim.")
    principal_claim: Text | None = Field(default=None, description="Names the user; sub by default.")
    groups_claim: Text | None = None
    algorithms: list[Algorithm] = Field(default=["RS256", "ES256"], min_length=1, max_length=10)
    token_types: list[Literal["JWT", "at+jwt"]] = Field(default=["JWT", "at+jwt"], min_length=1, max_length=2)
    clock_skew_secs: int = Field(default=30, ge=0, le=300)
    prefix: str = Field(default="", max_length=64, description="Put before names; required with two issuers.")
    group_prefix: str | None = Field(default=None, max_length=64)
    group_roles: dict[Text, Text] = Field(default={}, max_length=GROUP_ROLES_MAX)
    ca_pem: str | None = Field(
        default=None,
        min_length=1,
        max_length=ISSUER_BYTES_MAX,
        description="The authorities trusted for the provider's server, as PEM; the system's by default.",
    )
    jwks_refresh_secs: int = Field(default=300, ge=10, le=86_400)

    @model_validator(mode="after")
    def _validate_consistency(self) -> IssuerRequest:
        for name in ("issuer", "discovery_url", "jwks_url"):
            try:
                split_url(getattr(self, name) or self.issuer)
            except ValueError as error:
                raise ValueError(f"{name}: {error}") from None
        if self.discovery_url is not None and self.jwks_url is not None:
            raise ValueError("jwks_url replaces discovery: remove it or discovery_url")
        if self.stored().groups_claim is None and self.group_roles:
            raise ValueError("group_roles has no meaning without groups_claim")
        if self.ca_pem is not None:
            _check_authorities(self.ca_pem)
        return self

    def stored(self) -> IdpIssuer:
        """Returns the issuer in the form that the tenant's metadata stores."""
        mapped = self.claim_mappings or ClaimMappings()
        subject = _single_value(
            "the subject's claim", mapped.subject_claim, self.subject_claim, self.principal_claim
        )
        groups = _single_value("groups_claim", mapped.groups_claim, self.groups_claim)
        claims = {"principal_claim": subject or "sub", "groups_claim": groups}
        return convert(self.model_dump() | claims, IdpIssuer)


def _single_value(what: str, *spellings: str | None) -> str | None:
    given = {name for name in spellings if name is not None}
    if len(given) > 1:
        raise ValueError(f"{what} is given twice, with different names")
    return next(iter(given), None)


def _check_authorities(pem: str) -> None:
    if "PRIVATE KEY" in pem:
        raise ValueError("ca_pem holds a private key; give certificates only")
    try:
        client_context(ca_pem=pem)
    except OSError, ValueError, TypeError:  # TypeError: not ASCII
        raise ValueError("ca_pem is not certificates in PEM") from None


class IssuerInfo(BaseModel):
    """A trusted identity provider."""

    issuer: str
    audiences: list[str]
    discovery_url: str | None
    jwks_url: str | None
    claim_mappings: ClaimMappings
    algorithms: list[str]
    token_types: list[str]
    clock_skew_secs: int
    prefix: str
    group_prefix: str | None
    group_roles: dict[str, str]
    ca_pem: str | None
    jwks_refresh_secs: int


def _issuer_info(issuer: IdpIssuer) -> IssuerInfo:
    claims = ClaimMappings(subject_claim=issuer.principal_claim, groups_claim=issuer.groups_claim)
    return IssuerInfo(**structs.asdict(issuer), claim_mappings=claims)


def _audit_details(call: AdminRequest[IssuerRequest]) -> dict[str, Fact]:
    issuer = call.body.stored()
    return {name: value for name, value in structs.asdict(issuer).items() if name != "revision"} | {
        "group_roles": [f"{group}={role}" for group, role in issuer.group_roles.items()],
        "ca_pem": issuer.ca_pem and "sha256:" + hashlib.sha256(issuer.ca_pem.encode()).hexdigest(),
    }


def put_issuer(body: IssuerRequest, services: AdminServices) -> PutIssuer:
    """Returns the command that stores an issuer. Raises RivvenError if its keys could not be fetched."""
    from rivven.features.tenants.issuers import check_issuer  # Only tenants need it.

    issuer = body.stored()
    check_issuer(issuer, services.issuer_networks, services.insecure)
    return PutIssuer(issuer)


def _new_issuer_resource(call: AdminRequest[IssuerRequest]) -> str:
    return f"issuer:{call.body.issuer}"


def routes(services: AdminServices) -> list[AnyRoute]:

    async def listing(call: AdminRequest[object, PageQuery]) -> Listing[IssuerInfo]:
        assert call.realm is not None
        issuers = call.realm.metadata.image.of(IdpIssuers).by_name
        return page(issuers.values(), lambda each: each.issuer, _issuer_info, call.query)

    async def put(call: AdminRequest[IssuerRequest]) -> IssuerInfo:
        assert call.realm is not None
        return _issuer_info(await call.realm.metadata.submit(put_issuer(call.body, services)))

    async def delete(call: AdminRequest) -> None:
        assert call.realm is not None
        await call.submit(call.realm.metadata, DeleteIssuer(call.path["issuer"]))

    path = "/v1/tenants/{tenant}/idp-issuers"
    row = partial(Route, reach=Reach.TENANT, permission=Permission(Operation.ALTER), in_realms=True)
    change = partial(row, audited="config_change", revokes=True)
    return [
        row(
            "GET",
            path,
            handler=listing,
            summary="A tenant's identity providers",
            response=Listing[IssuerInfo],
            query=PageQuery,
        ),
        change(
            "POST",
            path,
            handler=put,
            summary="Trust an identity provider, or replace its settings",
            response=IssuerInfo,
            request=IssuerRequest,
            status=201,
            names=_new_issuer_resource,
            facts=_audit_details,
        ),
        change(
            "DELETE",
            path + "/{issuer}",
            handler=delete,
            summary="Stop trusting an identity provider; its sessions and the tokens created with it are "
            "revoked",
            status=204,
            target="issuer:{issuer}",
            has_dry_run=True,
        ),
    ]
