"""The health check of the backup in the bucket."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import TYPE_CHECKING, Final, cast

from rivven.app.health.context import CheckContext
from rivven.core.health_check import health_check
from rivven.features.tiered_storage.start import TieredStorageFeature
from rivven_shared.backup_findings import BACKUP_CODES, backup_is_off, bucket_is_unreadable, judge_backup
from rivven_shared.findings import Finding

if TYPE_CHECKING:
    from rivven_shared.admin_answers import RemoteStatus

REUSED_SECONDS: Final = 60.0
"""How long a status serves the requests that are not thorough, unless the backup's interval is shorter."""

_WAITED_SHARE: Final = 0.75
"""The part of the check's time for which it waits for the bucket."""


@health_check(*BACKUP_CODES)
async def backup(context: CheckContext) -> AsyncIterator[Finding]:
    config = context.services.config
    if config.storage.remote is None or config.rehearsal:
        return
    if not config.storage.remote.backup:
        yield backup_is_off()
        return
    max_age_s = 0.0 if context.is_thorough else min(REUSED_SECONDS, config.storage.remote.backup_interval)
    try:
        async with asyncio.timeout(_WAITED_SHARE * context.seconds_left()):
            status = await context.feature(TieredStorageFeature).recent_status.get(max_age_s)
    except TimeoutError:
        # A silent bucket is a warning, as is one that refuses. A failed check would be unhealthy.
        yield bucket_is_unreadable("the bucket does not answer in time")
        return
    for finding in judge_backup(cast("RemoteStatus", status)):
        yield finding
