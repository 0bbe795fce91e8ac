"""The background task that reads every log again, slowly, and checks checksums, offsets and epochs.

Consumers get unencrypted segments exactly as stored, and their clients may not check them. This task
therefore looks for silent corruption. As at start-up, damage takes the partition offline and is reported with
file and position. This module does not decide how damage is repaired.

The task runs on the event loop, and jobs (`damage_check_jobs`) do the reading.

Terms
-----
- A *pass* checks all logs once. A *part* is as much of a segment as one job checks.
- A *suspect* is an unexpected leader epoch in one batch. It is damage unless the next batch has the same
  epoch, so it is carried from part to part and from segment to segment.

Appends, retention, compaction and truncation go on during a pass. A file that one of them changes can look
damaged, so a fault counts only if its segment is still unchanged afterwards (`_is_changing`).
"""

from __future__ import annotations

import asyncio
import logging
from bisect import bisect_right
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass, replace
from functools import partial

from rivven.clock import Clock
from rivven.core.time_slices import iterate_with_pauses
from rivven.errors import RivvenError
from rivven.log import partition_notes
from rivven.log.batch_order import BatchFault, SuspectEpoch
from rivven.log.compaction.compactor import Workers
from rivven.log.damage_check_jobs import CheckProgress, SegmentCheck, check_batches
from rivven.log.encryption_header import load_header
from rivven.log.epoch_file import read_epochs
from rivven.log.epochs import LeaderEpochs
from rivven.log.files import Files
from rivven.log.partition_files import OpenPlan, load_notes
from rivven.log.partition_log import PartitionLog
from rivven.log.partition_notes import PartitionNotes
from rivven.log.segment import UNREAD, Segment, base_offset_of, segment_path
from rivven.log.segment_scan import BatchDamaged
from rivven.log.store import LoadedLog
from rivven.workers.threads import run_on_worker

PART_BYTES = 8 << 20
"""The bytes of a segment that one job checks for damage. They take a few milliseconds in the worker process
that compaction also uses.
"""
PART_BYTES_MIN = 64 << 10
SMALL_LOG_BYTES = 32 << 10
"""Logs up to this size are checked on a thread, in about a millisecond. A worker process takes 26 MB, which a
broker should not pay for a few lines in the audit topics of idle tenants."""
FIRST_SECONDS = 30.0
"""Delay before the first pass, because a starting broker has other things to read."""

_log = logging.getLogger("rivven.log")


@dataclass(slots=True)
class CheckingTotals:
    """Counters since start, for metrics."""

    bytes_read: int = 0
    damaged: int = 0


@dataclass(frozen=True, slots=True)
class _Unloaded:
    """The segments, `partition-notes` file and leader epochs of a log that is checked without being
    loaded."""

    segments: list[Segment]
    notes: PartitionNotes
    epochs: LeaderEpochs


