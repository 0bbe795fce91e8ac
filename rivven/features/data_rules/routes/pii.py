"""The routes about personal data: PII findings in recent writes, and scans of a topic's stored records."""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol

from pydantic import BaseModel, Field

from rivven.api.permissions import Permission, Reach
from rivven.http.admin.routes import AdminRequest, AnyRoute, Input, Route
from rivven.types import Operation, ResourceType


class ScanQuery(Input):
    after: str = Field(
        default="",
        pattern=r"^([0-9]{1,9}(:[0-9]{1,18}:[0-9]{1,18})?)?$",
        description="The `next` of the answer before.",
    )


class StoredPii(BaseModel):
    field: str
    pattern: str
    severity: str
    count: int = Field(description="Matches; a record can have several.")


class ScanStep(BaseModel):
    """The PII findings in one part of a topic. Add up all parts for the whole topic."""

    records: int
    unread: int = Field(description="Records of damaged batches.")
    masked: bool = Field(description="Masks may have hidden fields and records from the caller.")
    findings: list[StoredPii]
    next: str | None = Field(description="Send it as `after` for the next part; null at the end.")


class WrittenPii(StoredPii):
    topic: str
    rule: str
    action: str
    principal: str
    last_ms: int


class PiiFindings(BaseModel):
    findings: list[WrittenPii] = Field(description="The newest first.")
    unavailable: list[int] = Field(description="Nodes that have not answered.")


class PiiAnswers(Protocol):
    async def findings(self, call: AdminRequest) -> PiiFindings: ...

    async def scan(self, call: AdminRequest[object, ScanQuery]) -> ScanStep: ...


def routes(search: Callable[[], PiiAnswers]) -> list[AnyRoute]:
    async def findings(call: AdminRequest) -> PiiFindings:
        return await search().findings(call)

    async def scan(call: AdminRequest[object, ScanQuery]) -> ScanStep:
        return await search().scan(call)

    return [
        # Findings show who wrote what, so they need the same permission as the audit trail.
        Route(
            "GET",
            "/v1/rules/findings",
            Reach.NAMESPACE,
            Permission(Operation.ALTER),
            findings,
            "The personal data that detection has found in recent writes",
            PiiFindings,
            in_realms=True,
        ),
        Route(
            "GET",
            "/v1/rules/scan/{topic}",
            Reach.DATA,
            Permission(Operation.READ, ResourceType.TOPIC, "{topic}"),
            scan,
            "Look for personal data in the next part of a topic, as the caller may read it",
            ScanStep,
            query=ScanQuery,
            in_realms=True,
        ),
    ]
