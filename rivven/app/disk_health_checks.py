"""The health checks of a node's disk: its free space, and whether its syncs limit the node's speed."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import Final

from rivven.app.health.context import CheckContext
from rivven.core.health_check import health_check
from rivven.telemetry.fsync_latency import CommitFigures, WalState
from rivven_shared.cluster_findings.disks import DISK_FULL
from rivven_shared.findings import Finding, FindingCode, Severity

LOW_SPACE_MIB: Final = 512
"""The alert RivvenDiskFull has the same threshold."""

DISK_NEARLY_FULL: Final = FindingCode(
    "DISK_NEARLY_FULL",
    Severity.ERROR,
    "disk",
    f"Less than {LOW_SPACE_MIB} MiB of a node's disk is free, so the node will soon reject writes.",
    DISK_FULL.remedy,
)
DISK_IS_LIMIT: Final = FindingCode(
    "DISK_IS_LIMIT",
    Severity.WARNING,
    "disk",
    "In the last minute, a node spent half of its time in slow fsyncs, or most of its fsyncs were very slow.",
    "use a volume with an fsync latency of 1 to 2 ms, 3,000 write IOPS, and three times the workload's MB/s",
)
DISK_KEEPS_UP: Final = FindingCode(
    "DISK_KEEPS_UP",
    Severity.OK,
    "disk",
    "A node's fsync latency in the last minute. The disk was not a bottleneck.",
)

SHARED_FROM_FILES: Final = 2
"""How many files a node must sync at once, on average, before a write-ahead log would save syncs."""

_WAL_REMEDIES: Final = {
    "off": "the write-ahead log is off, so each partition is synced: set log.wal.enable to true",
    "no_room": "the write-ahead log lacks space, so each partition is synced: free 512 MiB above the reserve",
}


@health_check(DISK_NEARLY_FULL, each_node=True)
async def free_space(context: CheckContext) -> AsyncIterator[Finding]:
    storage = context.services.storage
    if storage.is_full() or context.admin.broker.sync_delay().hanging:
        return  # The check of the cluster reports both.
    try:
        free_mib = int(await asyncio.to_thread(storage.free_bytes)) >> 20
    except FileNotFoundError:
        return  # The restart check reports a missing data directory.
    if free_mib < LOW_SPACE_MIB:
        yield DISK_NEARLY_FULL.finding(f"only {free_mib} MiB of the disk is free")


@health_check(DISK_IS_LIMIT, DISK_KEEPS_UP, each_node=True)
async def syncs(context: CheckContext) -> AsyncIterator[Finding]:
    broker = context.admin.broker
    recent = broker.metrics.recent_commits
    # The figures lack a sync that has not returned. The check of the cluster reports that.
    if recent is not None and not broker.sync_delay().hanging:
        yield judge_syncs(broker.node_id, recent.figures(), broker.metrics.wal_state())


def judge_syncs(node_id: int, figures: CommitFigures, wal: WalState) -> Finding:
    subject = f"syncs of node {node_id}"
    if not figures.rounds:
        return DISK_KEEPS_UP.finding("none in the last minute", subject=subject)
    text = f"{figures.rounds:,} in the last minute, {figures.mean_ms:,.1f} ms on average"
    if figures.p99_ms is not None:
        text += f", 99 % within {figures.p99_ms:,g} ms"
    if not figures.disk_is_limit:
        return DISK_KEEPS_UP.finding(text, subject=subject)
    remedy = DISK_IS_LIMIT.remedy
    if wal in _WAL_REMEDIES and figures.files >= SHARED_FROM_FILES:
        remedy = f"{_WAL_REMEDIES[wal]}; or {remedy}"
    return DISK_IS_LIMIT.finding(f"the disk is the bottleneck: {text}", subject=subject, remedy=remedy)
