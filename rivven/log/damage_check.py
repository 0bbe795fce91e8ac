"""The background task that reads every log again, slowly, and checks checksums, offsets and epochs.

Consumers get plain segments exactly as stored, and their clients may not check them. This task therefore
looks for silent corruption. As at start-up, damage takes the partition offline and is reported with file and
position. A pass may begin at any partition, because a broker that restarts often might never reach the last
ones. This module does not decide how damage is repaired.
"""

from __future__ import annotations

import asyncio
import logging
from bisect import bisect_right
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

from rivven.clock import Clock
from rivven.core.turns import pausing
from rivven.errors import RivvenError
from rivven.log import partition_notes
from rivven.log.batch_order import Fault, Stray
from rivven.log.compaction.compactor import Workers
from rivven.log.damage_check_jobs import Order, Progress, check_batches
from rivven.log.epoch_file import read_epochs
from rivven.log.epochs import LeaderEpochs
from rivven.log.files import Files
from rivven.log.partition_files import OpenPlan, notes_of
from rivven.log.partition_log import PartitionLog
from rivven.log.partition_notes import PartitionNotes
from rivven.log.scanning import BatchDamaged
from rivven.log.segment import UNREAD, Segment, base_offset_of, segment_path
from rivven.log.segment_kind import learn
from rivven.log.store import LoadedLog
from rivven.workers.threads import on_worker

PART_BYTES = 8 << 20
"""Bytes checked by one job. They take a few milliseconds in the worker that compaction also uses."""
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
        """One pass over all logs."""
        logs = list(self._logs())
        first = self._clock.now_ms() % len(logs) if logs else 0
        async for log in pausing((*logs[first:], *logs[:first])):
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
            unloaded = await on_worker(log.context.threads, log.context.readers, read)
            # A fault found in this way is only a suspicion, and is checked again in the loaded log.
            if unloaded is None or await self._first_fault(log, unloaded):
                log.usable()
        if log.loaded is not None and (fault := await self._first_fault(log, log.loaded)):
            base, position, reason = fault
            self.totals.damaged += 1
            log.take_offline(f"{segment_path(log.path, base)}, position {position}: {reason}")

    async def _first_fault(self, log: PartitionLog, state: LoadedLog | _Unloaded) -> Fault | None:
        """Returns the log's first damage. Damage in a segment that changed meanwhile does not count."""
        stray: Stray | None = None
        for segment in list(state.segments):
            if log.deleted or not log.online or log.loaded not in (None, state):
                return None
            try:
                stray, fault = await self._check_segment(log, state, segment, stray)
            except FileNotFoundError:
                if not _changed(log, segment):
                    raise
                fault = None
            if _changed(log, segment):
                stray = None
            elif fault:
                return fault
        return None if stray is None else stray[1]

    async def _check_segment(
        self, log: PartitionLog, state: LoadedLog | _Unloaded, segment: Segment, stray: Stray | None
    ) -> tuple[Stray | None, Fault | None]:
        """Check one segment. Returns the leader epoch that the next batch must still confirm (`Stray`), and
        the first damage.
        """
        context = log.context
        end = segment.written_position
        if not end:
            return stray, None
        if _changed(log, segment):
            return None, None
        order = _order_of(log, state, segment.base_offset)
        closed = log.loaded is None or segment is not log.loaded.active
        if segment.sealed is UNREAD:
            try:
                await on_worker(context.threads, context.readers, lambda: learn(context.cache, segment))
            except BatchDamaged as damage:
                return None, (segment.base_offset, damage.position, damage.reason)
        size = max(PART_BYTES_MIN, min(PART_BYTES, self._rate))
        fixed = end, segment.sealed is not None, segment.holes, order, size, closed
        position, expected = segment.start, segment.base_offset
        while position < end and not _changed(log, segment):
            started = self._clock.monotonic()
            part = segment.data.path, (position, expected, stray), *fixed
            (found, expected, stray), fault = await self._check_part(log, part)
            if fault:
                return None, fault
            self.totals.bytes_read += found - position
            taken = self._clock.monotonic() - started
            await self._pause(max(0.0, (found - position) / self._rate - taken))
            position = found
        return stray, None

    async def _check_part(self, log: PartitionLog, part: tuple[Any, ...]) -> tuple[Progress, Fault | None]:
        context = log.context
        if log.size_bytes <= SMALL_LOG_BYTES:
            check = partial(check_batches, context.files, *part)
            return await on_worker(context.threads, context.readers, check)
        found: tuple[Progress, Fault | None] = await self._workers.run("check_part", *part)
        return found


def _changed(log: PartitionLog, segment: Segment) -> bool:
    """Whether the segment's file cannot be checked now: it is being replaced or cut, is gone, or offline."""
    exchanging = log.loaded is not None and log.loaded.replacing and segment.data.pinned is not None
    return segment.retired or exchanging or log.truncating or log.deleted or not log.online


def _order_of(log: PartitionLog, state: LoadedLog | _Unloaded, base: int) -> Order:
    """What a job needs to check the offsets and epochs of the segment with this base offset."""
    following = bisect_right(state.segments, base, key=lambda segment: segment.base_offset)
    limit = state.segments[following].base_offset if following < len(state.segments) else log.log_end_offset
    reaches = {base: limit} if base in state.notes.reaches else {}
    notes = replace(state.notes, log_start_offset=log.log_start_offset, reaches=reaches)
    return base, limit, partition_notes.encode(notes), state.epochs.encode()


def _read_unloaded(files: Files, plan: OpenPlan) -> _Unloaded | None:
    """Read a cleanly closed log; None if its epochs must be rebuilt. Runs on a thread. Raises OSError."""
    directory = plan.directory
    epochs = read_epochs(files, directory)
    if epochs is None and plan.saved.leader_epoch > 0:
        return None
    names = sorted(files.list(directory))
    notes, _ = notes_of(files, plan, names)
    segments = []
    for name in names:
        base = base_offset_of(name)
        if base is not None:
            segment = Segment(directory, base, files.size(f"{directory}/{name}"))
            segment.pass_over(notes.holes_in(base, files.open(segment.data.path, "read")))
            segments.append(segment)
    return _Unloaded(segments, notes, epochs or LeaderEpochs())
