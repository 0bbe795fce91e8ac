"""The background task that compacts partitions. It alternates between topics, dirtiest partition first.

Terms
-----
- A pass maps the keys of the dirty part, then rewrites the segments in groups, each of which becomes one
  segment.
- A *lane* is a worker process that runs one pass at a time. The long lane takes any partition, and its passes
  have no time limit. While it is busy, the quick lane takes small partitions, so that they need not wait.

The task plans on the event loop, rewrites in a worker process, and asks the log to swap each new segment in.
Appends and reads never wait for it. `plan` chooses the segments, `batch` the records, and `swap` the files.

Why a crash is safe
-------------------
Each group is swapped in atomically, and in the order of offsets, so no tombstone goes before the values that
it deletes. The first dirty offset is saved only after the swaps below it. An interrupted pass is repeated
from there.

Ages are judged by `Clock.expiry_ms`, a time that has certainly been reached even if the clock is wrong.

A partition whose data is damaged is not touched again until restart. Any other failure is logged, counted and
left for a later round.
"""

from __future__ import annotations

import asyncio
import logging
import secrets
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from typing import Any, Protocol
from uuid import UUID

from rivven.clock import Clock
from rivven.core.tasks import Tasks, wait_for_event
from rivven.core.time_slices import iterate_with_pauses
from rivven.errors import CorruptMessage, RivvenError
from rivven.log.compaction import swap
from rivven.log.compaction.backlog import Backlog
from rivven.log.compaction.plan import (
    CleanableView,
    CleaningPlan,
    ClosedSegment,
    group_segments,
    plan_cleaning,
)
from rivven.log.compaction.swap import PreparedSegment
from rivven.log.files import Files
from rivven.log.segment_rewrite_keys import (
    RewritingKeys,
    SourceFields,
    has_key,
    plain_target,
    sealed_target,
    source_job_fields,
)
from rivven.types import PartitionById
from rivven.workers.jobs import JobTooLong

PRODUCERS_TO_PAUSE = 1_000
"""The search for a partition to compact yields to the event loop after a log with this many producers,
because listing them takes time.
"""

FAILURE_PAUSE_MS = 300_000
"""Pause for a partition after a failed pass. Most causes, such as a full disk, last more than seconds."""

JOB_SECONDS_MAX = 3600.0
"""The time limit of one job. Only a job that hangs reaches it, because compaction works in shorter steps.

Pool (Workers): time of a job in the workers that compact, check and re-encrypt segments, in
seconds. Refusal: the job is logged and tried again later. Share: stored data has no principal; topics take
turns. Kept in: log.compaction.compactor.
"""

QUICK_SECONDS_MAX = 3.0
"""The processor time that a compaction pass may take in the worker for short passes. The size on disk cannot
tell how long a pass takes, because a few kilobytes may inflate to millions of records or headers.

Pool (Workers): processor time of a compaction pass in the worker for quick passes, in seconds. Refusal: the
topic moves to the worker for slow passes. Share: stored data has no principal; topics take turns.
Kept in: log.compaction.compactor.
"""

QUICK_PASS_BYTES = 32 << 20
"""The quick lane takes a pass over so many bytes at most. A larger one might not end within its time."""

QUICK_BUFFER_BYTES = 16 << 20
"""The quick lane's key map, for 490,000 keys. Only the long lane has log.cleaner.dedupe.buffer.size."""

OVERDUE_SECONDS = 600.0
"""A topic that has waited so long for the long lane goes first. Otherwise two topics that are always dirtier
or urgent could take all the turns.
"""

CHECKPOINT_SECONDS = 5.0
"""How often a pass saves its progress between groups. Doing so after every small group would cost syncs."""

SEALED_GROUP_BYTES_MAX = 1 << 30
"""Limit for merging into one encrypted segment. Small batches nearly double in size when they are sealed, and
a position cannot exceed 2 GiB."""

NICENESS = 10
"""The low priority of the worker that checks, re-encrypts and erases segments, and serves the quick lane.

The long lane has the broker's own priority. With this one it would get a tenth of a busy core, and writers
would outrun it.
"""

