"""Frees the space of a replica's dead records now, where the log would otherwise wait for more writes.

Retention and compaction work on whole closed segments, and only a write closes one. A full storage quota
refuses writes, so its dead records would stay. `features.tenants.usage.reclaim` calls this module then.

| dead records | what is done                                                                             |
|--------------|------------------------------------------------------------------------------------------|
| expired      | the log start moves past them, also within a segment; they then count as trimmed         |
| trimmed      | the segment that holds the log start is replaced by a copy without them                  |
| overwritten  | the active segment is closed, and the compactor is asked to ignore the dirty ratio       |

Why it is safe
--------------
Nothing goes that the topic's settings keep: the compaction lag, open transactions and the high watermark
count as usual. The copy is an erasure's, so it stays encrypted, and a crash leaves the old or the new
segment. Only what lies below the log start on disk is left out of it.

Why it is bounded
-----------------
Each step remembers what it has seen, so a log of live records is closed and compacted once, and then twice
more for its tombstones. After a rewrite, a log rests for a time that grows with the rewritten bytes.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial

from rivven.clock import Clock
from rivven.errors import RivvenError
from rivven.log.compaction.batch import SKEW_MS
from rivven.log.compaction.compactor import Compactor, Workers
from rivven.log.compaction.plan import ClosedSegment
from rivven.log.erasure.segments import Search, SegmentEraser
from rivven.log.partition_log import PartitionLog
from rivven.log.retention import excess_bytes
from rivven.log.segment_rewrite_keys import RewritingKeys, source_job_fields
from rivven.types import PartitionById
from rivven.workers.threads import run_on_worker

REST_BYTES_PER_SECOND = 16 << 20
"""A log rests for one second for so many bytes that were rewritten."""


@dataclass(frozen=True, slots=True)
class ReclaimTools:
    """The parts of the broker that rewrite segments. `claims` has the partitions that are being rewritten."""

    compactor: Compactor
    segments: SegmentEraser
    workers: Workers
    keys: RewritingKeys | None
    claims: set[PartitionById]
    clock: Clock


class PartitionReclaim:
    """Frees one log's space, on the event loop. Its methods raise RivvenError and OSError."""

    def __init__(self, log: PartitionLog, tools: ReclaimTools) -> None:
        self._log = log
        self._tools = tools
        self.rests_until = 0.0
        self._searched: object = None
        """The state of the log at the last search for expired records."""
        self._oldest_kept_ms = 0
        self._trimmed_to = 0
        self._compacted_end = -1
        self._tombstone_ms = -1
        """The topic's delete.retention.ms when `_tombstones_due` was set."""
        self._tombstones_due: list[float] = []

    async def delete_expired_batches(self, delete_before: Callable[[int], Awaitable[object]]) -> None:
        """Deletes the expired beginning of the first segment. The log must not be tiered."""
        log, config, loaded = self._log, self._log.config, self._log.usable()
        age_ms, size_max = config.local_retention
        if not config.deletes or (age_ms < 0 and size_max < 0):
            return
        start = log.log_start_offset
        number = next((number for number, each in enumerate(loaded.segments) if each.end_position), 0)
        segment = loaded.segments[number]
        end = min(loaded.end_of(number, log.log_end_offset), log.committed_end)
        # The finished jobs go first and by themselves, because no hold applies to them.
        limit = min(end, log.first_unfinished_job) if start < log.first_unfinished_job else end
        before_ms = max(0, self._tools.clock.expiry_ms() - age_ms - log.hold_ms(limit)) if age_ms >= 0 else 0
        state = segment, start, log.committed_end, config, limit
        is_known = state == self._searched and self._oldest_kept_ms >= before_ms
        if is_known or end <= start or segment.holes:
            return
        stored = ClosedSegment(segment.base_offset, end, segment.data.path, segment.written_position)
        excess, context = excess_bytes(log, loaded), log.context
        fields = partial(source_job_fields, context.files, self._tools.keys, *log.key, [stored])
        try:
            [source] = await run_on_worker(context.threads, context.readers, fields)
            found = await self._tools.workers.run("find_expired_end", source, start, before_ms, excess)
        except OSError, RivvenError:
            if segment.retired:  # Retention or compaction has removed the file meanwhile.
                return
            raise
        if segment.retired or log.usable() is not loaded or log.config != config:
            return
        expired_end, oldest_kept_ms = found
        expired_end = min(expired_end, limit)
        if expired_end > log.log_start_offset:
            await delete_before(expired_end)
        self._searched, self._oldest_kept_ms = state, oldest_kept_ms

    async def drop_trimmed(self, start: int) -> None:
        """Rewrites the segment that holds `start`, the offset of the partition's first record."""
        log, loaded, claims = self._log, self._log.usable(), self._tools.claims
        floor = min(start, loaded.saved_start)
        segment = loaded.segments[loaded.segment_number(floor)]
        # A copy would lose the bytes of a damaged range, which only an operator may give up.
        if floor <= max(segment.base_offset, self._trimmed_to) or segment.holes or log.key in claims:
            return
        claims.add(log.key)
        try:
            await self._tools.segments.erase(log, segment, Search(floor, ()))
        finally:
            claims.discard(log.key)
        self._trimmed_to = floor
        if segment.retired:
            self._rest_after(segment.end_position)

    async def request_compaction(self) -> None:
        """Has the compactor go over all records that it has not seen, and over tombstones that are due."""
        log, compactor = self._log, self._tools.compactor
        if not log.config.compacted:
            return
        end = log.log_end_offset
        has_new_records = log.usable().active.end_position > 0
        if has_new_records:
            await log.close_segments(end)
        again = self._are_tombstones_due(await compactor.compacted_end(log))
        compactor.request_passes(log, end, again=again)
        if has_new_records or again:
            self._rest_after(log.size_bytes)

    def _are_tombstones_due(self, compacted_end: int) -> bool:
        """Whether a pass could drop tombstones now. They outlast their first one by delete.retention.ms."""
        now, retention_ms = self._tools.clock.monotonic(), self._log.config.delete_retention_ms
        is_unknown = retention_ms != self._tombstone_ms
        if is_unknown or compacted_end != self._compacted_end:
            self._compacted_end, self._tombstone_ms = compacted_end, retention_ms
            # A pass may keep a delete horizon that is up to `SKEW_MS` later than its own.
            self._tombstones_due = [now + retention_ms / 1000, now + (retention_ms + SKEW_MS) / 1000]
            return is_unknown
        waiting = [due for due in self._tombstones_due if due > now]
        are_due = waiting != self._tombstones_due
        self._tombstones_due = waiting
        return are_due

    def _rest_after(self, size: int) -> None:
        self.rests_until = max(self.rests_until, self._tools.clock.monotonic() + size / REST_BYTES_PER_SECOND)
