"""The background task that reads every log again, slowly, and compares it with its checksums.

Consumers get plain segments exactly as stored, and their clients may not check them. This task therefore
looks for silent corruption. As at start-up, damage takes the partition offline and is reported with file and
position. A pass may begin at any partition, because a broker that restarts often might never reach the last
ones. This module does not decide how damage is repaired.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass
from functools import partial

from rivven.clock import Clock
from rivven.core.turns import pausing
from rivven.errors import RivvenError
from rivven.log import partition_notes
from rivven.log.compactor import Workers
from rivven.log.partition_log import PartitionLog
from rivven.log.segment import UNREAD, Segment, base_offset_of
from rivven.log.segment_kind import learn
from rivven.log.threads import on_worker

PART_BYTES = 8 << 20
"""Bytes checked by one job. They take a few milliseconds in the worker that compaction also uses."""
PART_BYTES_MIN = 64 << 10
FIRST_SECONDS = 30.0
"""Delay before the first pass, because a starting broker has other things to read."""

_log = logging.getLogger("rivven.log")


@dataclass(slots=True)
class CheckingTotals:
    """Counters since start, for metrics."""

    bytes_read: int = 0
    damaged: int = 0


class LogChecker:
    """Belongs to the event loop. `logs` is called for each pass; passes are `interval_seconds` apart."""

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
        loaded = log.loaded
        if loaded is None:
            # The log is unused since the start. Do not load it: ten thousand logs would fill the memory.
            segments = await on_worker(log.context.threads, log.context.readers, partial(_segments_of, log))
            for segment in segments:
                if log.loaded is None and await self._damage(log, segment, closed=True):
                    log.usable()
                    break
            loaded = log.loaded
            if loaded is None:
                return
        for segment in list(loaded.segments):
            damage = await self._damage(log, segment, closed=segment is not loaded.active)
            if log.deleted or not log.online:
                return
            if damage and not segment.retired:
                self.totals.damaged += 1
                log.take_offline(damage)
                return

    async def _damage(self, log: PartitionLog, segment: Segment, *, closed: bool) -> str:
        """Describe a segment's damage with file and position; "" if the segment is intact or deleted."""
        context = log.context
        end = segment.written_position
        if end and segment.sealed is UNREAD:
            await on_worker(context.threads, context.readers, lambda: learn(context.cache, segment))
        size = max(PART_BYTES_MIN, min(PART_BYTES, self._rate))
        position = segment.start if end else 0
        while position < end:
            if segment.retired or log.deleted or not log.online:
                return ""
            started = self._clock.monotonic()
            try:
                found, reason = await self._workers.run(
                    "check_part",
                    segment.data.path,
                    position,
                    end,
                    segment.sealed is not None,
                    segment.holes,
                    size,
                    closed,
                )
            except FileNotFoundError:
                if segment.retired or log.deleted:
                    return ""
                raise
            if reason:
                return f"{segment.data.path}, position {found}: {reason}"
            self.totals.bytes_read += found - position
            taken = self._clock.monotonic() - started
            await self._pause(max(0.0, (found - position) / self._rate - taken))
            position = found
        return ""


def _segments_of(log: PartitionLog) -> list[Segment]:
    """List the segments of a cleanly closed log. Runs on a thread. Raises OSError."""
    files, directory = log.context.files, log.path
    notes = partition_notes.load(files, directory) or partition_notes.PartitionNotes()
    segments = []
    for name in files.list(directory):
        base = base_offset_of(name)
        if base is not None:
            segment = Segment(directory, base, files.size(f"{directory}/{name}"))
            segment.pass_over(notes.holes_in(base, files.open(segment.data.path, "read")))
            segments.append(segment)
    return segments
