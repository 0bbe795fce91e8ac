"""A log directory with its lock, identity, checkpoint, partitions and free space.

Partitions live in `partitions/<topic id>-<partition>`. Only the metadata knows the topics, so a partition is
opened and removed only on request.

The checkpoint's *clean mark* says that the last shutdown was clean. `durable-ends` is a file with the offset
up to which each partition was synced.

Life of a directory
-------------------
1. `open` blocks. It takes the lock, reads the checkpoint, removes its clean mark, and replays the write-ahead
   log. Afterwards everything belongs to the event loop.
2. `open_partitions` creates a log, recovers it after a crash, or after a clean shutdown only notes its
   numbers. A log that cannot be recovered goes offline alone.
3. A failed sync takes the directory and all its logs offline until a restart (`_take_offline`).
4. `close` writes the clean mark, but only if no partition still waits for its recovery.

Why a crash is safe
-------------------
- The clean mark is gone before any log changes, so every crash is followed by a recovery.
- The last process may have left changes that only the page cache has. A start syncs `durable-ends` and the
  names of the checkpoint and the partitions before it acts on them (`_sync_inherited_state`).
- A partition that the checkpoint or `durable-ends` shows to have had records is never created anew. If its
  directory is missing, recovery reports the loss.
- A deletion renames the partition's directory durably, and removes the files later. A start removes the rest.
- A deleted replica can come back to this node under the same path. Before it does, `open_partitions` waits
  until no thread, saved offset or copy in the write-ahead log refers to the old one. If the process ends
  between the rename and the removal of the offsets, the next start reports the replica as lost, and the
  cluster copies it anew. The other order would let recovery truncate a damaged replica unnoticed.
"""

from __future__ import annotations

import contextlib
import dataclasses
import logging
import os
from collections.abc import Callable, Container, Iterable, Iterator, Sequence
from functools import partial
from typing import Literal, NamedTuple
from uuid import UUID

from rivven.clock import Clock
from rivven.config.topic_settings import TopicConfig
from rivven.core.time_slices import iterate_with_pauses
from rivven.errors import StorageFailed
from rivven.log import (
    clean_shutdown,
    framed_file,
    partition_notes,
    partition_removal,
    wal_inspection,
    wal_replay,
)
from rivven.log.checkpoint import (
    CHECKPOINT_MAGIC,
    CHECKPOINT_NAME,
    CHECKPOINT_VERSION,
    CLEAN_FLAG,
    ENDS_NAME,
    CheckpointManager,
    CheckpointTable,
    DurableEnds,
    load_or_create_ends,
    load_table,
    read_ends,
)
from rivven.log.committer import Committer
from rivven.log.context import BatchOpener, LogContext, LogEvents, LogLimits, NoEvents
from rivven.log.disk_reserve import DiskReserve, ReservedFiles
from rivven.log.encryption import plain_history
from rivven.log.encryption.sealing import SegmentKeys
from rivven.log.epoch_file import save_epochs
from rivven.log.epochs import LeaderEpochs
from rivven.log.files import FileCache, Files, Lock, PatientFiles, SharingFiles, SyncGuardedFiles
from rivven.log.framed_file import FormatTooNew, FramedFileDamaged
from rivven.log.free_space import FreeSpaceWatch
from rivven.log.identity import (
    DirectoryIdentity,
    DirectoryRefused,
    DirectoryTooNew,
    load_or_create,
    lock_directory,
    refusal,
)
from rivven.log.partition_files import NEVER_SAVED, UNKNOWN, OpenedPartition, OpenPlan
from rivven.log.partition_log import PartitionLog
from rivven.log.partition_notes import PartitionNotes
from rivven.log.recovery import recover
from rivven.log.resume_saver import ResumeSaver
from rivven.log.timestamp_lookup import ThreadBatchOpener
from rivven.log.truncated_data import move_cut_files
from rivven.types import PartitionById
from rivven.workers.threads import Threads, run_on_worker

PARTITIONS_NAME = "partitions"
RECOVERIES_PER_JOB = 64
"""Partitions recovered per job. A job for each would cost more than recovering an idle partition."""
PROGRESS_SECONDS = 5.0
"""The interval at which a start after a crash logs how many partitions it has recovered."""

Kept = Literal["all if offline", "cut files", "nothing"]
"""What `renew` keeps of the replica that it replaces. An offline one stays as `.damaged`, unless an earlier
one is kept already.
"""