_log = logging.getLogger("rivven.log")


class CleanableLog(Protocol):
    """What the compactor needs of a partition log (`partition_log.PartitionLog`)."""

    @property
    def topic_id(self) -> UUID: ...

    @property
    def partition(self) -> int: ...

    @property
    def path(self) -> str: ...

    @property
    def deleted(self) -> bool: ...

    @property
    def log_start_offset(self) -> int: ...

    async def wait_to_open(self) -> None:
        """Waits until this log may be opened without holding up the event loop, which opening many logs at
        once would do.
        """
        ...

    async def load_cleaning_timestamps(self) -> bool:
        """Loads the timestamps that `cleanable` lacks after a start or a swap. False if it lacks none."""
        ...

    def cleanable(self, now_ms: int) -> CleanableView | None:
        """Returns the closed segments of a compacted, online log, or None if none can be compacted now."""
        ...

    async def aborted_entries(self, start: int, end: int) -> bytes:
        """The index entries of at least those aborted transactions that have an offset in `start..end`."""
        ...

    def forget_aborted(self, offset: int) -> None:
        """Drops the indexes of aborted transactions below this offset, where no aborted record is left."""
        ...

    async def replace_segments(self, old: Sequence[int], prepared: PreparedSegment) -> bool:
        """Put a prepared segment in place of the segments with these base offsets; False when they are
        gone."""
        ...


class Workers(Protocol):
    """Runs a named job in a worker process (a `workers.WorkerPool` with one process)."""

    async def run(self, name: str, *args: Any) -> Any: ...


@dataclass(slots=True)
class CompactionTotals:
    """Counters since start, for metrics. Bytes are those of segment files."""

    passes: int = 0
    failures: int = 0
    bytes_read: int = 0
    bytes_written: int = 0
    records_removed: int = 0
    tombstones_removed: int = 0
    unreadable_batches: int = 0
    uncleanable_partitions: int = 0


@dataclass(slots=True, eq=False)
class _Lane:
    """A compaction worker process and its time limit. It runs one compaction pass at a time."""

    workers: Workers
    seconds_max: float | None
    wake: asyncio.Event = field(default_factory=asyncio.Event)
    lock: asyncio.Lock = field(default_factory=asyncio.Lock)


