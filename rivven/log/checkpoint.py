"""The two files in which a log directory records how far each partition has come. Both are big endian.

Terms
-----
- A commit round calls each member's `begin_sync`, and later `synced` or `sync_failed`.
- An *image* is a file's content in memory, and a *slot* is the position of one partition's entry in it.

The files
---------
`log-checkpoint` is replaced as a whole, at most every CHECKPOINT_SECONDS unless somebody waits for it. It
only limits how much a start must read, so a full disk leaves the old file and takes nothing offline. Log end,
size and timestamp are trusted only after a clean shutdown. Each partition has 64 bytes::

    topic id 16 | partition i32 | leader epoch i32 | log start i64 | recovery point i64 | log end i64 |
    size in bytes i64 | oldest segment's largest timestamp i64

A member of a cluster writes version 2 with REPLICATED_FLAG, and 16 bytes more::

    high watermark i64 | end of the dropped tombstones i64

`durable-ends` tells recovery what it must never lose. It is written in every commit round before anything is
acknowledged, and synced every SYNC_SECONDS. An older entry is still true, because an end only grows; a
truncation syncs the lower end before it shortens a file, and an entry's removal is synced before its replica
is created again. Version 2 says that a write-ahead log has newer ends, and must be replayed. It names that
log and says how far it has come (`MarkedLog`), unless release 0.5.0 wrote it::

    "RVDE" | version u16 | log id 16 | synced u64 | needless u64 | CRC-32C of the three u32 | zeros to 64
    then per partition:
    topic id 16 | partition i32 | durable end i64 | bytes kept aside i64 | zeros 24 | CRC-32C of these u32

The event loop owns both files' contents in memory (`CheckpointManager`, `DurableEnds`). When a commit round
begins, it hands a copy of the bytes to the commit thread. That thread writes `durable-ends` only after the
round's syncs, and a checkpoint's recovery points come from earlier rounds. So after a crash both files may
lag behind the logs, but neither calls a batch durable that is not.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Collection, Iterable
from functools import partial
from struct import Struct
from typing import NamedTuple, Protocol
from uuid import UUID

from crc32c import crc32c

from rivven.errors import StorageFailed
from rivven.log.committer import Committer, SyncPlan
from rivven.log.files import NO_SPACE, File, Files
from rivven.log.framed_file import FormatTooNew, FramedFileDamaged, encode, replace
from rivven.types import PartitionById
from rivven.workers.threads import Cancellable, Job, Threads, Worker, resolve_future

_log = logging.getLogger("rivven.log")

CHECKPOINT_NAME = "log-checkpoint"
CHECKPOINT_MAGIC = b"RVCP"
CHECKPOINT_VERSION = 2
CLEAN_FLAG = 1
REPLICATED_FLAG = 2

_entry = Struct(">16siiqqqqq")
ENTRY_BYTES = _entry.size
_replicated_entry = Struct(_entry.format + "qq")


class CheckpointEntry(NamedTuple):
    """One partition's checkpoint.

    `oldest_timestamp` is the largest timestamp in the partition's first segment, or -1 if unknown.
    """

    leader_epoch: int
    log_start_offset: int
    recovery_point: int
    log_end_offset: int
    size_bytes: int
    oldest_timestamp: int
    high_watermark: int = -1
    """A lower bound of the high watermark. It is -1 on a single node."""
    tombstones_end: int = 0


class CheckpointTable:
    """The checkpoint's entries by partition.

    Only the event loop uses the table; another thread may write the bytes that `image()` returns.
    """

    def __init__(self, *, replicated: bool = False) -> None:
        self.replicated = replicated
        self.layout = _replicated_entry if replicated else _entry
        self._image = bytearray()
        self._slots: dict[PartitionById, int] = {}
        self._free: list[int] = []

    def __len__(self) -> int:
        return len(self._slots)

    def __contains__(self, key: PartitionById) -> bool:
        return key in self._slots

    def keys(self) -> list[PartitionById]:
        return list(self._slots)

    def get(self, key: PartitionById) -> CheckpointEntry | None:
        slot = self._slots.get(key)
        if slot is None:
            return None
        return CheckpointEntry(*self.layout.unpack_from(self._image, slot)[2:])

    def put(self, key: PartitionById, entry: CheckpointEntry) -> None:
        slot = self._slots.get(key)
        if slot is None:
            slot = self._free.pop() if self._free else self._grow()
            self._slots[key] = slot
        fields = entry if self.replicated else entry[:-2]  # Version 1 lacks the last two fields.
        self.layout.pack_into(self._image, slot, key[0].bytes, key[1], *fields)

    def remove(self, key: PartitionById) -> None:
        slot = self._slots.pop(key, None)
        if slot is not None:
            self._image[slot : slot + self.layout.size] = bytes(self.layout.size)
            self._free.append(slot)

    def image(self, clean: bool) -> bytes:
        """Returns the bytes of the whole checkpoint file. A free slot is an entry of zeros."""
        version, flags = (CHECKPOINT_VERSION, REPLICATED_FLAG) if self.replicated else (1, 0)
        return encode(CHECKPOINT_MAGIC, version, self._image, flags=flags | (CLEAN_FLAG if clean else 0))

    def upgrade_for_cluster(self) -> CheckpointTable:
        """Converts a single node's checkpoint to version 2, which cluster members use. Every record that the
        single node has synced counts as committed.
        """
        table = CheckpointTable(replicated=True)
        for key in self._slots:
            if (entry := self.get(key)) is not None:
                table.put(key, entry._replace(high_watermark=entry.recovery_point))
        return table

    def _grow(self) -> int:
        slot = len(self._image)
        self._image += bytes(self.layout.size)
        return slot


def load_table(path: str, payload: bytes, flags: int = 0) -> CheckpointTable:
    """Parse a checkpoint's payload. Raises FramedFileDamaged for a truncated or duplicate entry."""
    table = CheckpointTable(replicated=bool(flags & REPLICATED_FLAG))
    if len(payload) % table.layout.size:
        raise FramedFileDamaged(path, "the checkpoint's last entry is cut short")
    for topic_id, partition, *fields in table.layout.iter_unpack(payload):
        if topic_id == bytes(16):
            continue  # The slot is free.
        key = (UUID(bytes=topic_id), partition)
        if key in table:
            raise FramedFileDamaged(path, f"the checkpoint has two entries for partition {key[0]}-{key[1]}")
        table.put(key, CheckpointEntry(*fields))
    return table


