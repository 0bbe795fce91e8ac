"""The health check of the operator's Cedar policies for all tenants."""

from __future__ import annotations

from collections.abc import AsyncIterator

from rivven.app.health.context import CheckContext
from rivven.core.health_check import health_check
from rivven.features.tenants.start import TenantsFeature
from rivven_shared.findings import Finding
from rivven_shared.names.rule_findings import RULE_MATCHES_NOTHING


@health_check(RULE_MATCHES_NOTHING, on_request=True, each_node=True)
async def policies_for_tenants(context: CheckContext) -> AsyncIterator[Finding]:
    store = context.feature(TenantsFeature).policies
    for problem in store.tolerated if store is not None else ():
        subject = f"policy {problem.id} ({problem.file}:{problem.line})"
        yield RULE_MATCHES_NOTHING.finding(
            problem.reason, subject=subject, remedy="correct the policy's file"
        )
