"""The health checks of a node's own use of the bucket or folder. They make no request to it."""

from __future__ import annotations

from collections import Counter
from collections.abc import AsyncIterator
from typing import Final

from rivven.app.health.context import CheckContext
from rivven.core.health_check import health_check
from rivven.core.start_failures import ExitCode
from rivven.features.tiered_storage.start import TieredStorageFeature
from rivven_shared.backup_findings import LATE_SECONDS
from rivven_shared.findings import Finding, FindingCode, Severity

REMOTE_FAULT: Final = FindingCode(
    "REMOTE_FAULT",
    Severity.ERROR,
    "remote",
    "A node has an unresolved [fault](bucket.md#faults) of the bucket or folder that holds tiered storage or"
    " the backup. Uploads may fail, and records that are only there may be unreadable.",
    "follow the finding's advice; `rivven remote status` lists the faults",
    exit_code=ExitCode.STORAGE,
)
BACKUP_OVERDUE: Final = FindingCode(
    "BACKUP_OVERDUE",
    Severity.ERROR,
    "remote",
    "A running node has records or changes that it has not backed up, or a backup that it has not checked,"
    f" for more than twice the backup's interval and {LATE_SECONDS} seconds.",
    "see `rivven remote status`; if it shows no fault, look for a transaction that hangs",
)


@health_check(REMOTE_FAULT, each_node=True)
async def open_faults(context: CheckContext) -> AsyncIterator[Finding]:
    store = context.feature(TieredStorageFeature).store
    if store is None:
        return
    from rivven.remote.faults import advice_for

    # The faults' subjects and messages may name topics, and stay out.
    counts = Counter(reason for reason, _ in store.faults.open.values())
    del counts["backup_damaged"]  # That is BACKUP_DAMAGED.
    for reason, count in sorted(counts.items()):
        yield REMOTE_FAULT.finding(
            f"open faults with the reason {reason}: {count}",
            subject=f"the {store.kind}",
            remedy=f"{advice_for(reason)} (see `rivven remote status`)",
        )


@health_check(BACKUP_OVERDUE, each_node=True)
async def backup_delay(context: CheckContext) -> AsyncIterator[Finding]:
    remote = context.services.config.storage.remote
    if remote is None:
        return
    seconds = context.feature(TieredStorageFeature).backup_delay_seconds()
    if seconds > 2 * remote.backup_interval + LATE_SECONDS:
        yield BACKUP_OVERDUE.finding(f"the backup is at least {seconds:.0f} s behind")