_log = logging.getLogger("rivven.log")


class _StartState(NamedTuple):
    """What a start reads from the directory before it opens any partition."""

    identity: DirectoryIdentity
    table: CheckpointTable
    ends: DurableEnds
    clean: bool
    synced: bool
    """Whether this start has synced the whole file system, so that recovery need not sync each file."""
    one_disk: bool
    """Whether `partitions` is on the same file system as the directory itself."""


class LogDirectory:
    """One data directory's partition logs. The metadata journal shares `committer`, `files`, `threads`."""

    def __init__(self, path: str, context: LogContext, lock: Lock, state: _StartState) -> None:
        self.path = path
        self.identity = state.identity
        self.committer = context.committer
        self.files = context.files
        self.threads = context.threads
        self.was_clean = state.clean
        """Whether the last shutdown was clean."""
        self.failure: str | None = None
        """Why the directory is offline."""
        self.truncated_bytes = 0
        """Bytes that recovery has truncated from logs since this start."""
        self._synced = state.synced
        self._context = context
        self.hot_memory = context.hot_memory
        self._checkpoints = context.checkpoints
        self._lock = lock
        self._logs: dict[PartitionById, PartitionLog] = {}
        self._present: set[str] = set(context.files.list(context.partitions_path))
        """The names of the partitions' directories, whether their logs are open or not."""
        self._names = partition_removal.DirectoryNames(context.partitions_path)
        self._half_removed: list[str] = []
        """Partitions whose deletion an earlier process began."""
        aside = {name for name in self._present if name.endswith(partition_removal.DAMAGED_SUFFIX)}
        self._present -= aside
        self.damaged = set(
            _partitions_of_names(name.removesuffix(partition_removal.DAMAGED_SUFFIX) for name in aside)
        )
        """The partitions that have a damaged replica kept in a `.damaged` directory."""
        self._deleted: dict[PartitionById, PartitionLog | None] = {}
        """The deleted replicas whose saved offsets may still be on the disk, or whose files a thread may
        still use.
        """
        self._logged: dict[PartitionById, int] = {}
        """For each deleted partition whose records may still be in the write-ahead log: the number of the
        newest period (lap) of that log that has some.
        """
        self._stored_at_start = len(self._present)
        self._recovered = 0
        self._report_at = context.clock.monotonic() + PROGRESS_SECONDS
        self._space = FreeSpaceWatch(context, path)

    @classmethod
    def open(
        cls,
        path: str,
        files: Files,
        threads: Threads,
        clock: Clock,
        *,
        node_id: int,
        cluster_id: str | None = None,
        limits: LogLimits | None = None,
        events: LogEvents | None = None,
        opener: BatchOpener | None = None,
        keys: SegmentKeys | None = None,
        entropy: Callable[[int], bytes] = os.urandom,
        reserve: DiskReserve | None = None,
    ) -> LogDirectory:
        """Lock, identify and read the directory, creating it at the first start. Blocking. Without `keys` no
        segment can be encrypted or decrypted; without `reserve` a full disk cannot be freed.

        Raises DirectoryRefused (with a hint) when it is locked, too new, damaged, or not permitted.
        """
        committer: Committer | None = None

        def sync_failed(synced: str, error: OSError) -> None:
            if committer is not None:  # Until then, the error refuses the start.
                committer.sync_failed(synced, error)

        files = SyncGuardedFiles(files, sync_failed)
        # The reserve is for freeing a full disk, so ordinary appends to segments must not use it up.
        records: Files = files
        if reserve is not None:
            records = ReservedFiles(files, reserve, contents=False)
            files = ReservedFiles(files, reserve)
        lock, state = _lock_and_read(files, path, node_id, cluster_id, entropy)
        events = NoEvents() if events is None else events
        if limits is None:
            limits = LogLimits()
        cache = FileCache(records, limits.open_files)
        files = SharingFiles(files, cache, one_disk=state.one_disk)
        checkpoints = CheckpointManager(files, f"{path}/{CHECKPOINT_NAME}", threads, state.table)

        def failed(error: OSError) -> None:
            directory._take_offline(error)

        committer = Committer(files, path, threads, failed, events.commit_round, state.ends, clock.monotonic)
        checkpoints.attach(committer)
        if opener is None:
            opener = ThreadBatchOpener(threads)
        context = LogContext(
            files,
            threads,
            clock,
            committer,
            f"{path}/{PARTITIONS_NAME}",
            limits,
            events,
            opener,
            checkpoints,
            cache,
            state.ends,
            keys,
            reserve,
            entropy,
            state.identity.directory_id,
        )
        context.resume_saver = ResumeSaver(context)
        directory = cls(path, context, lock, state)
        directory._remove_leftovers()
        directory._space.start()
        return directory

    @property
    def context(self) -> LogContext:
        return self._context

    def use_keys(self, keys: SegmentKeys) -> None:
        """Set the source of keys for encrypted segments. Call it before the first partition is opened."""
        self._context.keys = keys

    def become_replicated(self) -> None:
        """Join a cluster: the controller assigns the epochs, and the checkpoint keeps high watermarks."""
        if not self._context.replicated:
            self._checkpoints.table = self._checkpoints.table.upgrade_for_cluster()
            for log in self:
                log.saved_high_watermark = log.durable_end

    # -- partitions ------------------------------------------------------------------------------------------

    def __iter__(self) -> Iterator[PartitionLog]:
        return iter(list(self._logs.values()))

    @property
    def lasting_objects(self) -> int:
        """Roughly how many Python objects the logs hold. A log has twice as many once it was used."""
        return 20 * (len(self._logs) + min(len(self._logs), self._context.loads))

    def __len__(self) -> int:
        return len(self._logs)

    @property
    def online(self) -> bool:
        return self.failure is None

    @property
    def accepting(self) -> bool:
        """Whether clients may append, which requires free space above the reserve."""
        return self._context.accepting

    @property
    def wal_bytes(self) -> int:
        """The size of the write-ahead log, which is 0 while there is none."""
        return self._context.wal.size_bytes

    def stored(self) -> set[PartitionById]:
        """The partitions that have any state in this directory, whether they are open or not."""
        entries = (*self._checkpoints.table.keys(), *self._context.durable_ends.keys())
        return {*_partitions_of_names(self._present), *entries, *self.damaged}

    def get(self, topic_id: UUID, partition: int) -> PartitionLog | None:
        """Returns the partition's log, or None if the partition is not open."""
        return self._logs.get((topic_id, partition))

    async def open_partition(self, topic_id: UUID, partition: int, config: TopicConfig) -> PartitionLog:
        """The partition's log: opened, recovered after a crash, or newly created (durably).

        A partition that cannot be opened is returned offline, with `offline_reason`. Raises
        KAFKA_STORAGE_ERROR when the directory is offline or a new one cannot be created.
        """
        return (await self.open_partitions(topic_id, (partition,), config))[0]

    async def open_partitions(
        self, topic_id: UUID, partitions: Sequence[int], config: TopicConfig
    ) -> list[PartitionLog]:
        """Open several partitions of a topic. New ones share one commit round."""
        missing = [number for number in partitions if (topic_id, number) not in self._logs]
        to_recover: list[PartitionLog] = []
        created = False
        if self._deleted and any((topic_id, number) in self._deleted for number in missing):
            await self.forget_deleted()
        if self._logged:  # A replay must not write a deleted replica's batches into a new one.
            lap = max((self._logged.get((topic_id, number), 0) for number in missing), default=0)
            await self._context.wal.forget(lap, hurry=True)
        async for partition in iterate_with_pauses(missing):
            new = self._make_directory(topic_id, partition, config)
            created = created or new
            saved = None if new else self._checkpoints.table.get((topic_id, partition))
            log = PartitionLog(self._context, topic_id, partition, config, saved or NEVER_SAVED)
            # Only a clean shutdown's checkpoint entry can be trusted without reading the files.
            if not new and (saved is None or not self.was_clean):
                to_recover.append(log)
            else:
                self._logs[log.key] = log
        for start in range(0, len(to_recover), RECOVERIES_PER_JOB):
            await self._recover(to_recover[start : start + RECOVERIES_PER_JOB])
        if created or self._names.new:  # `new` includes directories of an earlier call that failed.
            self.committer.mark_dirty(self._names)
            await self._names.durable(self._context)
            self._check_online()
        return [self._logs[topic_id, partition] for partition in partitions]

    async def delete_partition(self, topic_id: UUID, partition: int) -> None:
        """Take the partition offline and durably rename its directory. Its files are removed later.

        Raises KAFKA_STORAGE_ERROR.
        """
        await self._remove_partition(topic_id, partition, partition_removal.DELETED_SUFFIX)
        await self.delete_damaged((topic_id, partition))

    async def delete_damaged(self, key: PartitionById) -> None:
        """Remove the damaged replica that was kept aside, if there is one. Raises KAFKA_STORAGE_ERROR."""
        if key in self.damaged:
            await partition_removal.remove_partition(
                self._context, f"{key[0]}-{key[1]}{partition_removal.DAMAGED_SUFFIX}"
            )
            self.damaged.discard(key)

    async def forget_copies(self, topic_ids: Container[UUID]) -> None:
        """Wait until the write-ahead log has none of these topics' records, or the directory is offline."""
        if self.wal_bytes:
            laps = [log.wal_lap for key, log in self._logs.items() if key[0] in topic_ids]
            laps += [lap for key, lap in self._logged.items() if key[0] in topic_ids]
            with contextlib.suppress(StorageFailed):
                await self._context.wal.forget(max(laps, default=0))

    async def forget_deleted(self) -> None:
        """Waits until no running job or saved offset of a deleted replica is left, so that a new replica of
        the same partition cannot be affected. Raises KAFKA_STORAGE_ERROR.
        """
        context, deleted = self._context, dict(self._deleted)
        if not deleted:
            return
        # A truncation or a swap runs to its end even after the deletion, and uses the replica's path.
        if any(log and log.loaded and (log.truncating or log.loaded.replacing) for log in deleted.values()):
            await context.settled()
        # Each thread runs its jobs in order, so an empty job waits for all earlier ones.
        for worker in (context.writer, context.janitor):
            await run_on_worker(context.threads, worker, lambda: None)
        await self._checkpoints.save()
        self._check_online()
        try:
            await run_on_worker(context.threads, self.committer.worker, context.durable_ends.removal_job())
        except OSError as error:
            raise context.refused(error) from error
        for key in deleted:
            self._deleted.pop(key, None)
        if not self._deleted:
            context.durable_ends.removals_saved()

    async def renew(
        self,
        old: PartitionLog,
        start: int,
        epochs: LeaderEpochs,
        prepare: Callable[[Files, str], None] | None = None,
        *,
        keep: Kept = "all if offline",
    ) -> PartitionLog:
        """Replace a replica by an empty log that begins at `start`. Raises KAFKA_STORAGE_ERROR.

        `prepare` adds files to the new directory before the log start offset is saved there.
        """
        self._check_online()
        was_plain = old.plaintext_history
        if keep == "cut files" and old.key in self.damaged:
            await self.delete_damaged(old.key)  # The cut files move by way of that name.
        set_aside = keep == "cut files" or (
            keep == "all if offline" and not old.online and old.key not in self.damaged
        )
        # A replica that is kept must be whole, and a start would miss its directory if the write-ahead log
        # still had records for it. A queued write can end during the wait, and is then copied there too.
        while self._context.wal.holds(old.wal_lap):
            await self._context.wal.forget(old.wal_lap, hurry=True)
        await self._remove_partition(
            *old.key, partition_removal.DAMAGED_SUFFIX if set_aside else partition_removal.DELETED_SUFFIX
        )
        if set_aside:
            self.damaged.add(old.key)
        log = await self.open_partition(*old.key, old.config)

        def begin(files: Files, path: str) -> None:
            if was_plain:
                plain_history.remove_marker(files, path)
            if prepare is not None:
                prepare(files, path)
            if keep == "cut files":
                move_cut_files(files, path + partition_removal.DAMAGED_SUFFIX, path)
            save_epochs(files, path, epochs)
            partition_notes.save(files, path, PartitionNotes(start))

        await log.save_file(begin, "begin anew")
        await self._recover([log])
        log.check_usable()
        if keep == "cut files":
            await self.delete_damaged(old.key)
        return log

    async def _remove_partition(self, topic_id: UUID, partition: int, suffix: str) -> None:
        """Close a partition's log, drop its saved offsets, and durably rename its directory with `suffix`."""
        log = self._logs.pop((topic_id, partition), None)
        if self._context.replicated:
            self._deleted[topic_id, partition] = log
        if log is not None:
            self._checkpoints.forget(log)
            log.delete()
        else:
            self._checkpoints.remove((topic_id, partition))
        name = f"{topic_id}-{partition}"
        self._context.durable_ends.remove((topic_id, partition))
        self._present.discard(name)
        self._names.new.discard(f"{self._context.partitions_path}/{name}")
        lap = self._logged.get((topic_id, partition), 0) if log is None else log.wal_lap
        if self._context.wal.holds(lap):
            self._logged[topic_id, partition] = lap
        try:
            await partition_removal.remove_partition(self._context, name, suffix, lap)
        except StorageFailed:
            self._present.add(name)  # it must not be taken for a new, empty directory
            raise
        self._context.wal.when_purged(lap, partial(self._on_wal_purged, (topic_id, partition), lap))

    def _on_wal_purged(self, key: PartitionById, lap: int, failure: StorageFailed | None) -> None:
        """Called when the write-ahead log no longer holds any record of a deleted partition, or has
        failed."""
        if failure is None and self._logged.get(key) == lap:
            del self._logged[key]

    @property
    def has_directories(self) -> bool:
        """Whether the folder of partitions should hold any. Any thread may ask."""
        return bool(self._present)

    def partitions_on_disk(self) -> set[PartitionById]:
        """The partitions that have a directory which is not being removed."""
        return {*_partitions_of_names(self._present), *self.damaged}

    async def retain_only(self, known_ids: Iterable[UUID]) -> list[str]:
        """Delete the partitions of topics not in `known_ids`, completing deletions that a crash interrupted.
        Returns their names, including those that were already renamed for removal.

        The caller must have proof of the deletions: its own journal's records, or the cluster's metadata.
        """
        ids = set(known_ids)
        known = {str(topic_id) for topic_id in ids}
        names = self._present | {f"{key[0]}-{key[1]}" for key in self.damaged}
        orphans = sorted(name for name in names if name.rpartition("-")[0] not in known)
        # A crash between a deletion and the next checkpoint leaves entries that nothing else removes.
        for gone in [key for key in self._checkpoints.table.keys() if key[0] not in ids]:  # noqa: SIM118
            self._checkpoints.remove(gone)
        self._context.durable_ends.retain_only(ids)
        for name in orphans:
            topic_id, _, partition = name.rpartition("-")
            try:
                key = UUID(topic_id), int(partition)
            except ValueError:
                continue  # The name is not a partition's, and foreign files are left alone.
            _log.info("removing %s: its topic is gone", name)
            await self.delete_partition(*key)
        return orphans + [name for name in self._half_removed if name.rpartition("-")[0] not in known]

    async def _recover(self, logs: Sequence[PartitionLog]) -> None:
        """Recover logs after a crash, on one thread. A log that cannot be opened goes offline."""
        context, table = self._context, self._checkpoints.table
        plans = [log.open_plan(table.get(log.key) or NEVER_SAVED, synced=self._synced) for log in logs]

        def job() -> list[OpenedPartition | Exception]:
            results = []
            for plan in plans:
                results.append(_try_recover(context, plan))
                self._count_recovery()
            return results

        for log, opened in zip(logs, await run_on_worker(context.threads, context.readers, job), strict=True):
            self._logs[log.key] = log
            if isinstance(opened, OpenedPartition):
                self._adopt_recovered(log, opened)
            else:
                log.take_offline(str(opened))
            if self.failure is not None:
                log.take_offline(self.failure)

    def _count_recovery(self) -> None:
        """Reports the progress of a long start. It runs on the thread that recovers."""
        self._recovered += 1
        now = self._context.clock.monotonic()
        if not self.was_clean and now >= self._report_at and self._recovered <= self._stored_at_start:
            self._report_at = now + PROGRESS_SECONDS
            _log.info(
                "%s: %d of %d partitions are recovered", self.path, self._recovered, self._stored_at_start
            )

    def _adopt_recovered(self, log: PartitionLog, opened: OpenedPartition) -> None:
        log.adopt(opened)
        self._checkpoints.note(log)
        if opened.truncated_bytes:
            self.truncated_bytes += opened.truncated_bytes
            self._context.events.recovery_truncated(opened.truncated_bytes)
            _log.warning(
                "%s: recovery cut %d bytes after offset %d and kept them beside the log; leader epoch is %d",
                log.path,
                opened.truncated_bytes,
                log.log_end_offset,
                log.leader_epoch,
            )

    def _make_directory(self, topic_id: UUID, partition: int, config: TopicConfig) -> bool:
        """Create the directory of a partition that is new. Returns False if the partition has existed."""
        name = f"{topic_id}-{partition}"
        if name in self._present:
            return False
        self._check_online()
        if self._checkpoints.table.get((topic_id, partition)) is not None:
            return False  # The partition existed before, so recovery reports what is missing.
        noted = self._context.durable_ends.get((topic_id, partition))
        if noted is not None and (noted.durable_end != 0 or self._context.replicated):
            return False  # The same, for a partition that is younger than the checkpoint.
        try:
            path = f"{self._context.partitions_path}/{name}"
            self.files.make_directory(path)
            partition_notes.begin(self.files, path)
            if config.encryption_enabled:
                plain_history.create_marker(self.files, path)
            self._names.new.add(path)
        except OSError as error:
            self._context.log_error(f"cannot create partition {name}: {error}")
            raise self._context.refused(error, "the broker's disk refused to create a partition") from error
        self._present.add(name)
        return True

    def _remove_leftovers(self) -> None:
        """Complete deletions that were interrupted."""
        for name in partition_removal.leftovers(self._present):
            self._present.discard(name)
            self._half_removed.append(name.removesuffix(partition_removal.DELETED_SUFFIX))
            self._context.in_background(
                partial(partition_removal.remove_tree, self.files, f"{self._context.partitions_path}/{name}")
            )

    # -- failing and ending ----------------------------------------------------------------------------------

    def _check_online(self) -> None:
        if self.failure is not None:
            raise StorageFailed("the broker's log directory is offline")

    def _take_offline(self, error: OSError) -> None:
        """Take the directory and all its logs offline, after a failed sync or write."""
        self.failure = str(error)
        self._context.durable_ends.close()
        self._context.wal.stop()
        _log.critical("log directory %s is offline: %s", self.path, error)
        _log.error("the data directory is offline until restart: %s", self.failure)
        for log in list(self._logs.values()):
            log.take_offline(self.failure)

    def set_producer_expiration(self, expiration_ms: int) -> None:
        """Change producer.id.expiration.ms, from the next pass of retention on."""
        if (limits := self._context.limits).producer_expiration_ms != expiration_ms:
            self._context.limits = dataclasses.replace(limits, producer_expiration_ms=expiration_ms)

    def begin_stop(self) -> None:
        """Leave the unfinished rolls to `close`, so that no step of a stop has to wait behind them."""
        self._context.stopping = True

    async def close(self, clean: bool = True) -> None:
        """Flush the logs, save the state for a fast start, and release the lock.

        Without `clean`, nothing is flushed or saved, so the next start recovers as after a crash.
        """
        self.begin_stop()
        self._checkpoints.close()
        self._space.stop()
        await self._context.settled()
        try:
            if clean and self.online:
                # A partition that is only in the checkpoint may be on a volume that is not mounted.
                expected = (*_partitions_of_names(self._present), *self._checkpoints.table.keys())
                recovered = self.was_clean or all(key in self._logs for key in expected)
                await clean_shutdown.close_cleanly(
                    self._context, self._checkpoints, self._logs.values(), self.path, recovered=recovered
                )
            else:
                self._context.wal.stop()
                if self.committer.running:
                    await self._context.committer.round_end()
        finally:
            self.committer.close()
            self._context.close()
            self._lock.release()