CHECKPOINT_SECONDS = 10.0
"""Interval between checkpoints of a busy directory. Recovery reads the segments from the one
that has the recovery point, less what a resume point (`resume_point`) lets it skip.
"""

Waiter = Callable[[StorageFailed | None], None]


class CheckpointedLog(Protocol):
    """A log with an entry in the checkpoint (`store.LogStore`)."""

    deleted: bool

    @property
    def key(self) -> PartitionById: ...
    @property
    def checkpoint_entry(self) -> CheckpointEntry: ...
    def checkpoint_saved(self, entry: CheckpointEntry) -> None: ...


class CheckpointManager:
    """Writes a log directory's checkpoint file, as a member of commit rounds. Only the event loop calls it.

    A log that has changed is in `moved` until a round begins, then in `_save_slots_job` until that round
    ends. Only then does the log learn that its entry is durable. Likewise a caller of `save` moves from
    `_waiting` to `_served`, so that no round which began before the call can answer it.

    `table` has all partitions, including those that are not open yet.
    """

    def __init__(self, files: Files, path: str, threads: Threads, table: CheckpointTable) -> None:
        self._files = files
        self._path = path
        self._threads = threads
        self._committer: Committer | None = None
        self.moved: dict[CheckpointedLog, None] = {}
        """The logs that have changed, and whose entries the next checkpoint takes anew."""
        self._save_slots_job: list[tuple[CheckpointedLog, CheckpointEntry]] = []
        self._waiting: list[Waiter] = []
        self._served: list[Waiter] = []
        self._no_space: OSError | None = None
        """The disk-full error that kept this commit round from writing the checkpoint. The commit thread sets
        it before the commit round ends.
        """
        self._timer: Cancellable | None = None
        self._changed = False
        self._closed = False
        self.table = table

    def attach(self, committer: Committer) -> None:
        """Write checkpoints as part of this committer's commit rounds from now on."""
        self._committer = committer

    def note(self, log: CheckpointedLog) -> None:
        """Makes the next checkpoint record this log's current offsets, unless the log is deleted."""
        if log.deleted:
            return
        self.moved[log] = None
        if self._timer is None and not self._closed:
            self._timer = self._threads.later(CHECKPOINT_SECONDS, self._on_timer)

    def forget(self, log: CheckpointedLog) -> None:
        """Remove the entry of a deleted partition."""
        self.moved.pop(log, None)
        self._save_slots_job = [pair for pair in self._save_slots_job if pair[0] is not log]
        self.remove(log.key)

    def remove(self, key: PartitionById) -> None:
        """Leave a partition out of the next checkpoint."""
        self.table.remove(key)
        self._changed = True

    async def save(self, log: CheckpointedLog | None = None) -> None:
        """Waits until a checkpoint with the current entries, including that of `log`, is durable, or until
        the directory has failed. A full disk raises StorageFailed.
        """
        future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        if log is not None and not log.deleted:
            self.moved[log] = None
        self._waiting.append(partial(resolve_future, future))
        self._request_round()
        await future

    def close(self) -> None:
        """Stop the periodic checkpoints."""
        self._closed = True
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def take_entries(self) -> None:
        """Update the table with the entries of the logs that have changed."""
        for log in self.moved:
            entry = log.checkpoint_entry
            self.table.put(log.key, entry)
            self._save_slots_job.append((log, entry))
            self._changed = True
        self.moved.clear()

    # -- the commit round's member ---------------------------------------------------------------------------

    def begin_sync(self, plan: SyncPlan) -> None:
        self._served += self._waiting
        self._waiting = []
        self.take_entries()
        if self._changed:
            self._changed = False
            plan.jobs.append(partial(self._write, self.table.image(clean=False)))

    def synced(self) -> None:
        error, self._no_space = self._no_space, None
        if error is not None:
            self._postpone(error)
            return
        for log, entry in self._save_slots_job:
            log.checkpoint_saved(entry)
        self._wake_waiters()

    def sync_failed(self, error: OSError) -> None:
        """Wake all waiters without an error. They find their logs offline, as the directory has failed."""
        self._served += self._waiting
        self._waiting = []
        self._wake_waiters()

    def _write(self, image: bytes) -> None:
        """Write the checkpoint on the commit thread.

        A full disk keeps the old file; other failures raise OSError.
        """
        try:
            replace(self._files, self._path, image)
        except OSError as error:
            if error.errno not in NO_SPACE:
                raise
            self._no_space = error

    def _postpone(self, error: OSError) -> None:
        """Keep the unsaved changes for a later checkpoint, because the disk is full."""
        _log.error("%s is not written and will be tried again: %s", self._path, error)
        self._changed = True
        again = [log for log, _ in self._save_slots_job]
        self._wake_waiters(StorageFailed("the broker's disk is full"))
        for log in again:
            self.note(log)

    def _wake_waiters(self, failure: StorageFailed | None = None) -> None:
        self._save_slots_job.clear()
        served, self._served = self._served, []
        for wake in served:
            wake(failure)

    def _on_timer(self) -> None:
        self._timer = None
        self._request_round()

    def _request_round(self) -> None:
        if self._committer is not None:
            self._committer.mark_dirty(self)


