"""The background task that rewrites a topic's old segments, plain ones too, under its newest key.

The steps for a topic
---------------------
1. `request` stores the request in the key store, so that it survives a restart.
2. Each *stale* segment, one that is not under the newest key, is rewritten. A worker process copies it in
   parts at a limited rate, and the log swaps the copy in (`compaction.swap`). The partition is claimed
   meanwhile, which keeps compaction and erasure away.
3. The older topic keys are forgotten, except those that a file on disk still names.
4. An encrypted topic is marked as having only sealed segments (`sealed_only_topics`).
5. The request is cleared.

No progress is stored: the segments' headers show which work is left. So a crash loses only the work on the
current segment, and since the request is cleared last, every other step is repeated.

The task runs on the event loop. It must not create topic keys, and never writes plaintext.

`claims` has the claimed partitions. All tasks that rewrite segments share that set.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass
from functools import partial
from typing import NamedTuple, Protocol
from uuid import UUID

from rivven.clock import Clock
from rivven.core.tasks import wait_for_event
from rivven.core.time_slices import iterate_with_pauses
from rivven.errors import CorruptMessage, RivvenError, StorageFailed
from rivven.log.compaction import swap
from rivven.log.compaction.compactor import Workers
from rivven.log.compaction.plan import ClosedSegment
from rivven.log.compaction.swap import PreparedSegment
from rivven.log.encryption.sealed_only_topics import MarkKeys, mark_if_only_sealed
from rivven.log.encryption.sealing import SegmentHeader
from rivven.log.partition_log import PartitionLog
from rivven.log.segment_rewrite_keys import (
    RewritingKeys,
    SourceFields,
    TargetFields,
    forged_segment_error,
    key_ids_on_disk,
    read_segment_header,
    source_arguments,
)
from rivven.types import PartitionById
from rivven.workers.threads import run_on_worker

PART_BYTES = 16 << 20
"""The bytes that one re-encryption job copies. They take less than a second, so compaction in the same worker
process is not held up.
"""
PART_BYTES_MIN = 64 << 10
"""The fewest bytes that one job copies, however low the rate is, because each job has to open two files."""
ROUND_SECONDS = 5.0
"""Interval between retries of topics with a partition that was being compacted or was paused."""
FAILURE_PAUSE_MS = 60_000
FAILURE_PAUSE_MS_MAX = 16 * FAILURE_PAUSE_MS
"""The longest backoff of a partition; the pause doubles with each failure. A full disk or a failing key
provider does not recover at once, and every attempt may copy a segment for nothing."""

_log = logging.getLogger("rivven.log")


class ReencryptionKeys(RewritingKeys, MarkKeys, Protocol):
    """What re-encryption needs of the keys (`keys.topic_keys.TopicKeys`)."""

    def newest(self, topic_id: UUID) -> bytes | None:
        """The id of the topic key for new segments, or None if no key is available."""
        ...

    def rewriting(self) -> list[UUID]:
        """Topics whose re-encryption was asked for and has not finished; survives a restart."""
        ...

    async def set_rewriting(self, topic_id: UUID, asked: bool) -> None:
        """Durably remember that re-encryption was asked for, or that it has finished. Raises RivvenError."""
        ...

    async def retire(self, topic_id: UUID, key_ids: set[bytes]) -> None:
        """Forget these topic keys: no segment uses them any more. Raises RivvenError."""
        ...

    def older_key_ids(self, topic_id: UUID) -> set[bytes]:
        """Ids of the topic's keys that are not the newest."""
        ...


@dataclass(slots=True)
class ReencryptionProgress:
    """A topic's progress in stored bytes. `problem` says why it is stalled, and is "" otherwise."""

    done_bytes: int = 0
    left_bytes: int = 0
    finished: bool = False
    problem: str = ""


@dataclass(slots=True)
class ReencryptionTotals:
    """Counters since start, for metrics."""

    segments: int = 0
    bytes_read: int = 0
    failures: int = 0


class _Pause(NamedTuple):
    """The pause of a partition after a failure."""

    until: float
    length_ms: int
    reason: str


