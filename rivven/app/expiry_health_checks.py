"""The health check of certificates, CRLs, tokens and keys, on all nodes."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import TYPE_CHECKING, cast

from rivven.app.health.context import CheckContext
from rivven.core.health_check import health_check
from rivven.http.admin.cluster.credential_expiries import report_expiries
from rivven_shared.expiry_findings import EXPIRY_CODES, judge_expiries
from rivven_shared.findings import Finding

if TYPE_CHECKING:
    from rivven_shared.admin_answers import ExpiryReport


@health_check(*EXPIRY_CODES)
async def expiries(context: CheckContext) -> AsyncIterator[Finding]:
    cluster = context.services.config.cluster
    report = await report_expiries(
        context.admin,
        context.call,
        # A fresh list costs calls to the key provider, which a frequent check must not multiply.
        fresh=context.is_thorough,
        # A node may be down only because its certificate has expired. An attempt to connect shows that.
        try_down=cluster is not None and cluster.tls is not None,
    )
    for finding in judge_expiries(cast("ExpiryReport", report.model_dump())):
        yield finding