ENDS_NAME = "durable-ends"
ENDS_MAGIC = b"RVDE"
ENDS_VERSION = 2

SYNC_SECONDS = 1.0
"""The interval between syncs of `durable-ends`. After a power failure the file may lack the updates of the
last interval.
"""
UNKNOWN_END = -1
"""Says that it is unknown how far a partition was synced, because it is older than the file `durable-ends`.
Every whole batch on the disk then counts as synced.
"""

UNNAMED_LOG = bytes(16)
"""Stands for the id of a write-ahead log that has none, or whose id was lost with `durable-ends`."""

_marked = Struct(">16sQQ")
_head = Struct(f">4sH{_marked.size}sI22x")
_end_entry = Struct(">16siqq24x")
_crc = Struct(">I")
_end = Struct(">q")
_END_AT, _CRC_AT = 20, _end_entry.size
END_ENTRY_BYTES = _end_entry.size + _crc.size
_FREE_END = bytes(END_ENTRY_BYTES)


class MarkedLog(NamedTuple):
    """The write-ahead log that a start must replay, as `durable-ends` names it.

    The frame numbers expose an older copy of that log, even if it comes with a matching `log-witness` file.
    """

    log_id: bytes
    synced: int = 0
    """The write-ahead log's frames were synced at least up to this number."""
    needless: int = 0
    """The write-ahead log's frames up to this number need no replay, because the segments that they were
    copied from are synced.
    """