class Reencryptor:
    """Re-encrypts topics, on the event loop.

    `logs` is called in each round and must name every partition of the broker, also those that are offline.
    """

    def __init__(
        self,
        *,
        logs: Callable[[], Iterable[PartitionLog]],
        keys: ReencryptionKeys,
        claims: set[PartitionById],
        workers: Workers,
        clock: Clock,
        bytes_per_second: int,
        pause: Callable[[float], Awaitable[None]] = asyncio.sleep,
    ) -> None:
        self._logs = logs
        self._keys = keys
        self._claims = claims
        self._workers = workers
        self._clock = clock
        self._rate = bytes_per_second
        self._pause = pause
        self._asked = asyncio.Event()
        self._asking = asyncio.Lock()
        """A lock that keeps a new re-encryption request from being cleared together with one that is just
        finishing.
        """
        self._progress: dict[UUID, ReencryptionProgress] = {}
        self._damaged: dict[PartitionById, str] = {}
        self._paused: dict[PartitionById, _Pause] = {}
        self.totals = ReencryptionTotals()

    def progress(self, topic_id: UUID) -> ReencryptionProgress | None:
        """The topic's re-encryption progress, or None if no re-encryption was requested in this process or
        left unfinished by an earlier one.
        """
        return self._progress.get(topic_id)

    async def request(self, topic_id: UUID) -> ReencryptionProgress:
        """Durably ask for the re-encryption of a topic, beginning now. Raises RivvenError.

        Segments that are already under the newest key stay: make a new one first to rewrite everything.
        """
        async with self._asking:
            await self._keys.set_rewriting(topic_id, True)
        for log in self._logs_of(topic_id):
            self._paused.pop(log.key, None)
        progress = self._progress[topic_id] = ReencryptionProgress()
        await self._update_progress(topic_id, progress)
        self._asked.set()
        return progress

    async def run(self) -> None:
        """Process the requests until cancelled."""
        while True:
            self._asked.clear()
            await self.run_round()
            await wait_for_event(self._asked, ROUND_SECONDS)

    async def run_round(self) -> None:
        """Advance the re-encryption of every requested topic as far as is possible now."""
        topics = self._keys.rewriting()
        for topic_id in topics:
            await self._reencrypt_topic(topic_id)
        present = {log.key async for log in iterate_with_pauses(self._logs())}
        for state in (self._damaged, self._paused):
            for key in state.keys() - present:
                del state[key]
        for topic_id in self._progress.keys() - {topic_id for topic_id, _ in present}:
            del self._progress[topic_id]

    # -- a topic ---------------------------------------------------------------------------------------------

    def _logs_of(self, topic_id: UUID) -> list[PartitionLog]:
        return [log for log in self._logs() if log.topic_id == topic_id]

    async def _reencrypt_topic(self, topic_id: UUID) -> None:
        progress = self._progress.setdefault(topic_id, ReencryptionProgress())
        await self._update_progress(topic_id, progress)
        for log in self._logs_of(topic_id):
            if self._problem_of(log) or log.key in self._claims:
                continue
            self._claims.add(log.key)
            try:
                await self._reencrypt_partition(log, progress)
                self._paused.pop(log.key, None)
            except FileNotFoundError as error:  # Retention or a deletion has removed the file.
                _log.debug("%s changed under its re-encryption: %s", log.path, error)
            except CorruptMessage as error:
                self.totals.failures += 1
                self._damaged[log.key] = str(error)
                _log.error("partition %s will not be re-encrypted until restart: %s", log.path, error)
            except (OSError, RivvenError) as error:
                self.totals.failures += 1
                self._paused[log.key] = self._next_backoff(self._paused.get(log.key), str(error))
                _log.error("re-encryption of %s failed and will be tried again: %s", log.path, error)
            finally:
                self._claims.discard(log.key)
        if await self._update_progress(topic_id, progress):
            await self._finish(topic_id, progress)

    def _problem_of(self, log: PartitionLog) -> str:
        """Returns why the partition cannot be re-encrypted now, or "" if it can."""
        if not log.online:
            return f"partition {log.partition} is offline: {log.offline_reason}"
        paused = self._paused.get(log.key)
        if paused is not None and paused.until > self._clock.monotonic():
            return f"partition {log.partition}: {paused.reason}"
        damage = self._damaged.get(log.key)
        return f"partition {log.partition}: {damage}" if damage else ""

    def _next_backoff(self, before: _Pause | None, reason: str) -> _Pause:
        length = FAILURE_PAUSE_MS if before is None else min(2 * before.length_ms, FAILURE_PAUSE_MS_MAX)
        return _Pause(self._clock.monotonic() + length / 1000, length, reason)

    async def _update_progress(self, topic_id: UUID, progress: ReencryptionProgress) -> bool:
        """Updates a topic's re-encryption progress from its segments' headers. Returns whether nothing is
        left and every partition could be checked.
        """
        done = left = 0
        problem = ""
        for log in self._logs_of(topic_id):
            problem = problem or self._problem_of(log)
            if not log.online or log.deleted:
                continue
            try:
                for segment, header in await self._read_headers(log, self._segments(log)):
                    if self._is_current(log, header):
                        done += segment.size_bytes
                    else:
                        left += segment.size_bytes
            except (OSError, RivvenError) as error:
                problem = problem or f"partition {log.partition}: {error}"
        progress.done_bytes, progress.left_bytes, progress.problem = done, left, problem
        return not left and not problem

    async def _finish(self, topic_id: UUID, progress: ReencryptionProgress) -> None:
        """Completes a topic's re-encryption: removes its unused keys, refuses unencrypted segments from now
        on, and then clears the request.
        """
        try:
            async with self._asking:
                forgotten = await self._forget_keys(topic_id, progress)
                if forgotten is None or not await self._mark_only_sealed(topic_id):
                    return
                await self._keys.set_rewriting(topic_id, False)
        except (OSError, RivvenError) as error:
            self.totals.failures += 1
            progress.problem = str(error)
            _log.error("the re-encryption of topic %s could not be finished: %s", topic_id, error)
            return
        progress.finished = True
        done = progress.done_bytes
        _log.info("topic %s is re-encrypted: %d bytes; %d old keys forgotten", topic_id, done, forgotten)

    async def _forget_keys(self, topic_id: UUID, progress: ReencryptionProgress) -> int | None:
        """Removes the topic's old keys from the key store. Returns their number, or None if data under an old
        key was found after all.

        The order matters. List the old keys first, as no new segment uses them. Then wait for the writes
        under them, and only then check the files.
        """
        older = self._keys.older_key_ids(topic_id)
        logs = self._logs_of(topic_id)
        for log in logs:
            await log.writer.flush(log.log_end_offset)
        if logs:  # The write-ahead log may have copies of segments that retention took before their turn.
            await logs[0].context.wal.forget(max(log.wal_lap for log in logs))
        busy = any(log.key in self._claims for log in logs)
        if not logs or busy or not await self._update_progress(topic_id, progress):
            return None
        context = logs[0].context
        on_disk = partial(key_ids_on_disk, context.files, context.partitions_path, topic_id)
        unused = older - await run_on_worker(context.threads, context.readers, on_disk)
        if unused:
            await self._keys.retire(topic_id, unused)
        return len(unused)

    async def _mark_only_sealed(self, topic_id: UUID) -> bool:
        """Records that the topic has only encrypted segments, unless its encryption was turned off. Returns
        False if that must be tried again later.
        """
        logs = self._logs_of(topic_id)
        if not all(log.config.encryption_enabled for log in logs) or self._keys.only_sealed(topic_id):
            return True
        return await mark_if_only_sealed(self._keys, topic_id, logs)

    # -- a partition -----------------------------------------------------------------------------------------

    async def _reencrypt_partition(self, log: PartitionLog, progress: ReencryptionProgress) -> None:
        """Rewrite every segment that is not under the newest key. The active segment is rolled first.

        Raises CorruptMessage, RivvenError and OSError.
        """
        if log.deleted or not log.size_bytes:
            return
        found = await self._read_headers(log, self._segments(log))
        stale = [(segment, header) for segment, header in found if not self._is_current(log, header)]
        if not stale:
            return
        newest_stale, _ = stale[-1]
        await log.close_segments(newest_stale.base_offset + 1)
        closed = {segment.base_offset: segment for segment in log.closed_segments()}
        for segment, header in stale:
            whole = closed.get(segment.base_offset)
            if whole is None:
                # The index is not saved yet, or retention removed the segment. The next round tries again.
                continue
            if not log.context.accepting:
                raise StorageFailed("a segment cannot be re-encrypted, because the disk is nearly full")
            if not await self._rewrite(log, whole, header, progress):
                return

    async def _rewrite(
        self,
        log: PartitionLog,
        segment: ClosedSegment,
        header: SegmentHeader | None,
        progress: ReencryptionProgress,
    ) -> bool:
        """Copies one segment under the newest key, and puts the copy in its place. Returns False if the log
        changed meanwhile.
        """
        new, _ = self._keys.create(log.topic_id, log.partition)
        path = swap.cleaned_path(log.path, segment.base_offset, new.incarnation.hex())
        source = source_arguments(segment, header, self._keys)
        target = path, new.encode(), self._keys.export(new)
        done, left = progress.done_bytes, progress.left_bytes
        try:
            size = await self._copy(source, target, progress)
            prepared = PreparedSegment(
                segment.base_offset, segment.end_offset, size, segment.max_timestamp, path, sealed=True
            )
            replaced = await log.replace_segments([segment.base_offset], prepared)
        except OSError, RivvenError:
            await self._remove(log, path)
            raise
        if not replaced:
            await self._remove(log, path)
            return False
        progress.done_bytes, progress.left_bytes = done + size, max(0, left - segment.size_bytes)
        self.totals.segments += 1
        return True

    async def _copy(self, source: SourceFields, target: TargetFields, progress: ReencryptionProgress) -> int:
        """Copy a segment in a worker at the allowed rate, and return the bytes written."""
        _, _, _, size_bytes, _, _ = source
        part_bytes = max(PART_BYTES_MIN, min(PART_BYTES, self._rate))
        position = written = 0
        while position < size_bytes:
            started = self._clock.monotonic()
            before = position
            position, written = await self._workers.run(
                "reencrypt_part", source, position, target, written, part_bytes
            )
            self.totals.bytes_read += position - before
            progress.done_bytes += position - before
            progress.left_bytes = max(0, progress.left_bytes - (position - before))
            taken = self._clock.monotonic() - started
            await self._pause(max(0.0, (position - before) / self._rate - taken))
        return int(written)

    async def _remove(self, log: PartitionLog, path: str) -> None:
        context = log.context
        await run_on_worker(context.threads, context.janitor, partial(swap.discard, context.files, path))

    # -- segments --------------------------------------------------------------------------------------------

    def _segments(self, log: PartitionLog) -> list[ClosedSegment]:
        """All segments of a log with batches in their files, the active one too."""
        if log.deleted or not log.size_bytes:
            return []
        loaded = log.usable()
        return [
            ClosedSegment(
                segment.base_offset,
                loaded.end_of(number, log.log_end_offset),
                segment.data.path,
                segment.written_position,
                holes=segment.holes,
            )
            for number, segment in enumerate(loaded.segments)
            if segment.written_position
        ]

    async def _read_headers(
        self, log: PartitionLog, segments: list[ClosedSegment]
    ) -> list[tuple[ClosedSegment, SegmentHeader | None]]:
        context, topic_id, partition = log.context, log.topic_id, log.partition

        def job() -> list[tuple[ClosedSegment, SegmentHeader | None]]:
            found = [
                (segment, read_segment_header(context.files, segment, topic_id, partition))
                for segment in segments
            ]
            for segment, header in found:
                if header is None and self._keys.only_sealed(topic_id):
                    raise forged_segment_error(segment)
            return found

        return await run_on_worker(context.threads, context.readers, job) if segments else []

    def _is_current(self, log: PartitionLog, header: SegmentHeader | None) -> bool:
        """Whether the segment uses the newest topic key, or is plaintext in an unencrypted topic."""
        if header is None:
            return not log.config.encryption_enabled
        return header.topic_key_id == self._keys.newest(log.topic_id)
