"""What all partition logs of one directory share: files, threads, commit rounds, keys and limits.

`directory.LogDirectory` owns the one context, so that each partition log stays small.

The event loop owns the logs' state. What may block goes to one of these threads, which posts its result back:

| thread             | does                                                              | in order |
|--------------------|-------------------------------------------------------------------|----------|
| `committer.worker` | commit rounds, epoch files, and renaming a deleted partition      | yes      |
| `writer`           | the appends that would stall the event loop                       | yes      |
| `janitor`          | indexes, snapshots, notes, swaps, truncations and deletions       | yes      |
| `readers`          | reads that miss the page cache, and recovery                      | no       |

Code relies on that order: an empty job on a thread waits for all jobs that were submitted before it.

A dirty file is *pinned* if it is kept open until its sync, so that the sync reports any write error.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Coroutine
from dataclasses import dataclass
from functools import partial
from typing import Any, Protocol
from uuid import UUID

from rivven.clock import Clock
from rivven.core.tasks import Tasks
from rivven.errors import DiskFull, RivvenError, StorageFailed
from rivven.log.checkpoint import CheckpointManager, DurableEnds
from rivven.log.committer import Committer
from rivven.log.disk_reserve import DiskReserve
from rivven.log.encryption.frame_buffers import FrameBuffers
from rivven.log.encryption.sealing import KeyUnavailable, Seal, SegmentHeader, SegmentKeys
from rivven.log.epoch_saver import EpochSaver
from rivven.log.files import NO_SPACE, FileCache, Files, PatientFiles
from rivven.log.open_pacing import FirstUses
from rivven.log.segment_index import IndexMemory
from rivven.log.tail_cache import HotMemory
from rivven.log.wal import WriteAheadLog
from rivven.workers.threads import Job, Threads, Worker, times_blocked

SLOW_WRITE_SECONDS = 0.002
"""A small write on the event loop counts as a stall if it has blocked and taken longer than this."""
STALLS_SECONDS_MAX = 0.02
"""If writes block the event loop for this long within one second, the kernel is throttling writers, and a
thread takes over the writing.

A single short stall is usually a wait for the GIL or a lock.
"""
WATCH_SECONDS = 0.001
"""To tell whether a slow write has blocked, the thread's count of sleeps (`times_blocked`) is compared with
an earlier reading. That reading is renewed after this time.
"""
SLOW_DISK_SECONDS = 1.0
"""How long all writes go to the writer thread after they have stalled the event loop."""
ERROR_LOG_SECONDS = 5.0
"""Least interval between messages about refused writes. A full disk refuses thousands a second."""

_log = logging.getLogger("rivven.log")


class LogEvents(Protocol):
    """The events that the log reports for metrics. They are called on the event loop."""

    def commit_round(self, files: int, seconds: float) -> None:
        """A commit round ended; `seconds` were spent on the commit thread."""
        ...

    def recovery_truncated(self, size: int) -> None:
        """Recovery truncated a log by this many bytes."""
        ...


class NoEvents:
    """A `LogEvents` that ignores every event, for logs without metrics."""

    def commit_round(self, files: int, seconds: float) -> None:
        pass

    def recovery_truncated(self, size: int) -> None:
        pass


class ResumePoints(Protocol):
    """What logs tell `resume_saver.ResumeSaver`. The arguments' types are built on this module."""

    def note(self, store: Any, writer: Any) -> None: ...
    def forget(self, store: Any) -> None: ...
    def remove(self, store: Any) -> None: ...
    def close(self) -> None: ...


class BatchOpener(Protocol):
    """Decodes one batch for a lookup by timestamp: in a worker process, or inline if the batch is small.

    Both methods raise RecordsUnreadable when the client's own data does not decode.
    """

    async def first_offset_with_timestamp(
        self, batch: bytes, timestamp: int, from_offset: int
    ) -> tuple[int, int] | None:
        """Returns (offset, timestamp) of the first record at or after both bounds, or None."""
        ...

    async def max_timestamp_offset(self, batch: bytes) -> tuple[int, int] | None:
        """(offset, timestamp) of the first record with the largest timestamp, None without timestamps."""
        ...


@dataclass(frozen=True, slots=True)
class LogLimits:
    """The resource limits of one log directory."""

    producers_per_partition: int = 10_000
    """max.producer.ids.per.partition: about 4 MB of entries; the least recently active is evicted.

    Pool (Partitions): idempotent producers of a partition. Refusal: the producer that wrote longest ago is
    forgotten. Share: none: only writers of that partition add to it, and the log stores no principal.
    """
    producer_expiration_ms: int = 86_400_000
    """producer.id.expiration.ms: the idle time after which a partition forgets a producer."""
    reserve_bytes: int = 0
    """log.dir.reserve.bytes: free space below which clients' appends are refused."""
    open_files: int = 1024
    """Segment files kept open in the cache. As many again may be open while dirty, and as many while being
    synced. The rest of RLIMIT_NOFILE is for connections."""
    thread_write_bytes: int = 64 << 10
    """The size from which a write goes to the writer thread instead of running on the event loop.

    Measured while a disk was kept busy: the longest write on the loop was 8 ms with this limit, 29 ms with
    256 KiB, 109 ms without; throughput was the same.
    """
    reader_threads: int = 4
    """Threads for reads that would block: enough to keep a disk's queue busy.

    Pool (Workers): threads that read from disk. Refusal: the job waits. Share: all, round robin; an extra
    thread serves other principals. Kept in: workers.threads, log.context.
    """
    hot_tail_bytes: int = 64 << 20
    """Size of the cache for the newest batches, which up-to-date consumers read."""
    wal_file_bytes: int = 0
    """The size of each of the two files of the write-ahead log, in whole pages. 0 turns it off."""