class LogChecker:
    """Checks all logs periodically, on the event loop.

    `logs` is called for each pass, every `interval_seconds`.
    """

    def __init__(
        self,
        *,
        logs: Callable[[], Iterable[PartitionLog]],
        workers: Workers,
        clock: Clock,
        bytes_per_second: int,
        interval_seconds: float,
        pause: Callable[[float], Awaitable[None]] = asyncio.sleep,
    ) -> None:
        self._logs = logs
        self._workers = workers
        self._clock = clock
        self._rate = bytes_per_second
        self._interval = interval_seconds
        self._pause = pause
        self.totals = CheckingTotals()

    async def run(self) -> None:
        """Check the logs until cancelled."""
        await self._pause(min(FIRST_SECONDS, self._interval))
        while True:
            started = self._clock.monotonic()
            await self.check_all()
            await self._pause(max(1.0, self._interval - (self._clock.monotonic() - started)))

    async def check_all(self) -> None:
        """Checks every log once for damage."""
        logs = list(self._logs())
        # A pass begins at any partition, or a broker that restarts often would never reach the last ones.
        first = self._clock.now_ms() % len(logs) if logs else 0
        async for log in iterate_with_pauses((*logs[first:], *logs[:first])):
            try:
                await self._check(log)
            except (OSError, RivvenError) as error:
                _log.warning("%r could not be checked: %s", log, error)

    async def _check(self, log: PartitionLog) -> None:
        if log.deleted or not log.online or not log.size_bytes:
            return
        if log.loaded is None:
            # The log is unused since the start. Do not load it: ten thousand logs would fill the memory.
            read = partial(_read_unloaded, log.context.files, log.open_plan(log.checkpoint_entry))
            unloaded = await run_on_worker(log.context.threads, log.context.readers, read)
            # A fault found in this way is only a suspicion, and is checked again in the loaded log.
            if unloaded is None or await self._first_fault(log, unloaded):
                log.usable()  # This loads the log.
        if log.loaded is not None and (fault := await self._first_fault(log, log.loaded)):
            self.totals.damaged += 1
            path = segment_path(log.path, fault.base_offset)
            log.take_offline(f"{path}, position {fault.position}: {fault.reason}")

    async def _first_fault(self, log: PartitionLog, state: LoadedLog | _Unloaded) -> BatchFault | None:
        """Returns the log's first damage. Damage in a segment that changed meanwhile does not count."""
        suspect: SuspectEpoch | None = None
        for segment in list(state.segments):
            # If `state` is outdated, the log was loaded or truncated meanwhile.
            if log.deleted or not log.online or log.loaded not in (None, state):
                return None
            try:
                checked = await self._check_segment(log, state, segment, suspect)
            except FileNotFoundError:
                if not _is_changing(log, segment):
                    raise
                suspect = None
                continue
            if _is_changing(log, segment):
                suspect = None
            elif checked.fault is not None:
                return checked.fault
            else:
                suspect = checked.suspect
        # No later batch confirms the epoch of the last one.
        return None if suspect is None else suspect.fault

    async def _check_segment(
        self, log: PartitionLog, state: LoadedLog | _Unloaded, segment: Segment, suspect: SuspectEpoch | None
    ) -> CheckProgress:
        """Checks one segment for damage at the allowed rate, until its end or its first fault."""
        context = log.context
        base = segment.base_offset
        progress = CheckProgress(position=0, expected_offset=base, suspect=suspect)
        if not segment.written_position or _is_changing(log, segment):
            return progress
        # The segment is described before the first await, so that its size, offsets and epochs agree.
        check = _describe(log, state, segment, part_bytes=max(PART_BYTES_MIN, min(PART_BYTES, self._rate)))
        if segment.sealed is UNREAD:  # Only the file's first bytes show whether it is encrypted.
            try:
                await run_on_worker(
                    context.threads, context.readers, lambda: load_header(context.cache, segment)
                )
            except BatchDamaged as damage:
                return progress._replace(fault=BatchFault(base, damage.position, damage.reason))
            check = check._replace(sealed=segment.sealed is not None)
        progress = progress._replace(position=segment.start)
        while progress.position < check.end_position and not _is_changing(log, segment):
            started = self._clock.monotonic()
            position_before = progress.position
            progress = await self._check_part(log, check, progress)
            if progress.fault is not None:
                break
            checked_bytes = progress.position - position_before
            self.totals.bytes_read += checked_bytes
            taken = self._clock.monotonic() - started
            await self._pause(max(0.0, checked_bytes / self._rate - taken))
        return progress

    async def _check_part(
        self, log: PartitionLog, check: SegmentCheck, progress: CheckProgress
    ) -> CheckProgress:
        context = log.context
        arguments = tuple(check), progress.as_builtins()
        if log.size_bytes <= SMALL_LOG_BYTES:
            job = partial(check_batches, context.files, *arguments)
            result = await run_on_worker(context.threads, context.readers, job)
        else:
            result = await self._workers.run("check_part", *arguments)
        return CheckProgress.from_builtins(result)


def _is_changing(log: PartitionLog, segment: Segment) -> bool:
    """Whether a segment's file cannot be checked for damage now, because the segment is being replaced or
    truncated or is gone, or its log is offline.
    """
    exchanging = log.loaded is not None and log.loaded.replacing and segment.data.pinned is not None
    return segment.retired or exchanging or log.truncating or log.deleted or not log.online


def _describe(
    log: PartitionLog, state: LoadedLog | _Unloaded, segment: Segment, *, part_bytes: int
) -> SegmentCheck:
    """Collects what a job needs to check this segment for damage."""
    base = segment.base_offset
    following = bisect_right(state.segments, base, key=lambda each: each.base_offset)
    end = state.segments[following].base_offset if following < len(state.segments) else log.log_end_offset
    # `reaches` lists all segments that may have gaps. The job needs only this segment's entry.
    reaches = {base: end} if base in state.notes.reaches else {}
    notes = replace(state.notes, log_start_offset=log.log_start_offset, reaches=reaches)
    return SegmentCheck(
        path=segment.data.path,
        base_offset=base,
        end_offset=end,
        end_position=segment.written_position,
        sealed=segment.sealed is not None,
        holes=segment.holes,
        encoded_notes=partition_notes.encode(notes),
        encoded_epochs=state.epochs.encode(),
        part_bytes=part_bytes,
        # Consumers are likely to read the active segment, so its pages stay in the cache.
        from_disk=log.loaded is None or segment is not log.loaded.active,
    )


def _read_unloaded(files: Files, plan: OpenPlan) -> _Unloaded | None:
    """Reads the segment list, `partition-notes` and leader epochs of a log that is not loaded. Returns None
    if the epoch file is lost, which only loading the log repairs. Runs on a thread. Raises OSError.
    """
    directory = plan.directory
    epochs = read_epochs(files, directory)
    if epochs is None and plan.saved.leader_epoch > 0:
        return None
    names = sorted(files.list(directory))
    notes, _ = load_notes(files, plan, names)
    segments = []
    for name in names:
        base = base_offset_of(name)
        if base is not None:
            segment = Segment(directory, base, files.size(f"{directory}/{name}"))
            segment.skip_ranges(notes.holes_in(base, files.open(segment.data.path, "read")))
            segments.append(segment)
    return _Unloaded(segments, notes, epochs or LeaderEpochs())
