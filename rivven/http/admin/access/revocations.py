"""Routes that revoke certificates and JWTs, list the revocations, and remove them."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from functools import partial
from itertools import islice
from typing import Literal, Self

from msgspec.structs import asdict
from pydantic import BaseModel, Field, field_validator, model_validator

from rivven.api.permissions import Permission, Reach
from rivven.cluster.metadata.revocations import (
    CERTIFICATE_FINGERPRINT,
    CERTIFICATE_SERIAL,
    TEXT_MAX,
    Revocation,
    Revocations,
    Revoke,
    TakeBack,
)
from rivven.cluster.metadata.service import MetadataService
from rivven.config.timestamps import check_milliseconds
from rivven.http.admin.coverage import find_left_out_by_revocation
from rivven.http.admin.pagination import Listing, PageQuery, page
from rivven.http.admin.routes import AdminRequest, AnyRoute, Input, Route, tenant_only_list
from rivven.http.admin.services import AdminServices
from rivven.identity.revocation_impact import RevocationReview
from rivven.types import Operation
from rivven_shared.names.certificates import normal_fingerprint, normal_serial

_WARNINGS_LISTED = 100
_USERS_NAMED = 100
_CHECKS_PER_TURN = 100
_LEFT_OUT = "Says which tenants may still accept the JWT."


class RevocationInfo(BaseModel):
    """One revocation of a certificate or of JWTs. Times are milliseconds since 1970."""

    id: str
    kind: str
    value: str
    issuer: str
    issued_before_ms: int | None
    reason: str
    revoked_at_ms: int
    forget_after_ms: int | None
    warning: str = Field(default="", description="Why it may match nothing; or empty.")


class CreatedRevocation(RevocationInfo):
    """A new revocation."""

    left_out: list[str] = tenant_only_list(_LEFT_OUT)


class RevocationMatch(BaseModel):
    """A session of this node, or an API token, that a revocation ends or narrowly misses."""

    kind: str = Field(description="session or token.")
    id: str
    user: str = Field(description="Who logged in, or made the token.")
    stays_because: str = Field(default="", description="Empty if the revocation ends it.")


class RevocationMatches(BaseModel):
    """What a revocation would do on this node."""

    matches: list[RevocationMatch]
    warnings: list[str]
    left_out: list[str] = tenant_only_list(_LEFT_OUT)


class RevocationWarning(BaseModel):
    """A revocation, or an entry of this node's deny-list, that may match nothing."""

    id: str = Field(description="The revocation's id; empty for the deny-list.")
    name: str
    warning: str


class RevocationWarnings(BaseModel):
    """The first revocations that may match nothing."""

    warnings: list[RevocationWarning]
    complete: bool = Field(description="Whether all are listed.")


class RevocationRequest(Input):
    """The credential to revoke: a certificate by fingerprint or serial number, or JWTs by id or subject."""

    kind: Literal["certificate-fingerprint", "certificate-serial", "jwt-id", "jwt-subject"]
    value: str = Field(
        description="The SHA-256 fingerprint or serial number in hex, the jti, or the sub or user name.",
        min_length=1,
        max_length=TEXT_MAX,
    )
    issuer: str = Field(
        default="",
        description="The issuing authority's name or iss; empty means any, but not for a subject.",
        max_length=TEXT_MAX,
    )
    issued_before_ms: int | None = Field(
        default=None, description="For a subject: tokens issued before this do not count.", ge=0, le=2**53
    )
    reason: str = Field(default="", description="For people and the log.", max_length=TEXT_MAX)
    forget_after_ms: int | None = Field(
        default=None,
        description="When the credential has ended by itself, so that the entry may go; null keeps it.",
        ge=0,
        le=2**53,
    )

    @field_validator("issued_before_ms", "forget_after_ms")
    @classmethod
    def _check_milliseconds(cls, value: int | None) -> int | None:
        if value is not None:
            check_milliseconds(value, in_numbers=True)
        return value

    @model_validator(mode="after")
    def _normalize(self) -> Self:
        """Normalizes hex values before the request is audited, so that the audit event has the stored id."""
        if self.kind == CERTIFICATE_FINGERPRINT:
            self.value = normal_fingerprint(self.value)
        elif self.kind == CERTIFICATE_SERIAL:
            self.value = normal_serial(self.value)
        return self


class MatchesQuery(RevocationRequest):
    """A revocation whose effect is asked about."""

    users: list[str] = Field(
        default=[],
        description="Users whom it hits on other nodes. Their other sessions and tokens are named too.",
        max_length=_USERS_NAMED,
    )