class Noted(NamedTuple):
    """A partition's entry in `durable-ends`. `kept_bytes` is the size of the files in which recovery has
    saved the bytes that it truncated.
    """

    durable_end: int
    kept_bytes: int


class DurableEnds:
    """The file `durable-ends`, which records up to which offset each partition is synced. Each partition's
    entry has a fixed position.

    Only the event loop calls the methods. The jobs that they return run on the commit thread.
    """

    def __init__(self, file: File, path: str, image: bytearray) -> None:
        self._file = file
        self._path = path
        self._image = image
        self._slots: dict[bytes, int] = {}
        """Each entry's position, keyed by its raw topic id and partition. Building ten thousand UUIDs would
        delay a start by 50 ms.
        """
        self._free: list[int] = []
        self._freed: set[int] = set()
        """The file positions of entries that were removed, but whose removal may not be synced yet."""
        self._changed: tuple[int, int] | None = None
        """The byte range of `_image` that is not yet written to the file."""
        self._refused = False
        """Whether the last write of `durable-ends` has failed, so that the whole file must be written again.
        The commit thread sets it.
        """
        self._threads: Threads | None = None
        self._syncer: Worker | None = None
        self._timer: Cancellable | None = None
        for slot in range(_head.size, len(image), END_ENTRY_BYTES):
            name = bytes(image[slot : slot + _END_AT])
            whole = crc32c(image[slot : slot + _CRC_AT]) == _crc.unpack_from(image, slot + _CRC_AT)[0]
            # An entry with a wrong checksum is free or torn. Its partition then has no known end.
            if whole and name not in self._slots:
                self._slots[name] = slot
            else:
                self._free.append(slot)

    def attach(self, threads: Threads, syncer: Worker) -> None:
        """Start the periodic syncs of `durable-ends`, which run on the worker `syncer`."""
        self._threads, self._syncer = threads, syncer

    def mark(self, log: MarkedLog | None) -> Job:
        """Records in `durable-ends` which write-ahead log a start must replay, or with None that it needs
        none.

        Returns a job for the commit thread that syncs the change or raises OSError.
        """
        self._image[: _head.size] = _encode_header(log)
        return self._save_slots_job([0])

    def note_frames(self, log: MarkedLog) -> None:
        """Let the next commit round record the write-ahead log's newest frame numbers in the file's
        header.
        """
        self._image[: _head.size] = _encode_header(log)
        self._mark_slots_dirty(0, 0)

    def raise_offsets(self, ends: dict[bytes, int]) -> Job:
        """Raise the offsets up to which these partitions are recorded as synced. An end that is higher or
        unknown stays.

        Returns a job for the commit thread that syncs the entries or raises OSError.
        """
        higher = {
            name: end
            for name, end in ends.items()
            if (slot := self._slots.get(name)) is None
            or UNKNOWN_END < _end.unpack_from(self._image, slot + _END_AT)[0] < end
        }
        if higher:
            self.move(higher)
        return self._save_slots_job(self._slots[name] for name in ends)

    def keys(self) -> list[PartitionById]:
        return [(UUID(bytes=name[:16]), int.from_bytes(name[16:], signed=True)) for name in self._slots]

    def retain_only(self, topic_ids: Collection[UUID]) -> None:
        """Remove the entries of all partitions whose topic is not in `topic_ids`."""
        known = {topic_id.bytes for topic_id in topic_ids}
        for name in [name for name in self._slots if name[:16] not in known]:
            self._free_slot(name)

    def get(self, key: PartitionById) -> Noted | None:
        slot = self._slots.get(entry_prefix(key))
        return None if slot is None else Noted(*_end_entry.unpack_from(self._image, slot)[2:])

    def put(self, key: PartitionById, noted: Noted) -> None:
        """Set a partition's entry, which the next commit round writes."""
        name = entry_prefix(key)
        slot = self._slots.get(name) or self._add(name)
        _end_entry.pack_into(self._image, slot, key[0].bytes, key[1], *noted)
        self.move({name: noted.durable_end})

    def move(self, ends: dict[bytes, int]) -> None:
        """Set the durable end offsets that the next commit round writes. The keys of `ends` come from
        `entry_prefix`.
        """
        image, slots = self._image, self._slots
        first, last = len(image), 0
        for name, end in ends.items():
            slot = slots.get(name) or self._add(name)
            _end.pack_into(image, slot + _END_AT, end)
            _crc.pack_into(image, slot + _CRC_AT, crc32c(image[slot : slot + _CRC_AT]))
            if slot < first:
                first = slot
            if slot > last:
                last = slot
        self._mark_slots_dirty(first, last)

    def lower(self, key: PartitionById, durable_end: int) -> Job:
        """Lowers the offset up to which a partition is recorded as synced, before a truncation. Returns a job
        for the commit thread that syncs the change or raises OSError.
        """
        self.move({entry_prefix(key): durable_end})
        return self._save_slots_job([self._slots[entry_prefix(key)]])

    def removal_job(self) -> Job:
        """A job for the commit thread that makes the removal of deleted partitions' entries durable, or
        raises OSError.
        """
        return self._save_slots_job(self._freed)

    def removals_saved(self) -> None:
        """Notes that the removal of all deleted partitions' entries from `durable-ends` is durable. Call it
        after the job of `removal_job` has succeeded, if nothing was removed meanwhile.
        """
        self._freed.clear()

    def _save_slots_job(self, slots: Iterable[int]) -> Job:
        """Returns a job that writes and syncs the entries at these positions, as they are now.

        Position 0 is the header, which has the size of an entry.
        """
        entries = {slot: bytes(self._image[slot : slot + END_ENTRY_BYTES]) for slot in slots}

        def job() -> None:
            for slot, entry in entries.items():
                self._write_whole(entry, slot)
            self._file.sync()

        return job

    def remove(self, key: PartitionById) -> None:
        """Remove the entry of a deleted partition."""
        self._free_slot(entry_prefix(key))

    def _free_slot(self, name: bytes) -> None:
        slot = self._slots.pop(name, None)
        if slot is not None:
            self._image[slot : slot + END_ENTRY_BYTES] = _FREE_END
            self._free.append(slot)
            self._freed.add(slot)
            self._mark_slots_dirty(slot, slot)

    def take(self) -> Job | None:
        """Returns a job that writes the changed entries of `durable-ends`. The commit thread runs it once the
        logs are synced up to those offsets.
        """
        if self._refused:
            self._refused = False
            self._changed = 0, len(self._image)
        if self._changed is None:
            return None
        start, end = self._changed
        self._changed = None
        content = bytes(memoryview(self._image)[start:end])
        if self._timer is None and self._threads is not None:
            self._timer = self._threads.later(SYNC_SECONDS, self._sync_due)
        return lambda: self._write(content, start)

    def sync(self) -> None:
        """Sync the entries that commit rounds have written to `durable-ends` so far. Any thread may call.
        Raises OSError.
        """
        self._file.sync()

    def rewrite(self) -> None:
        """Makes the file durable as a start has read it. Blocking. Raises OSError if the sync fails.

        A refused write does not stop a start, which may be needed to free a full disk.
        A sync alone would not do: after a failed one, the page cache has entries that it never writes again.
        """
        self._write(bytes(self._image), 0)
        self.sync()

    def close(self) -> None:
        """Stop the periodic syncs."""
        self._threads = None
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _write(self, content: bytes, position: int) -> None:
        """Writes changed entries of `durable-ends`, on the commit thread. A failure is harmless, because the
        older entries are still true.
        """
        try:
            self._write_whole(content, position)
        except OSError as error:
            self._refused = True
            _log.warning("%s: durable ends are not noted, which the next round does: %s", self._path, error)

    def _write_whole(self, content: bytes, position: int) -> None:
        written = 0
        while written < len(content):
            written += self._file.write((memoryview(content)[written:],), position + written)

    def _sync_due(self) -> None:
        self._timer = None
        if self._syncer is not None:
            self._syncer.submit(self._sync)

    def _sync(self) -> None:
        try:
            self.sync()
        except OSError as error:
            _log.warning("%s: not synced: %s", self._path, error)

    def _mark_slots_dirty(self, first: int, last: int) -> None:
        """Let the next commit round write the entries from position `first` to position `last`."""
        end, changed = last + END_ENTRY_BYTES, self._changed
        self._changed = (first, end) if changed is None else (min(changed[0], first), max(changed[1], end))

    def _add(self, name: bytes) -> int:
        """Give a partition a free or a new entry, and return its position."""
        slot = self._slots[name] = self._free.pop() if self._free else len(self._image)
        self._image[slot : slot + END_ENTRY_BYTES] = name.ljust(END_ENTRY_BYTES, b"\0")
        return slot