def _lock_and_read(
    files: Files, path: str, node_id: int, cluster_id: str | None, entropy: Callable[[int], bytes]
) -> tuple[Lock, _StartState]:
    lock = lock_directory(files, path)
    try:
        return lock, _read_state(files, path, load_or_create(files, path, node_id, cluster_id, entropy))
    except OSError as error:
        lock.release()
        raise refusal(path, error) from error
    except BaseException:
        lock.release()
        raise


def _read_state(files: Files, path: str, identity: DirectoryIdentity) -> _StartState:
    wal = _survey_wal(files, path)  # This comes first, so that its refusal leaves every file as it was.
    partitions = f"{path}/{PARTITIONS_NAME}"
    if not files.exists(partitions):
        files.make_directory(partitions)
        files.sync_directory(path)
    names = files.list(partitions)
    ends = _load_ends(files, path, names, logged=wal is not None)
    table, clean = _load_checkpoint(files, path, names)
    _sync_inherited_state(files, path, ends)
    if wal is not None:
        clean = clean and not wal.frames  # A clean stop leaves no frames, so this checkpoint is an older one.
        wal_replay.replay_at_start(files, path, ends, wal)
    # After a crash, write the page cache to the disk, with a single call where possible.
    one_disk = files.disk_of(path) == files.disk_of(partitions)
    synced = not clean and one_disk and files.sync_all(path)
    return _StartState(identity, table, ends, clean, synced, one_disk)


