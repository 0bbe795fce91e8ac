"""The health check for records that a restore has left in the backup."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Final

from rivven.app.health.context import CheckContext
from rivven.core.health_check import health_check
from rivven.http.admin.large_responses import operators_topics
from rivven.types import Operation
from rivven_shared.findings import Finding, FindingCode, Severity
from rivven_shared.listing import first_few

RECORDS_ONLY_IN_BACKUP: Final = FindingCode(
    "RECORDS_ONLY_IN_BACKUP",
    Severity.WARNING,
    "backup",
    "A restore has not downloaded topics that are not tiered, so the backup is their only copy.",
    "keep a copy of the backup until they expire, or download them as docs/operate/backup.md describes",
)
_NAMED: Final = 5


@health_check(RECORDS_ONLY_IN_BACKUP, each_node=True)
async def records_only_in_backup(context: CheckContext) -> AsyncIterator[Finding]:
    if context.services.config.rehearsal:
        return  # Production has them.
    topics = {
        partition.topic_name
        for partition in context.services.replicas.with_remote
        if partition.log_start_offset < partition.local_start_offset
        and not partition.log.config.remote_storage_enable
    }
    if topics:
        names = sorted(operators_topics(context.call.access, Operation.DESCRIBE, sorted(topics)))
        if len(names) < len(topics):
            names.append("topics that you may not see")
        text = f"their old records are only in the backup: {first_few(names, _NAMED)}"
        yield RECORDS_ONLY_IN_BACKUP.finding(text, subject="restored topics")
