"""The health check of the backup in the bucket."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import TYPE_CHECKING, Final, cast

from rivven.app.health.context import CheckContext
from rivven.core.health_check import health_check
from rivven.features.tiered_storage.start import TieredStorageFeature
from rivven.http.admin.large_responses import operators_topics
from rivven.types import Operation
from rivven_shared.backup_findings import (
    BACKUP_CODES,
    backup_is_damaged,
    backup_is_off,
    judge_backup,
)
from rivven_shared.findings import Finding

if TYPE_CHECKING:
    from rivven_shared.admin_answers import RemoteStatus

REUSED_SECONDS: Final = 60.0
"""How long a status serves the requests that are not thorough, unless the backup's interval is shorter."""

_WAITED_SHARE: Final = 0.75
"""The part of the check's time for which it waits for the bucket."""


@health_check(*BACKUP_CODES, deepens=True)
async def backup(context: CheckContext) -> AsyncIterator[Finding]:
    config = context.services.config
    if config.storage.remote is None or config.rehearsal:
        return
    folder = str(config.storage.remote.folder or "")
    if not config.storage.remote.backup:
        yield backup_is_off(folder)
        return

    def sees(topic: str) -> bool:
        return bool(operators_topics(context.call.access, Operation.DESCRIBE, [topic]))

    recent = context.feature(TieredStorageFeature).recent_status
    max_age_s = 0.0 if context.is_thorough else min(REUSED_SECONDS, config.storage.remote.backup_interval)
    try:
        async with asyncio.timeout(_WAITED_SHARE * context.seconds_left()):
            status = await recent.get(max_age_s)
    except TimeoutError:
        # A silent bucket is a warning, as is one that refuses. A failed check would be unhealthy.
        problem = f"the {config.storage.remote.kind} does not answer in time"
        status = {"backup": True, "backup_folder": folder, "problem": problem}
    # Damage counts until a reading shows that it is mended. Otherwise a slow bucket would hide it for good.
    if status.get("problem") and recent.last_read.get("damaged_objects"):
        yield backup_is_damaged(cast("RemoteStatus", recent.last_read), sees)
    for finding in judge_backup(cast("RemoteStatus", status), sees):
        yield finding