def _encode_header(log: MarkedLog | None) -> bytes:
    if log is None:
        return _head.pack(ENDS_MAGIC, 1, b"", 0)  # Every release reads version 1.
    marked = _marked.pack(*log)
    return _head.pack(ENDS_MAGIC, ENDS_VERSION, marked, crc32c(marked))


def wal_to_replay(files: Files, path: str) -> MarkedLog | None:
    """The write-ahead log that `durable-ends` asks a start to replay, or None.

    Blocking. Raises FormatTooNew, FramedFileDamaged and OSError.
    """
    _, version, marked, crc = _head.unpack(_check_header(path, files.open(path, "read").read(_head.size, 0)))
    if version != ENDS_VERSION:
        return None
    if crc != crc32c(marked):  # Release 0.5.0 has written zeros, or a bit has flipped.
        return MarkedLog(UNNAMED_LOG)
    return MarkedLog(*_marked.unpack(marked))


def load_or_create_ends(
    files: Files, path: str, present: Iterable[PartitionById], *, logged: bool = False
) -> DurableEnds:
    """Load the file `durable-ends`, which has each partition's synced end offset. Blocking. Raises
    FormatTooNew, FramedFileDamaged and OSError.

    A missing file is created durably, with an unknown end for each partition in `present`. With `logged` it
    asks for the replay of whichever write-ahead log is there.
    """
    if not files.exists(path):
        image = bytearray(_encode_header(MarkedLog(UNNAMED_LOG) if logged else None))
        for topic_id, partition in present:
            entry = _end_entry.pack(topic_id.bytes, partition, UNKNOWN_END, 0)
            image += entry + _crc.pack(crc32c(entry))
        replace(files, path, bytes(image))
    file = files.open(path, "write")
    return DurableEnds(file, path, _check_header(path, file.read(file.size(), 0)))


