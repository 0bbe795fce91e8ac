"""The background task that checks, once, the batches that an older broker stored without decoding them.

To *examine* a segment is to decode all its batches, in a worker process (`upgrade_check_jobs`). That finds:

- Batch headers with a wrong largest timestamp. The right ones are saved in a `.times` file beside the
  segment, which retention and lookups by time then use.
- Batches whose records do not decode. They are logged and counted, so that an operator can declare them lost:
  after `rivven log repair`, readers skip them.

The task runs on the event loop, and never changes a segment. While it reads a partition it holds that
partition's claim, so that no segment is replaced.

The file `examination` in the data directory lists the partitions that are left and the unreadable batches.
Without it, all partitions are examined. Examining one twice does no harm, so a crash only repeats work.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from struct import Struct
from struct import error as struct_error
from typing import NamedTuple
from uuid import UUID

from rivven.clock import Clock
from rivven.errors import CorruptMessage, RivvenError, StorageFailed
from rivven.log import corrected_timestamps, framed_file
from rivven.log.compaction.compactor import Workers
from rivven.log.compaction.plan import ClosedSegment
from rivven.log.files import Files
from rivven.log.partition_log import PartitionLog
from rivven.log.segment import UNKNOWN_TIMESTAMP, Segment
from rivven.log.segment_rewrite_keys import RewritingKeys, source_job_fields
from rivven.log.upgrade_check_jobs import Examined, UnreadableBatch
from rivven.types import PartitionById
from rivven.workers.threads import Threads, run_on_worker

EXAMINATION_NAME = "examination"
EXAMINATION_MAGIC = b"RVEX"
EXAMINATION_VERSION = 1
SAVE_SECONDS = 60.0
"""The interval at which the check's progress is saved while large partitions are read. After a restart,
unsaved work is repeated.
"""
RETRY_SECONDS = 60.0
"""Delay before retrying a partition that was being compacted or whose keys were unavailable."""
UNREADABLE_SAVED_MAX = 100_000
"""The most unreadable batches that the saved progress of the check of old batches lists."""

_count = Struct(">I")
_partition = Struct(">16sI")
_unreadable_batch = Struct(">16sIqIqq")

_log = logging.getLogger("rivven.log")


class Unreadable(NamedTuple):
    """A stored batch whose records do not decode: no consumer gets past it by itself."""

    partition: PartitionById
    segment_base: int
    position: int
    first_offset: int
    last_offset: int


class Examination(NamedTuple):
    """The saved progress of the check of old batches: the partitions that are left, and the unreadable
    batches that were found.
    """

    waiting: frozenset[PartitionById]
    unreadable: tuple[Unreadable, ...]

    def encode(self) -> bytes:
        """Returns the content of the file that stores this progress."""
        out = bytearray(_count.pack(len(self.waiting)))
        for topic_id, number in sorted(self.waiting):
            out += _partition.pack(topic_id.bytes, number)
        out += _count.pack(len(self.unreadable))
        for (topic_id, number), *fields in self.unreadable:
            out += _unreadable_batch.pack(topic_id.bytes, number, *fields)
        return framed_file.encode(EXAMINATION_MAGIC, EXAMINATION_VERSION, out)


def load_examination(files: Files, data_directory: str) -> Examination | None:
    """Reads the saved progress of the check of old batches. Returns None if the file is missing or damaged.
    Raises OSError.
    """
    path = f"{data_directory}/{EXAMINATION_NAME}"
    try:
        found = framed_file.read(files, path, EXAMINATION_MAGIC, EXAMINATION_VERSION)
        return None if found is None else _decode(found[1])
    except (StorageFailed, struct_error) as error:
        _log.warning("stored batches are examined from the beginning: %s", error)
        return None


def _decode(payload: bytes) -> Examination:
    at = _count.size
    waiting = []
    for _ in range(_count.unpack_from(payload)[0]):
        topic_id, number = _partition.unpack_from(payload, at)
        waiting.append((UUID(bytes=topic_id), number))
        at += _partition.size
    (count,) = _count.unpack_from(payload, at)
    at += _count.size
    unreadable = []
    for _ in range(count):
        topic_id, number, *fields = _unreadable_batch.unpack_from(payload, at)
        unreadable.append(Unreadable((UUID(bytes=topic_id), number), *fields))
        at += _unreadable_batch.size
    return Examination(frozenset(waiting), tuple(unreadable))


def _is_reachable(log: PartitionLog, batch: Unreadable) -> bool:
    """Whether consumers can still reach an unreadable batch. It may have been deleted or declared lost."""
    lost_ranges = () if log.loaded is None else log.loaded.notes.lost_ranges
    return batch.last_offset >= log.log_start_offset and not any(
        part.first_offset <= batch.first_offset < part.next_offset for part in lost_ranges
    )


class Examiner:
    """Checks the batches that older brokers stored, one partition after another.

    `logs` returns the current partitions. `claims` holds those that a background task has reserved.
    """

    def __init__(
        self,
        data_directory: str,
        *,
        threads: Threads,
        logs: Callable[[], Iterable[PartitionLog]],
        workers: Workers,
        files: Files,
        keys: RewritingKeys | None,
        claims: set[PartitionById],
        clock: Clock,
    ) -> None:
        self._directory = data_directory
        self._threads = threads
        self._thread = threads.worker("log-examine")
        self._logs = logs
        self._workers = workers
        self._files = files
        self._keys = keys
        self._claims = claims
        self._clock = clock
        found = load_examination(files, data_directory)
        self._has_file = found is not None
        """Whether the file `examination` was found, or an attempt to save it has been made."""
        self._waiting = {log.key for log in logs()} if found is None else set(found.waiting)
        self._unreadable = [] if found is None else list(found.unreadable)
        self._saved_at = clock.monotonic()
        self._damaged: set[PartitionById] = set()
        """Damaged partitions wait for the next start, because reading them again would find nothing new."""

    def is_pending(self, log: PartitionLog) -> bool:
        """Whether the timestamps of a partition's batches still have to be checked."""
        return log.key in self._waiting

    def unreadable(self) -> int:
        """Returns the number of undecodable batches that consumers can still reach."""
        if not self._unreadable:
            return 0
        logs = {log.key: log for log in self._logs()}
        return sum(
            batch.partition in logs and _is_reachable(logs[batch.partition], batch)
            for batch in self._unreadable
        )

    async def run(self) -> None:
        """Examine the pending partitions, smallest first, and return when none is left."""
        partitions = {batch.partition for batch in self._unreadable}
        for log in [log for log in self._logs() if log.key in partitions and log.online]:
            await log.wait_to_open()
            with contextlib.suppress(RivvenError):
                log.usable()  # Only the open log knows which batches were declared lost since.
        count = self.unreadable()
        if count:
            _log.error("%d stored batches cannot be read by anybody; `rivven log verify` names them", count)
        waited = any(log.log_end_offset for log in self._logs() if log.key in self._waiting)
        try:
            while self._waiting - self._damaged or not self._has_file:
                await self._examine_all()
                await self._save()
                if self._waiting - self._damaged:
                    await asyncio.sleep(RETRY_SECONDS)
            if waited:
                _log.info("what earlier versions stored has been examined")
        finally:
            self._thread.close()

    async def _examine_all(self) -> None:
        logs = {log.key: log for log in self._logs()}
        self._waiting &= logs.keys()
        for key in sorted(self._waiting - self._damaged, key=lambda key: logs[key].size_bytes):
            log = logs[key]
            if key in self._claims or log.deleted or not log.online:
                continue
            self._claims.add(key)
            try:
                if log.size_bytes:
                    await self._examine(log)
                self._waiting.discard(key)
            except CorruptMessage as error:
                self._damaged.add(key)
                _log.error("%s will not be examined until restart: %s", log.path, error)
            except (OSError, RivvenError) as error:
                log.context.log_error(f"{log.path} cannot be examined now: {error}")
            finally:
                self._claims.discard(key)
            if self._clock.monotonic() - self._saved_at >= SAVE_SECONDS:
                await self._save()

    async def _examine(self, log: PartitionLog) -> None:
        """Examine the segments of one partition. Raises OSError and RivvenError."""
        self._unreadable = [batch for batch in self._unreadable if batch.partition != log.key]
        loaded = log.usable()
        for segment in list(loaded.segments):
            # The active segment is first read without saving anything, and is closed only if it has to be.
            if segment is loaded.active:
                wrong_timestamps, count, batches = await self._read(log, segment, keep=False)
                if not wrong_timestamps:
                    self._report(log, segment, count, batches)
                    continue
                # A segment with wrong timestamps must not grow, because its times file covers all of it.
                log.writer.roll(self._clock.now_ms())
                await log.writer.flush()
            wrong_timestamps, count, batches = await self._read(log, segment, keep=True)
            self._report(log, segment, count, batches)
            if not wrong_timestamps:
                continue
            log.oldest_timestamp = -1  # the value of the last shutdown came from the wrong headers
            # Loading an index applies the `.times` file. An index that is loaded already needs it now.
            if segment.index is None:
                segment.max_timestamp = UNKNOWN_TIMESTAMP
            else:
                await self._on_thread(
                    partial(corrected_timestamps.apply, self._files, segment, segment.index)
                )

    async def _read(self, log: PartitionLog, segment: Segment, *, keep: bool) -> Examined:
        """Decodes a segment's batches in a worker process. With `keep`, corrected timestamps are saved beside
        it.
        """
        size = segment.written_position
        if not size or segment.retired:
            return False, 0, ()
        closed = ClosedSegment(
            segment.base_offset, log.log_end_offset, segment.data.path, size, holes=segment.holes
        )
        job = partial(source_job_fields, self._files, self._keys, log.topic_id, log.partition, [closed])
        [source] = await self._on_thread(job)
        interval = log.config.index_interval_bytes
        wrong_timestamps, count, batches = await self._workers.run("examine_segment", source, interval, keep)
        return wrong_timestamps, count, batches

    def _report(
        self, log: PartitionLog, segment: Segment, count: int, batches: Sequence[UnreadableBatch]
    ) -> None:
        for position, first, last, reason in batches:
            _log.error(
                "%s, position %d: nobody can read offsets %d to %d: %s; on a stopped broker"
                " `rivven log repair %s --position %d` gives them up",
                segment.data.path,
                position,
                first,
                last,
                reason,
                segment.data.path,
                position,
            )
            if len(self._unreadable) < UNREADABLE_SAVED_MAX:
                self._unreadable.append(Unreadable(log.key, segment.base_offset, position, first, last))
        if count > len(batches):
            _log.error("%s: %d more batches that nobody can read", segment.data.path, count - len(batches))

    async def _save(self) -> None:
        content = Examination(frozenset(self._waiting), tuple(self._unreadable)).encode()
        path = f"{self._directory}/{EXAMINATION_NAME}"
        self._saved_at = self._clock.monotonic()
        try:
            await self._on_thread(partial(framed_file.replace, self._files, path, content))
        except OSError as error:
            _log.warning("%s: %s", path, error)  # the next start checks again
        self._has_file = True

    async def _on_thread[T](self, job: Callable[[], T]) -> T:
        return await run_on_worker(self._threads, self._thread, job)
