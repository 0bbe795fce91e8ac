"""The health check of whether a node's compaction keeps up with its writers."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Final

from rivven.app.health.context import CheckContext
from rivven.core.health_check import health_check
from rivven_shared.findings import Finding, FindingCode, Severity

BEHIND_SECONDS: Final = 1800

COMPACTION_BEHIND: Final = FindingCode(
    "COMPACTION_BEHIND",
    Severity.WARNING,
    "disk",
    f"Records that were due for compaction {BEHIND_SECONDS // 60} minutes ago are still not compacted.",
    "look for failed compactions in the node's log; otherwise raise log.cleaner.dedupe.buffer.size,"
    " have producers send larger batches, or spread the partitions over more nodes",
)


@health_check(COMPACTION_BEHIND, each_node=True)
async def compaction_backlog(context: CheckContext) -> AsyncIterator[Finding]:
    services = context.services
    backlog = services.compactor.backlog
    late = [wait for wait in backlog.waits(services.clock.monotonic()) if wait > BEHIND_SECONDS]
    if late:
        yield COMPACTION_BEHIND.finding(
            f"up to {max(late) / 60:,.0f} minutes behind in {len(late):,} of its partitions;"
            f" {backlog.uncompacted_bytes() / 2**20:,.0f} MiB are not compacted",
            subject=f"compaction of node {context.admin.broker.node_id}",
        )
