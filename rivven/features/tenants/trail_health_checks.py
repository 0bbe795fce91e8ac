"""The health check that searches a tenant's audit trail for tokens that still work."""

from __future__ import annotations

from collections.abc import AsyncIterator
from functools import partial

from rivven.app.health.context import CheckContext
from rivven.core.health_check import health_check
from rivven.features.tenants.start import TenantsFeature
from rivven.http.admin.audit.audit_health_checks import SEARCH_CODES, search_for_tokens
from rivven.http.admin.audit.exposed_tokens import exposed_in_tenant_trail
from rivven.types import Operation
from rivven_shared.findings import Finding


@health_check(*SEARCH_CODES, right=Operation.ALTER, tenants="tenant", on_request=True)
async def tokens_in_tenant_trail(context: CheckContext) -> AsyncIterator[Finding]:
    call = context.call
    if call.realm is None:
        return
    trails = context.feature(TenantsFeature).trails()
    search = partial(exposed_in_tenant_trail, context.admin.audit, trails, call.realm.name, call.now_ms)
    async for finding in search_for_tokens(context, search):
        yield finding