class LogContext:
    """The shared parts of one directory.

    Any thread may use `files`, `cache` and `frames`; the rest belongs to the event loop.
    """

    __slots__ = (
        "_blocked",
        "_closed",
        "_error_logged_at",
        "_gathered",
        "_stalled",
        "_stalls_since",
        "_unstoppable",
        "accepting",
        "cache",
        "checkpoints",
        "clock",
        "committer",
        "durable_ends",
        "epoch_saver",
        "events",
        "files",
        "first_uses",
        "frames",
        "hot_memory",
        "index_memory",
        "janitor",
        "keys",
        "limits",
        "loads",
        "opener",
        "partitions_path",
        "pins_left",
        "readers",
        "reserve",
        "resume_saver",
        "sealed_ahead_bytes",
        "slow",
        "stopping",
        "threads",
        "wal",
        "watched_until",
        "writer",
    )

    resume_saver: ResumePoints
    """The directory sets it, because it works on whole logs."""

    def __init__(
        self,
        files: Files,
        threads: Threads,
        clock: Clock,
        committer: Committer,
        partitions_path: str,
        limits: LogLimits,
        events: LogEvents,
        opener: BatchOpener,
        checkpoints: CheckpointManager,
        cache: FileCache,
        durable_ends: DurableEnds,
        keys: SegmentKeys | None,
        reserve: DiskReserve | None,
        entropy: Callable[[int], bytes],
        directory_id: UUID,
    ) -> None:
        self.keys = keys
        """The source of encryption keys. If it is None, no segment can be encrypted or decrypted."""
        self.hot_memory = HotMemory(limits.hot_tail_bytes, threads)
        self.frames = FrameBuffers()
        self.first_uses = FirstUses()
        self.loads = 0
        """How many logs were opened since the start."""
        self.sealed_ahead_bytes = 0
        """The bytes that are encrypted already and wait for the writer thread."""
        self.files = files
        self.cache = cache
        self.reserve = reserve
        """The disk space that is reserved for operations that free space, or None if there is no reserve."""
        self.pins_left = limits.open_files
        """How many more files with unsynced bytes may be kept open until their sync."""
        self.threads = threads
        self.clock = clock
        self.committer = committer
        self.partitions_path = partitions_path
        self.limits = limits
        self.events = events
        self.opener = opener
        self.index_memory = IndexMemory()
        self.writer: Worker = threads.worker("log-write")
        """Writes, in order, the batches that would block the event loop."""
        self.readers: Worker = threads.worker("log-read", limits.reader_threads)
        self.janitor: Worker = threads.worker("log-files")
        """The thread that runs slow file changes in order: indexes, snapshots, `partition-notes`, segment
        swaps and deletions.
        """
        self.stopping = False
        """Whether the broker is stopping. The janitor then skips the rolls that it has not finished."""
        self.accepting = True
        """Whether clients may append. False below log.dir.reserve.bytes and on a full disk."""
        self.checkpoints = checkpoints
        self.durable_ends = durable_ends
        durable_ends.attach(threads, self.janitor)
        root = partitions_path.rpartition("/")[0]
        self.epoch_saver = EpochSaver(PatientFiles(files, cache), root, threads, committer)
        self.wal = WriteAheadLog(self, limits.wal_file_bytes, limits.reserve_bytes, entropy, directory_id)
        self._closed = False
        self._unstoppable = Tasks()
        self.slow = False
        """Whether the writer thread does all writing for a while, as writes have stalled the event loop."""
        self.watched_until = float("-inf")
        """The monotonic time until which the last reading of the thread's sleeps is recent enough to tell
        whether a slow write has blocked. A later write on the event loop must call `start_stall_check` first.
        """
        self._blocked: int | None = None
        self._stalled = self._stalls_since = 0.0
        self._gathered: list[Callable[[], Job]] = []
        self._error_logged_at = -ERROR_LOG_SECONDS

    @property
    def replicated(self) -> bool:
        """Whether the directory belongs to a member of a cluster."""
        return self.checkpoints.table.replicated

    def start_stall_check(self, now: float) -> None:
        """Reads how often this thread has slept so far, so that `note_slow_write` can tell whether a slow
        write has waited for the disk or was only preempted.
        """
        self._blocked, self.watched_until = times_blocked(), now + WATCH_SECONDS

    def note_slow_write(self, started: float) -> None:
        """Leave all writing to the writer thread for a while if the disk keeps stalling the event loop.

        A preemption does not count: it is frequent on a busy host, where the thread would be far slower,
        because it waits for the GIL after every write.
        """
        if self._blocked is not None and self._blocked == times_blocked():
            return
        if started - self._stalls_since > SLOW_DISK_SECONDS:
            self._stalled, self._stalls_since = 0.0, started
        self._stalled += self.clock.monotonic() - started
        if self._stalled >= STALLS_SECONDS_MAX and not self.slow:
            self.slow = True
            self.threads.later(SLOW_DISK_SECONDS, self._resume_inline_writes)

    def _resume_inline_writes(self) -> None:
        self.slow = False

    def write_on_thread(self, write: Callable[[], Job], *, large: bool) -> None:
        """Run `write` on the writer thread, and then its result on the event loop.

        A large write starts at once. The small writes of one loop iteration share one job.
        """
        if large:
            self.writer.submit(partial(self._write, [write]))
            return
        if not self._gathered:
            self.threads.soon(self._submit_queued_writes)
        self._gathered.append(write)

    def _submit_queued_writes(self) -> None:
        writes, self._gathered = self._gathered, []
        if not self._closed:
            self.writer.submit(partial(self._write, writes))

    def _write(self, writes: list[Callable[[], Job]]) -> None:
        for ended in [write() for write in writes]:  # An earlier post would make the loop take the GIL.
            self.threads.post(ended)

    def check_room(self, path: str, *, internal: bool) -> None:
        """Decides whether an append may go on while disk space is low, and raises KAFKA_STORAGE_ERROR if not.

        The broker's `internal` appends pass. On a completely full disk, only those to the audit trail do.
        """
        if self.reserve is not None and self.reserve.full and path not in self.reserve.allowed_partitions:
            raise DiskFull
        if not internal:
            raise StorageFailed("records are refused, because the disk is nearly full")

    def refused(self, error: OSError, message: str = "the broker's disk refused the write") -> StorageFailed:
        """Return the error for a failed disk operation. A full disk also stops appends for a while."""
        if error.errno not in NO_SPACE:
            return StorageFailed(message)
        if self.reserve is not None:
            self.reserve.notice()
        return DiskFull()

    def log_error(self, message: str) -> None:
        """Log a failure that may come with every request, at most one every ERROR_LOG_SECONDS."""
        now = self.clock.monotonic()
        if now - self._error_logged_at >= ERROR_LOG_SECONDS:
            self._error_logged_at = now
            _log.error("%s", message)

    def segment_cipher(self, header: SegmentHeader) -> Seal:
        """Returns the header and cipher of a segment. Thread-safe. Raises KeyUnavailable, FrameRefused."""
        if self.keys is None:
            raise KeyUnavailable("the records are encrypted, and this broker has no keys to decrypt them")
        return Seal(header, self.keys.sealer(header))

    def newest_key_id(self, topic_id: UUID) -> bytes | None:
        """The id of the topic key for new segments, or None if no key is available."""
        return None if self.keys is None else self.keys.newest(topic_id)

    def only_sealed(self, topic_id: UUID) -> bool:
        """Whether the topic has only encrypted segments, so that a plaintext segment is a forgery."""
        return self.keys is not None and self.keys.only_sealed(topic_id)

    def may_begin_plain(self, topic_id: UUID) -> bool:
        """Whether the topic may start a plaintext segment."""
        return self.keys is None or self.keys.may_begin_plain(topic_id)

    def in_background(self, job: Job) -> None:
        """Run a job on the thread for slow file changes. After `close` it is skipped, and the next start does
        the work.
        """
        if not self._closed:
            self.janitor.submit(job)

    async def run_to_completion[T](self, change: Coroutine[Any, Any, T]) -> T:
        """Run a change of a log's files to completion, even if the caller is cancelled. Closing the directory
        waits for it.
        """

        async def outcome() -> T | RivvenError:
            try:
                return await change
            except RivvenError as error:  # The caller gets the error; the task itself has not failed.
                return error

        task: asyncio.Task[T | RivvenError] = self._unstoppable.spawn(outcome(), "log change")
        task.add_done_callback(lambda _: change.close())
        if isinstance(result := await asyncio.shield(task), RivvenError):
            raise result
        return result

    async def settled(self) -> None:
        """Waits until all file changes that were started with `run_to_completion` have finished."""
        await self._unstoppable.wait_all()

    def close(self) -> None:
        """Stop the threads once their submitted jobs are done, and close the cached files."""
        self._closed = True
        self.durable_ends.close()
        self.epoch_saver.close()
        self.resume_saver.close()
        self.hot_memory.close()
        self.wal.stop()
        self.wal.join()
        for worker in (self.writer, self.readers, self.janitor):
            worker.close()
        self.cache.clear()
