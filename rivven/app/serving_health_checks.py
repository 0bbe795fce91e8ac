"""The health checks of what a node needs to serve its clients: logs, replicas, keys and worker processes."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Final

from rivven.app.health.context import CheckContext
from rivven.core.health_check import health_check
from rivven_shared.findings import Finding, FindingCode, Severity

REPLICAS_OFFLINE: Final = FindingCode(
    "REPLICAS_OFFLINE",
    Severity.ERROR,
    "cluster",
    "Logs on a running node of a cluster are offline. Other replicas may still serve their partitions.",
    "the node's log has the reason; for damage, stop the node and run `rivven log verify`",
)
UNDER_MIN_ISR: Final = FindingCode(
    "UNDER_MIN_ISR",
    Severity.ERROR,
    "cluster",
    "Partitions have fewer in-sync replicas than `min.insync.replicas`, and reject writes with acks=all.",
    "bring back the nodes that are down or behind",
)
KEYS_UNAVAILABLE: Final = FindingCode(
    "KEYS_UNAVAILABLE",
    Severity.ERROR,
    "keys",
    "Topics are offline on a node, because it cannot fetch their keys.",
    "make the key provider reachable, and enable the keys; the node's log has the reason",
)
WORKER_CANNOT_START: Final = FindingCode(
    "WORKER_CANNOT_START",
    Severity.ERROR,
    "broker",
    "A node cannot start worker processes, so compaction, look-ups by time and checks of large batches fail.",
    "the node's log has the reason; look for a limit on processes or memory, or a changed installation",
)


@health_check(REPLICAS_OFFLINE, UNDER_MIN_ISR, each_node=True)
async def replicas(context: CheckContext) -> AsyncIterator[Finding]:
    s = context.services
    if s.cluster is None:
        return  # On a single node, an offline log is PARTITIONS_OFFLINE.
    if offline := s.metrics.gauge_value("rivven_partitions_offline"):
        yield REPLICAS_OFFLINE.finding(f"replicas whose log is offline: {offline:.0f}")
    if rejecting := s.metrics.gauge_value("rivven_partitions_below_minimum"):
        yield UNDER_MIN_ISR.finding(f"partitions that reject writes with acks=all: {rejecting:.0f}")


@health_check(KEYS_UNAVAILABLE, each_node=True)
async def topic_keys(context: CheckContext) -> AsyncIterator[Finding]:
    encryption = context.services.storage.encryption
    if encryption is None:
        return
    # Without a reason, a topic only waits for the first attempt, as each new one does.
    if failed := [reason for reason in encryption.topic_keys.waiting().values() if reason]:
        yield KEYS_UNAVAILABLE.finding(f"topics whose keys cannot be fetched: {len(failed)}")


@health_check(WORKER_CANNOT_START, each_node=True)
async def workers(context: CheckContext) -> AsyncIterator[Finding]:
    """After a failure it tries a start, because no job may come that would show whether the cause lasts."""
    s = context.services
    if not s.metrics.is_worker_start_failing:
        return
    if await s.client_workers.can_start_process():
        s.metrics.is_worker_start_failing = False
    else:
        yield WORKER_CANNOT_START.finding("a worker process cannot start")
