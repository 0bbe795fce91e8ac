"""Frees the space of overwritten, trimmed and expired records in namespaces whose storage quota is full.

Each node does so for all its replicas, because any of them may become the leader, whose bytes count. The work
on one replica is in `log.partition_reclaim`. This module is imported when a quota is first found full.
"""

from __future__ import annotations

import asyncio
import logging

from rivven.app.services import Services
from rivven.cluster.metadata.topics import Topics
from rivven.cluster.partition import Partition
from rivven.core.time_slices import iterate_with_pauses
from rivven.errors import RivvenError
from rivven.log.compaction.compactor import FAILURE_PAUSE_MS
from rivven.log.erasure.segments import NotYet, SegmentEraser, Throttle
from rivven.log.partition_log import PartitionLog
from rivven.log.partition_reclaim import PartitionReclaim, ReclaimTools
from rivven.rights.tenant_meters import REPORT_S, Meter

_log = logging.getLogger("rivven.quotas")

ROUND_SECONDS = 4 * REPORT_S
"""The pause before each round. All nodes hear of a full quota before a leader's first round frees it."""

ROUNDS_AFTER_FULL = 3
"""So many rounds follow once there is room again, for the followers that were behind their leader."""

COPY_BYTES_PER_SECOND = 64 << 20
"""The rate at which a node copies segments to leave out their trimmed records."""


class StorageReclaim:
    """Runs one task for each full namespace, so that a large one does not hold up the others."""

    def __init__(self, s: Services) -> None:
        self._s = s
        keys = s.storage.topic_keys
        segments = SegmentEraser(s.cleaners, keys, s.clock, Throttle(s.clock, COPY_BYTES_PER_SECOND))
        self._tools = ReclaimTools(s.compactor, segments, s.cleaners, keys, s.rewritten_now, s.clock)
        self._running: set[Meter] = set()

    def start_for(self, meter: Meter) -> None:
        """Starts freeing the space of a full namespace, unless that is under way."""
        if meter not in self._running:
            self._running.add(meter)
            self._s.tasks.spawn(self._run(meter), "freeing a storage quota")

    async def _run(self, meter: Meter) -> None:
        known: dict[PartitionLog, PartitionReclaim] = {}
        rounds_left, clock = ROUNDS_AFTER_FULL, self._s.clock
        try:
            # The task outlasts every rest, which must hold also if the quota is soon full again.
            while rounds_left or any(each.rests_until > clock.monotonic() for each in known.values()):
                await asyncio.sleep(ROUND_SECONDS)
                if meter.full is not None and self._s.meters.get(meter.number) is meter:
                    rounds_left = ROUNDS_AFTER_FULL
                elif rounds_left:
                    rounds_left -= 1
                else:
                    continue
                before, known = known, {}
                async for partition in iterate_with_pauses(self._replicas_of(meter)):
                    log = partition.log
                    known[log] = before.get(log) or PartitionReclaim(log, self._tools)
                    await self._reclaim(partition, known[log])
        finally:
            self._running.discard(meter)

    def _replicas_of(self, meter: Meter) -> list[Partition]:
        image = self._s.metadata.image
        namespace = image.realms.namespaces.get(meter.name)
        if namespace is None or namespace.number != meter.number:
            return []
        topics = [
            topic for topic in image.of(Topics).in_namespace(namespace.prefix).values() if not topic.internal
        ]
        return [partition for topic in topics for partition in self._s.replicas.partitions_of(topic.name)]

    async def _reclaim(self, partition: Partition, reclaim: PartitionReclaim) -> None:
        s, log = self._s, partition.log
        if not log.size_bytes or s.clock.monotonic() < reclaim.rests_until:
            return
        await log.wait_to_open()
        # A soft-deleted topic must come back whole. On a full disk, new segments would use up the reserve.
        if not partition.online or partition.soft_deleted or log.truncating or s.storage.is_full():
            return
        try:
            await partition.delete_expired(s.clock.expiry_ms())
            # The leader applies a tiered log's retention in the bucket, and so trims the replicas.
            if partition.remote is None or not partition.remote.is_tiered:
                await reclaim.delete_expired_batches(partition.delete_records)
            await reclaim.drop_trimmed(partition.log_start_offset)
            await reclaim.request_compaction()
        except NotYet as reason:
            _log.debug("the space of %s is not freed yet: %s", partition, reason)
        except (OSError, RivvenError) as error:
            if partition.online and not log.truncating:
                reclaim.rests_until = s.clock.monotonic() + FAILURE_PAUSE_MS / 1000
                _log.warning("freeing the space of %s failed and will be tried again: %s", partition, error)