class RevocationRoutes:
    """The handlers of /v1/revocations. Each acts in the root, or in the caller's tenant."""

    def __init__(self, services: AdminServices) -> None:
        self._services = services

    def _metadata(self, call: AdminRequest) -> MetadataService:
        return (call.realm or self._services).metadata

    def _review(self, call: AdminRequest) -> RevocationReview:
        certificates = self._services.client_certificates
        return RevocationReview(
            self._metadata(call).image,
            (call.realm or self._services).authentication,
            () if certificates is None else certificates.authorities(),
            self._services.sessions.all(),
            "" if call.realm is None else call.realm.name,
            call.now_ms,
        )

    def _find_left_out(self, call: AdminRequest, entry: Revocation) -> list[str]:
        return find_left_out_by_revocation(call, entry, self._services.metadata.image.realms)

    def audited_name(self, call: AdminRequest[RevocationRequest]) -> str:
        return f"revocation:{self._review(call).with_canonical_issuer(Revocation(**dict(call.body))).id}"

    async def listing(self, call: AdminRequest[object, PageQuery]) -> Listing[RevocationInfo]:
        by_id, review = self._metadata(call).image.of(Revocations).by_id, self._review(call)
        return page(by_id, str, lambda key: _revocation_info(by_id[key], review), call.query)

    async def revoke(self, call: AdminRequest[RevocationRequest]) -> CreatedRevocation:
        review = self._review(call)
        entry = review.with_canonical_issuer(Revocation(**dict(call.body), revoked_at_ms=call.now_ms))
        stored = _revocation_info(await call.submit(self._metadata(call), Revoke(entry)), review)
        return CreatedRevocation(**dict(stored), left_out=self._find_left_out(call, entry))

    async def remove(self, call: AdminRequest) -> None:
        await call.submit(self._metadata(call), TakeBack(call.path["id"]))

    async def matches(self, call: AdminRequest[object, MatchesQuery]) -> RevocationMatches:
        review = self._review(call)
        entry = review.with_canonical_issuer(Revocation(**call.query.model_dump(exclude={"users"})))
        hit = {
            (use.kind, use.id): use
            async for use in _iterate_with_pauses(review.uses)
            if review.matches_credential(entry, use)
        }
        users = {use.user for use in hit.values()}.union(call.query.users)
        found = [RevocationMatch(kind=use.kind, id=use.id, user=use.user) for use in hit.values()]
        async for use in _iterate_with_pauses(review.uses):
            if (use.kind, use.id) not in hit and (why := review.explain_miss(entry, use, users)):
                found.append(RevocationMatch(kind=use.kind, id=use.id, user=use.user, stays_because=why))
        warnings = filter(None, (review.warning(entry), review.weakening_warning(entry)))
        return RevocationMatches(
            matches=found, warnings=list(warnings), left_out=self._find_left_out(call, entry)
        )

    async def warnings(self, call: AdminRequest) -> RevocationWarnings:
        found: list[RevocationWarning] = []
        async for warning in self.find_warnings(call):
            if len(found) == _WARNINGS_LISTED:
                return RevocationWarnings(warnings=found, complete=False)
            found.append(warning)
        return RevocationWarnings(warnings=found, complete=True)

    async def find_warnings(self, call: AdminRequest) -> AsyncIterator[RevocationWarning]:
        review, certificates = self._review(call), self._services.client_certificates
        if call.realm is None and certificates is not None:
            for warning in islice(certificates.warnings(), _WARNINGS_LISTED + 1):
                yield RevocationWarning(id="", name="the deny-list of auth.mtls", warning=warning)
        entries = list(self._metadata(call).image.of(Revocations).by_id.values())
        async for entry in _iterate_with_pauses(entries):
            if warning := review.warning(entry):
                yield RevocationWarning(id=entry.id, name=f"revocation of {entry}", warning=warning)


def _revocation_info(entry: Revocation, review: RevocationReview) -> RevocationInfo:
    return RevocationInfo(**asdict(entry), id=entry.id, warning=review.warning(entry))


async def _iterate_with_pauses[Item](items: list[Item]) -> AsyncIterator[Item]:
    for number, item in enumerate(items, 1):
        yield item
        if number % _CHECKS_PER_TURN == 0:
            await asyncio.sleep(0)


def routes(services: AdminServices) -> list[AnyRoute]:
    on = RevocationRoutes(services)
    row = partial(Route, in_realms=True)
    return [
        row(
            "GET",
            "/v1/revocations/matches",
            Reach.TENANT,
            Permission(Operation.ALTER),
            on.matches,
            "The sessions and tokens that a revocation would affect",
            RevocationMatches,
            query=MatchesQuery,
        ),
        row(
            "GET",
            "/v1/revocations/warnings",
            Reach.TENANT,
            Permission(Operation.DESCRIBE),
            on.warnings,
            "Revocations that may match nothing",
            RevocationWarnings,
        ),
        row(
            "GET",
            "/v1/revocations",
            Reach.TENANT,
            Permission(Operation.DESCRIBE),
            on.listing,
            "Revoked certificates and JWTs",
            Listing[RevocationInfo],
            query=PageQuery,
        ),
        row(
            "POST",
            "/v1/revocations",
            Reach.TENANT,
            Permission(Operation.ALTER),
            on.revoke,
            "Revoke a certificate or a JWT; its sessions are closed",
            CreatedRevocation,
            RevocationRequest,
            status=201,
            audited="session_change",
            names=on.audited_name,
            facts=lambda call: call.body.model_dump(exclude_none=True),
            revokes=True,
            has_dry_run=True,
        ),
        row(
            "DELETE",
            "/v1/revocations/{id}",
            Reach.TENANT,
            Permission(Operation.ALTER),
            on.remove,
            "Delete a revocation",
            status=204,
            audited="session_change",
            target="revocation:{id}",
            has_dry_run=True,
        ),
    ]