class Compactor:
    """Schedules compaction on the event loop. `logs` is called in each round; `dedupe_buffer_bytes` bounds
    the key map.

    `keys` decrypts and encrypts segments. `claims` holds the partitions whose segments are being rewritten.
    Re-encryption shares that set, so that neither task restores data that the other removed. Without
    `quick_workers` there is only one lane.
    """

    def __init__(
        self,
        *,
        logs: Callable[[], Iterable[CleanableLog]],
        workers: Workers,
        files: Files,
        keys: RewritingKeys | None,
        claims: set[PartitionById],
        clock: Clock,
        dedupe_buffer_bytes: int,
        backoff_ms: int,
        quick_workers: Workers | None = None,
    ) -> None:
        self._logs = logs
        self._long = _Lane(workers, None)
        self._quick = None if quick_workers is None else _Lane(quick_workers, QUICK_SECONDS_MAX)
        self._slow_topics: set[UUID] = set()
        self._gives_way_until: dict[UUID, float] = {}
        """By topic: the time until which other topics are compacted first. A topic waits as long as its last
        pass took.
        """
        self._waiting_since: dict[UUID, float] = {}
        """By topic: since when the long lane has preferred other topics."""
        self._files = files
        self._keys = keys
        self._claims = claims
        self._clock = clock
        self.dedupe_buffer_bytes = dedupe_buffer_bytes
        self._backoff_ms = backoff_ms
        # The key is the log object, because a replica that is created again must start afresh.
        self._first_dirty: dict[CleanableLog, int] = {}
        self._uncleanable: set[CleanableLog] = set()
        self._paused_until: dict[CleanableLog, float] = {}
        self._unavailable_until: dict[CleanableLog, float] = {}
        """The logs that could not be opened or rolled, and when to look at them again."""
        self._requested_ends: dict[CleanableLog, int] = {}
        """The offsets up to which logs are to be compacted, whatever their dirty ratio."""
        self._repeats: set[CleanableLog] = set()
        """The logs that are to have one pass even without new records."""
        self.totals = CompactionTotals()
        self.backlog = Backlog()

    async def run(self) -> None:
        """Compact until cancelled, and pause when nothing is due."""
        beside = Tasks()
        if self._quick is not None:
            beside.spawn(self._run(self._quick), "quick compaction")
        try:
            await self._run(self._long)
        finally:
            await beside.cancel_all()

    async def _run(self, lane: _Lane) -> None:
        while True:
            lane.wake.clear()
            is_needed = lane is self._long or self._long.lock.locked()
            if not (is_needed and await self._clean_next(lane)):
                await wait_for_event(lane.wake, self._backoff_ms / 1000)

    def set_backoff(self, backoff_ms: int) -> None:
        """Change the pause between rounds. This ends the current pause, which may be very long."""
        if backoff_ms != self._backoff_ms:
            self._backoff_ms = backoff_ms
            self._wake()

    async def compacted_end(self, log: CleanableLog) -> int:
        """Returns the offset below which the log is compacted, so that it has only each key's last record
        there.
        """
        return await self._first_dirty_offset(log, log.path)

    def request_passes(self, log: CleanableLog, end: int, *, again: bool) -> None:
        """Has the log compacted up to `end` whatever its dirty ratio, in its topic's turn. With `again`, one
        pass runs even without new records, so that expired tombstones are dropped.
        """
        if again:
            self._repeats.add(log)
        if again or self._requested_ends.get(log) != end:
            self._requested_ends[log] = end
            self._wake()

    async def force(self, log: CleanableLog, *, again: bool) -> bool:
        """Runs a pass whatever the dirty ratio. With `again` it runs even without new records, so that
        expired tombstones are dropped.

        The caller must have reserved the partition in `claims`. Returns whether a pass ran to its end.
        """
        first_dirty = await self.compacted_end(log)
        view = None if log in self._uncleanable else await self._loaded_view(log)
        if view is None:
            return False
        plan = plan_cleaning(view, first_dirty, self._clock.expiry_ms(), forced=True)
        if plan is None or not (again or plan.end_offset > first_dirty):
            return False
        finished = await self._try_pass(self._long, log, view, plan)
        self.totals.passes += finished
        return finished

    def _wake(self) -> None:
        for lane in filter(None, (self._quick, self._long)):
            lane.wake.set()

    def _may_take(self, lane: _Lane, log: CleanableLog, plan: CleaningPlan, now: float) -> bool:
        if log in self._uncleanable or self._paused_until.get(log, now) > now:
            return False
        if (log.topic_id, log.partition) in self._claims:
            return False
        if lane is self._long:
            return True
        is_small = sum(segment.size_bytes for segment in plan.segments) <= QUICK_PASS_BYTES
        return is_small and log.topic_id not in self._slow_topics

    async def _clean_next(self, lane: _Lane) -> bool:
        """Compacts the next partition that is due in this compaction worker. Returns whether a pass ran to
        its end.
        """
        chosen = await self._choose_partition(lane)
        if chosen is None:
            return False
        log, view, plan = chosen
        began = self._clock.monotonic()
        try:
            finished = await self._try_pass(lane, log, view, plan)
        finally:
            self._claims.discard((log.topic_id, log.partition))
        now = self._clock.monotonic()
        self._gives_way_until[log.topic_id] = now + (now - began)
        self.totals.passes += finished
        if finished:
            self._repeats.discard(log)
        if finished and lane is self._long and now - began < QUICK_SECONDS_MAX / 2:
            self._slow_topics.discard(log.topic_id)
        if lane is self._quick:  # The long lane may have paused because this partition was taken.
            self._long.wake.set()
        return finished

    async def _try_pass(
        self, lane: _Lane, log: CleanableLog, view: CleanableView, plan: CleaningPlan
    ) -> bool:
        """Run one pass, and deal with its failure. Returns whether it ran to its end."""
        try:
            async with lane.lock:
                return await self._clean(lane, log, view, plan)
        except CorruptMessage as error:
            self._uncleanable.add(log)
            self.totals.uncleanable_partitions = len(self._uncleanable)
            self.totals.failures += 1
            _log.error("partition %s will not be compacted until restart: %s", view.directory, error)
        except (OSError, RivvenError) as error:
            if log.deleted or log.log_start_offset >= plan.segments[0].end_offset:
                _log.debug("compaction of %s is cancelled, because a segment was deleted", view.directory)
                return False
            if isinstance(error, JobTooLong) and lane is self._quick:
                self._slow_topics.add(log.topic_id)
                _log.info("compaction of %s takes long, and continues in the other worker", view.directory)
                return False
            self._paused_until[log] = self._retry_time()
            self.totals.failures += 1
            _log.error("compaction of %s failed and will be tried again: %s", view.directory, error)
        return False

    async def _choose_partition(self, lane: _Lane) -> tuple[CleanableLog, CleanableView, CleaningPlan] | None:
        """Chooses the next partition for this compaction worker and reserves it, or returns None if no
        partition needs compaction. It also updates the backlog.
        """
        now = self._clock.monotonic()
        self._gives_way_until = {topic: end for topic, end in self._gives_way_until.items() if end > now}
        expiry_ms = self._clock.expiry_ms()
        best: CleanableLog | None = None
        best_rank: tuple[float, float, bool, float] | None = None
        waiting_since: dict[UUID, float] = {}
        present: set[CleanableLog] = set()
        async for log in iterate_with_pauses(self._logs()):
            present.add(log)
            await log.wait_to_open()
            view = None if self._unavailable_until.get(log, now) > now else await self._loaded_view(log)
            if view is None or not view.segments:
                if (log.topic_id, log.partition) not in self._claims:  # A log has no view during a swap.
                    self.backlog.forget(log)
                continue
            first_dirty = await self._first_dirty_offset(log, view.directory)
            plan = self._plan_pass(log, view, first_dirty, expiry_ms)
            dirty_bytes = sum(each.size_bytes for each in view.segments if each.end_offset > first_dirty)
            self.backlog.note(log, dirty_bytes, first_dirty, None if plan is None else plan.end_offset, now)
            if plan is not None and self._may_take(lane, log, plan, now):
                since = waiting_since[log.topic_id] = self._waiting_since.get(log.topic_id, now)
                overdue = max(0.0, now - since - OVERDUE_SECONDS) if lane is self._long else 0.0
                # Topics without a recent turn come first, then overdue ones, urgent plans, and the dirtiest.
                rank = -self._gives_way_until.get(log.topic_id, now), overdue, plan.urgent, plan.dirty_ratio
                if best_rank is None or rank > best_rank:
                    best, best_rank = log, rank
            if len(view.producer_last_offsets) >= PRODUCERS_TO_PAUSE:
                await asyncio.sleep(0)
        self._retain_partitions(present)
        if lane is self._long:
            self._waiting_since = waiting_since
            if best is not None:
                del waiting_since[best.topic_id]
        return None if best is None else self._claim_partition(best, expiry_ms)

    def _claim_partition(
        self, log: CleanableLog, expiry_ms: int
    ) -> tuple[CleanableLog, CleanableView, CleaningPlan] | None:
        """Reserves the partition against other rewrites, and plans its compaction again, because its segments
        may have been replaced meanwhile.
        """
        key = (log.topic_id, log.partition)
        view = None if key in self._claims else self._cleanable_view(log)
        plan = None if view is None else self._plan_pass(log, view, self._first_dirty.get(log, 0), expiry_ms)
        if view is None or plan is None:
            return None
        self._claims.add(key)
        return log, view, plan

    def _plan_pass(
        self, log: CleanableLog, view: CleanableView, first_dirty: int, expiry_ms: int
    ) -> CleaningPlan | None:
        again = log in self._repeats
        if again or self._requested_ends.get(log, 0) > first_dirty:
            plan = plan_cleaning(view, first_dirty, expiry_ms, forced=True)
            return plan if plan is not None and (again or plan.end_offset > first_dirty) else None
        return plan_cleaning(view, first_dirty, expiry_ms)

    async def _loaded_view(self, log: CleanableLog) -> CleanableView | None:
        """Like `_cleanable_view`, but waits for timestamps, without which a log seems to have no work."""
        view = self._cleanable_view(log)  # This opens the log.
        if view is None and await log.load_cleaning_timestamps():
            return self._cleanable_view(log)
        return view

    def _cleanable_view(self, log: CleanableLog) -> CleanableView | None:
        try:
            return log.cleanable(self._clock.now_ms())
        # The log has already reported why it could not be opened or rolled.
        except (OSError, RivvenError) as error:
            _log.debug("%s-%d cannot be compacted now: %s", log.topic_id, log.partition, error)
            self._unavailable_until[log] = self._retry_time()
            return None

    def _retry_time(self) -> float:
        return self._clock.monotonic() + FAILURE_PAUSE_MS / 1000

    def _retain_partitions(self, present: set[CleanableLog]) -> None:
        for state in (self._first_dirty, self._paused_until, self._unavailable_until, self._requested_ends):
            for log in state.keys() - present:
                del state[log]
        self._uncleanable &= present
        self._repeats &= present
        self.backlog.retain(present)
        if self._slow_topics:
            self._slow_topics &= {log.topic_id for log in present}
        self.totals.uncleanable_partitions = len(self._uncleanable)

    async def _first_dirty_offset(self, log: CleanableLog, directory: str) -> int:
        offset = self._first_dirty.get(log)
        if offset is None:
            try:
                offset = await asyncio.to_thread(swap.load_first_dirty_offset, self._files, directory)
            except (OSError, RivvenError) as error:
                _log.error("cannot read the cleaner's checkpoint of %s: %s", directory, error)
                offset = 0
            offset = self._first_dirty.setdefault(log, offset)  # The other lane may have been faster.
        return offset

    async def _clean(self, lane: _Lane, log: CleanableLog, view: CleanableView, plan: CleaningPlan) -> bool:
        """Run one pass. Return False if the log changed meanwhile and the pass was cancelled."""
        tag = secrets.token_hex(8)
        try:
            end_offset = await self._map_and_rewrite(lane, tag, log, view, plan)
        except OSError, RivvenError:
            await self._end_pass(lane, tag)
            raise
        await self._end_pass(lane, tag)
        if end_offset is None or log.deleted:
            return False
        await self._save_progress(log, view, end_offset)
        log.forget_aborted(end_offset)
        return True

    async def _save_progress(self, log: CleanableLog, view: CleanableView, first_dirty: int) -> None:
        await asyncio.to_thread(swap.store_first_dirty_offset, self._files, view.directory, first_dirty)
        self._first_dirty[log] = first_dirty

    async def _map_and_rewrite(
        self, lane: _Lane, tag: str, log: CleanableLog, view: CleanableView, plan: CleaningPlan
    ) -> int | None:
        """Builds the key map, then rewrites the segments in offset order, so that no tombstone is removed
        before the values that it deletes.
        """
        sources = await asyncio.to_thread(
            source_job_fields, self._files, self._keys, log.topic_id, log.partition, plan.segments
        )
        aborted = await log.aborted_entries(plan.segments[0].base_offset, plan.end_offset)
        saved_at = self._clock.monotonic()
        end_offset = await self._map_keys(lane, tag, view, plan, sources, aborted)
        done = 0
        segment_bytes = view.config.segment_bytes
        if _is_sealed(view, sources):
            segment_bytes = min(segment_bytes, SEALED_GROUP_BYTES_MAX)
        expiry_ms = self._clock.expiry_ms()
        for group in group_segments(plan.segments, segment_bytes, end_offset, view.config, expiry_ms):
            if not await self._clean_group(lane, tag, log, view, group, sources[done : done + len(group)]):
                return None
            done += len(group)
            reached, now = group[-1].end_offset, self._clock.monotonic()
            # A quick pass may reach its time limit in the next group.
            is_due = lane is self._quick or now - saved_at >= CHECKPOINT_SECONDS
            if is_due and plan.first_dirty_offset < reached < end_offset and not log.deleted:
                await self._save_progress(log, view, reached)
                saved_at = now
        return end_offset

    async def _map_keys(
        self,
        lane: _Lane,
        tag: str,
        view: CleanableView,
        plan: CleaningPlan,
        sources: tuple[SourceFields, ...],
        aborted: bytes,
    ) -> int:
        """Build the key map in the worker process, and return the offset up to which it reaches."""
        now_ms, expiry_ms = self._clock.now_ms(), self._clock.expiry_ms()
        buffer_bytes = self.dedupe_buffer_bytes
        if lane is self._quick:
            buffer_bytes = min(buffer_bytes, QUICK_BUFFER_BYTES)
        # These are the fields of `cleaning_pass.PassSettings`. The last says that the clock is beyond doubt.
        settings = (
            expiry_ms,
            view.config.delete_retention_ms,
            buffer_bytes,
            dict(view.producer_last_offsets),
            secrets.token_bytes(32),
            aborted,
            now_ms <= expiry_ms,
        )
        end_offset, keys, unreadable = await lane.workers.run(
            "compaction_begin",
            tag,
            sources,
            plan.first_dirty_offset,
            plan.end_offset,
            settings,
            lane.seconds_max,
        )
        _log.debug("compacting %s: %d keys up to offset %d", view.directory, keys, end_offset)
        if unreadable:
            self.totals.unreadable_batches += unreadable
            _log.warning(
                "%d batches of %s hold records that do not parse; they are kept as they are",
                unreadable,
                view.directory,
            )
        return int(end_offset)

    async def _clean_group(
        self,
        lane: _Lane,
        tag: str,
        log: CleanableLog,
        view: CleanableView,
        group: tuple[ClosedSegment, ...],
        sources: tuple[SourceFields, ...],
    ) -> bool:
        """Compacts a group of adjacent segments into one, and swaps that in. Returns False if the log changed
        meanwhile.
        """
        first, last = group[0], group[-1]
        path = swap.cleaned_path(view.directory, first.base_offset, tag)
        sealed = _is_sealed(view, sources)
        if sealed:
            target = sealed_target(self._keys, log.topic_id, log.partition, path)
        else:
            target = plain_target(path)
        cleaned = None
        try:
            while cleaned is None:
                cleaned = await lane.workers.run("compaction_clean", tag, sources, target)
        except RivvenError:
            await asyncio.to_thread(swap.discard, self._files, path)
            raise
        changed, size, max_timestamp, removed, tombstones, dropped_end = cleaned
        self.totals.bytes_read += sum(segment.size_bytes for segment in group)
        if not changed:
            return True
        prepared = PreparedSegment(
            first.base_offset, last.end_offset, size, max_timestamp, path, sealed, dropped_end
        )
        if not await log.replace_segments([segment.base_offset for segment in group], prepared):
            await asyncio.to_thread(swap.discard, self._files, path)
            return False
        self.totals.bytes_written += size
        self.totals.records_removed += removed
        self.totals.tombstones_removed += tombstones
        return True

    async def _end_pass(self, lane: _Lane, tag: str) -> None:
        """End the pass in the worker process to free its memory. A dead worker is no error."""
        try:
            await lane.workers.run("compaction_end", tag)
        except RivvenError as error:
            _log.debug("the compaction worker ended by itself: %s", error)


def _is_sealed(view: CleanableView, sources: Sequence[SourceFields]) -> bool:
    """Whether the rewritten segment must be encrypted. Encrypted data never becomes plaintext, even if the
    topic's encryption was turned off.
    """
    return view.config.encryption_enabled or any(map(has_key, sources))
