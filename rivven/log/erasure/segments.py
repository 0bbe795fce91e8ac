"""Finds the records of an erasure in a log's segments, and replaces a segment by a copy without them.

`features.erasure` calls this module on the event loop. A worker process (`erasure.jobs`) reads and writes in
parts, at a limited rate. The copy is swapped in as compaction's are, so a crash leaves the old segment or the
new one. The result is then read again.

A hole cannot be searched, so a segment with one is always rewritten, which drops those bytes.

The caller has reserved the partition, so that neither compaction nor re-encryption puts a copy of the old
segment in place afterwards. Retention and truncation go on, which is why `retired` is checked after awaits.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from dataclasses import dataclass, field
from functools import partial
from itertools import count
from typing import Any

from rivven.clock import Clock
from rivven.config.settings import LONG_MAX
from rivven.errors import CorruptMessage, RivvenError
from rivven.log.compaction import swap
from rivven.log.compaction.compactor import Workers
from rivven.log.compaction.plan import ClosedSegment
from rivven.log.erasure import record_list
from rivven.log.erasure.batch import Sighting
from rivven.log.files import Files
from rivven.log.partition_files import ERASED_NAME
from rivven.log.partition_log import PartitionLog
from rivven.log.reader import first_header_from
from rivven.log.segment import Segment
from rivven.log.segment_rewrite_keys import (
    RewritingKeys,
    SourceFields,
    has_key,
    plain_target,
    sealed_target,
    source_job_fields,
)
from rivven.log.segment_scan import BatchDamaged
from rivven.workers.threads import run_on_worker

PART_BYTES, PART_BYTES_MIN = 4 << 20, 64 << 10
"""Bytes per job: one second's worth, within these bounds. A part is synced, which delays commits if large."""


class NotYet(RivvenError):
    """An erasure must wait. The message says for what, and names no path, as tenants read it."""


class Throttle:
    """Keeps all erasure work of a node to one rate, and counts its bytes."""

    def __init__(self, clock: Clock, bytes_per_second: int) -> None:
        self._clock = clock
        self.rate = bytes_per_second
        self.part_bytes = max(PART_BYTES_MIN, min(PART_BYTES, bytes_per_second))
        self.spent = 0
        self._free_at = 0.0

    async def spend(self, size: int, began: float) -> None:
        """Waits until `size` bytes, whose work `began` at that monotonic time, fit the rate."""
        self.spent += size
        self._free_at = max(self._free_at, began) + size / self.rate
        await asyncio.sleep(max(0.0, self._free_at - self._clock.monotonic()))


@dataclass(slots=True)
class Search:
    """The records to erase from one partition, and which of its segments were searched without finding
    any."""

    floor: int
    lists: tuple[bytes, ...]
    """The encoded lists of the records to erase (`erasure.record_list`)."""
    clean: set[Segment] = field(default_factory=set)
    """The segments that were searched and have no record to erase."""
    mismatched: set[int] = field(default_factory=set)

    def between(self, start: int, end: int) -> bytes:
        return b"".join(record_list.between(each, start, end) for each in self.lists)

    def unread(self, log: PartitionLog) -> Iterator[Segment]:
        """The segments that may still hold a record to erase, including all with damaged ranges that readers
        skip.
        """
        loaded = log.usable()
        for number, segment in enumerate(loaded.segments):
            base, end = segment.base_offset, loaded.end_of(number, log.log_end_offset)
            if segment in self.clean:
                continue
            if segment.holes or (segment.written_position and (base < self.floor or self.between(base, end))):
                yield segment


