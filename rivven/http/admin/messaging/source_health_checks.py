"""The health check for source connectors that are down, or leave out some of their tables."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Final

from rivven.core.health_check import health_check
from rivven.http.admin.cluster.findings import AdminCheckContext
from rivven.http.admin.messaging.source_connectors import may_see_source, realm_name_and_number
from rivven_shared.findings import Finding, FindingCode, Severity

SOURCE_DOWN: Final = FindingCode(
    "SOURCE_DOWN",
    Severity.ERROR,
    "source",
    "A PostgreSQL source has stopped, retries, waits or no longer reports, so its topics get no changes. A"
    " source whose `rivven connect` process was shut down is no error.",
    "`rivven source list` says why; for a retired source, run `rivven source delete NAME`",
)
SOURCE_TABLES_STOPPED: Final = FindingCode(
    "SOURCE_TABLES_STOPPED",
    Severity.WARNING,
    "source",
    "A PostgreSQL source has stopped capturing some of its tables, so their topics get no changes. It still"
    " captures the other tables.",
    "`rivven source list` and the log of `rivven connect` say what each table needs; or add it to"
    " `exclude_tables`",
)

_DOWN_STATES: Final = ("stopped", "retrying", "waiting", "silent")


@health_check(SOURCE_DOWN, SOURCE_TABLES_STOPPED, tenants="namespace")
async def sources(context: AdminCheckContext) -> AsyncIterator[Finding]:
    reports = context.admin.source_board().of(*realm_name_and_number(context.call))
    for name, (facts, _) in reports.items():
        if not may_see_source(context.call, name):
            continue
        if facts.state in _DOWN_STATES:
            yield SOURCE_DOWN.finding(f"it is {facts.state}, and captures no changes", subject=name)
        if facts.stopped_tables:
            text = f"it has stopped {facts.stopped_tables} of its tables"
            yield SOURCE_TABLES_STOPPED.finding(text, subject=name)