def _sync_inherited_state(files: Files, path: str, ends: DurableEnds) -> None:
    """Makes durable what a start has read about which partitions exist, and how far they reach.

    Even a clean stop can interrupt the removal or the creation of a partition before its last sync. A power
    failure could otherwise bring back a removed replica's offsets, so that its successor seems to have lost
    records, or take away a new directory with the records that this run acknowledges.
    """
    ends.rewrite()
    files.sync_directory(path)
    files.sync_directory(f"{path}/{PARTITIONS_NAME}")


def _try_recover(context: LogContext, plan: OpenPlan) -> OpenedPartition | Exception:
    try:
        return recover(PatientFiles(context.files, context.cache), context.cache, plan)
    except (OSError, StorageFailed) as error:
        return error


def _load_checkpoint(files: Files, path: str, present: Iterable[str]) -> tuple[CheckpointTable, bool]:
    """Returns the checkpoint's entries and whether the last shutdown was clean. The clean-shutdown flag is
    cleared before any change.

    A lost checkpoint is recreated with an unknown state for every partition.
    """
    name = f"{path}/{CHECKPOINT_NAME}"
    try:
        found = framed_file.read(files, name, CHECKPOINT_MAGIC, CHECKPOINT_VERSION)
        if found is None:
            table = CheckpointTable()
            for key in _partitions_of_names(present):
                table.put(key, UNKNOWN)
            framed_file.replace(files, name, table.image(clean=False))
            return table, False
        flags, payload = found
        table = load_table(name, payload, flags)
    except FormatTooNew as error:
        raise DirectoryTooNew(error.message, "start the version of the broker that wrote that file") from None
    except FramedFileDamaged as error:
        raise DirectoryRefused(
            error.message,
            "remove the file log-checkpoint: every log is then read from its start, which takes longer,"
            " and nothing is lost",
        ) from None
    clean = bool(flags & CLEAN_FLAG)
    if clean:
        framed_file.replace(files, name, table.image(clean=False))
    return table, clean


