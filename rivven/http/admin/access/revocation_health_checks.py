"""The health check for revocations and denied certificates that may match nothing."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Final

from rivven.core.health_check import health_check
from rivven.http.admin.access.revocations import RevocationRoutes
from rivven.http.admin.cluster.findings import AdminCheckContext
from rivven_shared.findings import Finding, FindingCode, Severity

REVOCATION_MAY_MISS: Final = FindingCode(
    "REVOCATION_MAY_MISS",
    Severity.WARNING,
    "rules",
    "A revocation, or an entry of the deny-list of `auth.mtls`, may never match, for example because its"
    " issuer is unknown.",
    "correct the entry",
)


@health_check(REVOCATION_MAY_MISS, tenants="tenant", on_request=True)
async def revocations(context: AdminCheckContext) -> AsyncIterator[Finding]:
    async for each in RevocationRoutes(context.admin).find_warnings(context.call):
        remedy = (
            f"revoke the intended credential, then `rivven revocation delete {each.id}`" if each.id else None
        )
        text = f"it may never match: {each.warning}"
        yield REVOCATION_MAY_MISS.finding(text, subject=each.name, remedy=remedy)
