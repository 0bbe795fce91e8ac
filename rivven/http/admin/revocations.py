"""Routes that revoke certificates and JWTs, list the revocations, and remove them."""

from __future__ import annotations

from typing import Literal, Self

from pydantic import BaseModel, ConfigDict, Field, field_validator, model_validator

from rivven.api.permissions import Permission, Reach
from rivven.cluster.metadata.revocations import (
    CERTIFICATE_FINGERPRINT,
    CERTIFICATE_SERIAL,
    TEXT_MAX,
    Revocation,
    Revocations,
    Revoke,
    TakeBack,
    normal_fingerprint,
    normal_serial,
)
from rivven.cluster.metadata.service import MetadataService
from rivven.config.moments import check_milliseconds
from rivven.http.admin.pages import Listing, PageQuery, page
from rivven.http.admin.routes import AdminRequest, Input, Route
from rivven.types import Operation


class RevocationInfo(BaseModel):
    """One revocation of a certificate or of JWTs. Times are milliseconds since 1970."""

    model_config = ConfigDict(from_attributes=True)

    id: str
    kind: str
    value: str
    issuer: str
    issued_before_ms: int | None
    reason: str
    revoked_at_ms: int
    forget_after_ms: int | None


class RevocationRequest(Input):
    """The credential to revoke: a certificate by fingerprint or serial number, or JWTs by id or subject."""

    kind: Literal["certificate-fingerprint", "certificate-serial", "jwt-id", "jwt-subject"]
    value: str = Field(
        description="The SHA-256 fingerprint or serial number in hex, the jti, or the sub.",
        min_length=1,
        max_length=TEXT_MAX,
    )
    issuer: str = Field(
        default="",
        description="The issuing authority's name (RFC 2253) or iss; empty means any, but not for a subject.",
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
    def _in_milliseconds(cls, value: int | None) -> int | None:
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


def _requested(call: AdminRequest) -> Revocation:
    return Revocation(**dict(call.body), revoked_at_ms=call.now_ms)


def routes(metadata: MetadataService) -> list[Route]:
    async def listing(call: AdminRequest) -> Listing[RevocationInfo]:
        by_id = metadata.image.of(Revocations).by_id
        return page(by_id, str, lambda key: RevocationInfo.model_validate(by_id[key]), call.query)

    async def revoke(call: AdminRequest) -> RevocationInfo:
        return RevocationInfo.model_validate(await call.submit(metadata, Revoke(_requested(call))))

    async def take_back(call: AdminRequest) -> None:
        await call.submit(metadata, TakeBack(call.path["id"]))

    return [
        Route(
            "GET",
            "/v1/revocations",
            Reach.TENANT,
            Permission(Operation.DESCRIBE),
            listing,
            "Certificates and JWTs that no longer count",
            Listing[RevocationInfo],
            query=PageQuery,
        ),
        Route(
            "POST",
            "/v1/revocations",
            Reach.TENANT,
            Permission(Operation.ALTER),
            revoke,
            "Revoke a certificate or a JWT; its sessions end",
            RevocationInfo,
            RevocationRequest,
            status=201,
            audited="session_change",
            names=lambda call: f"revocation:{_requested(call).id}",
            facts=lambda call: call.body.model_dump(exclude_none=True),
            revokes=True,
            rehearses=True,
        ),
        Route(
            "DELETE",
            "/v1/revocations/{id}",
            Reach.TENANT,
            Permission(Operation.ALTER),
            take_back,
            "Take a revocation back",
            status=204,
            audited="session_change",
            target="revocation:{id}",
            rehearses=True,
        ),
    ]