def read_ends(files: Files, path: str) -> DurableEnds | None:
    """Load the file `durable-ends` without writing anything, so that it works on a read-only disk. None if
    the file is missing.

    Blocking. Raises FormatTooNew, FramedFileDamaged and OSError.
    """
    if not files.exists(path):
        return None
    file = files.open(path, "read")
    return DurableEnds(file, path, _check_header(path, file.read(file.size(), 0)))


def _check_header(path: str, content: bytes) -> bytearray:
    """Checks the header of the file `durable-ends`, and returns its content without a partial last entry,
    which a crash may have left.
    """
    if len(content) < _head.size or content[:4] != ENDS_MAGIC:
        raise FramedFileDamaged(path, f"the file's header is cut short or does not begin with {ENDS_MAGIC!r}")
    version = _head.unpack_from(content)[1]
    if version > ENDS_VERSION:
        raise FormatTooNew(path, version, ENDS_VERSION)
    if version == 0:
        raise FramedFileDamaged(path, "the file has format version 0, which no release writes")
    whole = (len(content) - _head.size) // END_ENTRY_BYTES * END_ENTRY_BYTES
    return bytearray(content[: _head.size + whole])


def entry_prefix(key: PartitionById) -> bytes:
    """The bytes with which a partition's entry in `durable-ends` begins."""
    return key[0].bytes + key[1].to_bytes(4)