def _load_ends(files: Files, path: str, present: Iterable[str], *, logged: bool) -> DurableEnds:
    """Loads the file `durable-ends`, which has the offset up to which each partition was synced."""
    with _refuse_damaged_ends():
        return load_or_create_ends(files, f"{path}/{ENDS_NAME}", _partitions_of_names(present), logged=logged)


def check_ends(files: Files, path: str) -> None:
    """Raises DirectoryRefused if a start would refuse the file `durable-ends`. It only reads."""
    with _refuse_damaged_ends():
        read_ends(files, f"{path}/{ENDS_NAME}")


@contextlib.contextmanager
def _refuse_damaged_ends() -> Iterator[None]:
    removal_hint = (
        "remove the file: whatever is whole on the disk then counts as durable, and nothing is lost"
    )
    try:
        yield
    except FormatTooNew as error:
        # The version has no checksum, so one flipped bit looks the same.
        hint = (
            f"start the version of the broker that wrote that file. If no later one has run here,"
            f" {removal_hint}"
        )
        raise DirectoryTooNew(error.message, hint) from None
    except FramedFileDamaged as error:
        raise DirectoryRefused(error.message, removal_hint) from None


def _survey_wal(files: Files, path: str) -> wal_inspection.WalInspection | None:
    """The write-ahead log that this start must replay or remove, if any. Raises DirectoryRefused."""
    try:
        wal = wal_inspection.inspect_wal(files, path)
    except FormatTooNew as error:
        raise DirectoryTooNew(error.message, "start the version of the broker that wrote that file") from None
    if wal is not None:
        wal_replay.refuse_if_damaged(wal)
    return wal


def _partitions_of_names(names: Iterable[str]) -> list[PartitionById]:
    """The partitions whose directories have these names."""
    keys = []
    for name in names:
        topic_id, _, partition = name.rpartition("-")
        with contextlib.suppress(ValueError):
            keys.append((UUID(topic_id), int(partition)))
    return keys