class SegmentEraser:
    """Searches a log's segments for the records of an erasure, and rewrites them without those.

    It runs on the event loop. Its methods raise NotYet, other RivvenErrors, and OSError.
    """

    def __init__(
        self, workers: Workers, keys: RewritingKeys | None, clock: Clock, throttle: Throttle
    ) -> None:
        self._workers = workers
        self._keys = keys
        self._clock = clock
        self._throttle = throttle
        self._copies = count()

    async def erase(self, log: PartitionLog, segment: Segment, search: Search) -> None:
        """Rewrites a segment if it has records that must go, and reads the result again to verify it."""
        if segment.holes or await self.find(log, segment, search):
            await self._rewrite(log, segment, search)
            loaded = log.usable()
            if await self.find(log, loaded.segments[loaded.segment_number(segment.base_offset)], search):
                raise NotYet("a rewritten segment still has a record that must be erased")

    async def find(self, log: PartitionLog, segment: Segment, search: Search) -> Sighting | None:
        """Returns the segment's first record that must be erased. If there is none, the segment is not read
        again.
        """
        loaded = log.usable()
        stored = _as_stored(log, segment)
        base, end = stored.base_offset, stored.end_offset
        active = end == log.written_end
        parts = [part for each in search.lists if (part := record_list.between(each, base, end))]
        position = 0
        may_have_records = bool(parts) or base < search.floor
        over = not (stored.size_bytes and may_have_records)
        if not over and base >= search.floor:  # Nothing before the first listed offset has to be read.
            position = await self._position_of(log, segment, min(map(record_list.first_offset, parts)))
        source = None if over else await self._source_arguments(log, stored)
        while not over:
            began = self._clock.monotonic()
            before = position
            wanted = search.floor, b"".join(parts), ()
            position, over, found, mismatched = await self._workers.run(
                "find_listed", source, position, self._throttle.part_bytes, wanted
            )
            await self._throttle.spend(position - before, began)
            if segment.retired or log.usable() is not loaded:
                raise NotYet("a segment was replaced during the erasure, which will try again")
            if found is not None:
                return Sighting(*found)
            search.mismatched.update(mismatched)
        # A replica that is behind may still append to its active segment what must go.
        if not active or (end >= search.floor and not search.between(end, LONG_MAX)):
            search.clean.add(segment)
        return None

    async def earlier_values(self, log: PartitionLog, search: Search) -> bytes:
        """Returns the encoded list of the records that a later, listed record with the same key has
        replaced.
        """
        ends: dict[bytes, int] = {}
        for segment in list(search.unread(log)):
            stored = _as_stored(log, segment)
            span = stored.base_offset, stored.end_offset
            aborted = await log.aborted_entries(*span)
            for keys in await self._read(log, segment, "keys_of_listed", search.between(*span), aborted):
                ends.update(keys)
        last = max(ends.values(), default=0)
        found: list[bytes] = []
        for segment in [each for each in log.usable().segments if each.base_offset < last]:
            found += await self._read(log, segment, "earlier_values", ends)
        return b"".join(found)

    async def _read(self, log: PartitionLog, segment: Segment, job: str, *arguments: object) -> list[Any]:
        """Runs a job on each part of a segment, and returns what it has found there."""
        stored = _as_stored(log, segment)
        source = await self._source_arguments(log, stored) if stored.size_bytes else None
        position, results = 0, []
        while position < stored.size_bytes:
            began, before = self._clock.monotonic(), position
            position, found = await self._workers.run(
                job, source, position, self._throttle.part_bytes, *arguments
            )
            results.append(found)
            await self._throttle.spend(position - before, began)
        return results

    async def _position_of(self, log: PartitionLog, segment: Segment, offset: int) -> int:
        """Returns the file position of the segment's first batch that reaches `offset`, or the file's end."""
        context, loaded = log.context, log.usable()
        find = partial(first_header_from, context, segment, offset, log.config.index_interval_bytes)
        written = segment.written_position
        try:
            found = await run_on_worker(context.threads, context.readers, find)
        except BatchDamaged as error:
            raise CorruptMessage(f"{segment.data.path}, {error}") from None
        if not segment.retired and segment is not loaded.active:
            context.index_memory.touch(segment)
        return written if found is None else found[0]

    async def _source_arguments(self, log: PartitionLog, segment: ClosedSegment) -> SourceFields:
        context = log.context
        fields = partial(source_job_fields, context.files, self._keys, *log.key, [segment])
        return (await run_on_worker(context.threads, context.readers, fields))[0]

    async def _rewrite(self, log: PartitionLog, segment: Segment, search: Search) -> None:
        context, base = log.context, segment.base_offset
        if not context.accepting or context.files.free_bytes(log.path) < 2 * segment.written_position:
            raise NotYet("the disk has no room for the copy of a segment")
        await log.close_segments(base + 1)
        closed = next((each for each in log.closed_segments() if each.base_offset == base), None)
        if closed is None or segment.retired:
            raise NotYet("a segment cannot be rewritten until all its records are committed")
        source = await self._source_arguments(log, closed)
        # The file `erased` comes first, so that the gaps are no loss even if `partition-notes` gets lost.
        await log.save_file(_mark_erased, "mark the erasure")
        path = swap.cleaned_path(log.path, base, f"e{next(self._copies)}")
        sealed = has_key(source) or log.config.encryption_enabled
        target = sealed_target(self._keys, *log.key, path) if sealed else plain_target(path)
        needed = tuple(last for last in last_offsets(log) if base <= last < closed.end_offset)
        wanted = search.floor, search.between(base, closed.end_offset), needed
        position = written = 0
        try:
            while True:
                began = self._clock.monotonic()
                before = position
                position, written = await self._workers.run(
                    "erase_part", source, position, target, written, self._throttle.part_bytes, wanted
                )
                await self._throttle.spend(position - before, began)
                if position >= closed.size_bytes:
                    break
            # Without a timestamp the copy inherits its file's time, which retention may go by.
            prepared = swap.PreparedSegment(base, closed.end_offset, written, -1, path, sealed)
            if segment.retired or not await log.replace_segments([base], prepared):
                raise NotYet("a segment was replaced during the erasure, which will try again")
        except OSError, RivvenError:
            await run_on_worker(context.threads, context.janitor, partial(swap.discard, context.files, path))
            raise


def _as_stored(log: PartitionLog, segment: Segment) -> ClosedSegment:
    """Describes what is written of a segment, which may be the active one. Raises NotYet."""
    if segment.retired:
        raise NotYet("a segment was replaced during the erasure, which will try again")
    loaded, base = log.usable(), segment.base_offset
    end = min(loaded.end_of(loaded.segment_number(base), LONG_MAX), log.written_end)
    return ClosedSegment(base, end, segment.data.path, segment.written_position, holes=segment.holes)


def _mark_erased(files: Files, directory: str) -> None:
    if not files.exists(path := f"{directory}/{ERASED_NAME}"):
        files.open(path, "create")
        files.sync_directory(directory)


def last_offsets(log: PartitionLog) -> set[int]:
    """Returns the last offsets of the batches that an erasure must keep, if only as empty ones.

    A producer's last batch keeps its sequence number, and without the log's last batch a consumer would never
    reach the end offset.
    """
    ends = log.log_end_offset, log.committed_end, log.stable_end(log.high_watermark())
    producers = (entry.batches[-1].last_offset for _, entry in log.usable().producers if entry.batches)
    return {*(end - 1 for end in ends), *producers}
