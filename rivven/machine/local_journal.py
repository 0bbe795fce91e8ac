"""A journal in one local file: the metadata of a single node, sealed (encrypted) when it is given a key.

`journal_frames` and `journal_sealing` define the bytes. With a key, a plain file is read once more and then
replaced by a sealed one, unless it must be sealed already. Without a key, a sealed file is refused.

Terms
-----
- One append is one frame, which has a checksum, so an append is atomic.
- A *commit round* syncs the pending writes of the whole data directory together, on the *commit thread*. It
  calls `begin_sync`, and later `synced` or `sync_failed`.
- A *mark* is an empty frame after each commit and each rewrite. It only repeats the new durable end.

Threads
-------
The event loop collects appends in `_pending`. When a commit round begins they move to `_round`, the commit
thread writes and syncs them, and `synced` hands them out. After `load`, only that thread writes the file.

Why a crash is safe
-------------------
- If a start finds an unreadable frame that a later frame calls durable, the file is damaged and refused.
  Otherwise the frame is the torn end of an unacknowledged write, which is cut off and kept in a side file.
- After a full disk, the round's frames are durably cut off before their appends fail. Any other error fails
  the whole directory.
- Compaction encodes a snapshot while appends go on to the old file and to `_since`. Then it holds appends
  back (`_switching`), writes both to a new file, and renames that over the old one.
"""

from __future__ import annotations

import asyncio
import errno
import logging
import struct
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Sequence
from functools import partial

from rivven.log.committer import Committer, SyncPlan
from rivven.log.descriptor_shortage import with_retries
from rivven.log.disk_reserve import Ahead
from rivven.log.encryption.sealing import FrameRefused
from rivven.log.files import NO_SPACE, File, Files
from rivven.machine import journal_end, journal_frames
from rivven.machine.journal import Journal, JournalCorrupt, JournalFailed
from rivven.machine.journal_frames import (
    FILE_HEADER,
    FRAME,
    MAGIC,
    NO_RECORDS,
    PLAIN_VERSION,
    Form,
    JournalExtent,
    Plain,
    frame,
    frame_at,
    payload_of,
    proof_of_damage,
    records_of,
)
from rivven.machine.journal_sealing import SEALED_VERSION, JournalKey, SealedHeaderRefused
from rivven.machine.state_machine import JournalRecord
from rivven.workers.threads import Threads

_log = logging.getLogger("rivven.machine")

PENDING_BYTES_MAX = 64 * 1024 * 1024
"""The most payload bytes that may wait for a commit round. Beyond that, appends are refused."""

COMPACTION_BYTES_MIN = 4 * 1024 * 1024
"""The file is not rewritten below this size: reading it back takes a few tens of ms."""

_Append = tuple[Sequence[JournalRecord], asyncio.Future[int]]


class LocalJournal(Journal):
    """A state machine's journal in one local file, made durable by commit rounds. It belongs to the event
    loop.

    `path` is a file in the directory that the committer serves. With a `key`, everything written is
    encrypted. With `was_sealed` as well, the file must exist and be encrypted already. `compacted` gets the
    file's size after each compaction, on the commit thread.
    """

    def __init__(
        self,
        files: Files,
        path: str,
        committer: Committer,
        threads: Threads,
        key: JournalKey | None = None,
        *,
        was_sealed: bool = False,
        compacted: Callable[[int], None] = lambda _size: None,
    ) -> None:
        super().__init__()
        self._files = files
        self._path = path
        self._committer = committer
        self._threads = threads
        self._key = key
        self._was_sealed = was_sealed
        self._compacted = compacted
        self._form: Form = Plain()
        """How the present file stores payloads. Owned by the commit thread after `load`, as is `_end`."""
        self._file: File | None = None
        self._end = 0
        """The file position of the next frame. Owned by the commit thread after `load`."""
        self._ahead = Ahead()
        self._durable = 0
        """The position up to which the file is synced."""
        self._base = 0
        """The file's size after the last rewrite, from which the next is scheduled. It is 0 after a start, or
        a node that restarts often would never rewrite.
        """
        self._pending: list[tuple[bytes, _Append]] = []
        self._pending_bytes = 0
        self._round: list[_Append] = []
        """The appends that the running commit round writes."""
        self._round_error: OSError | None = None
        """The error of a commit round whose write was cut off because the disk is full. The commit thread
        sets it for the event loop.
        """
        self._failure: JournalFailed | None = None
        self._since: list[bytes] | None = None
        """While the journal is compacted: the payloads that were appended to the old file after the snapshot,
        in order. The commit thread fills it.
        """
        self._switching = False
        """Whether a compaction is replacing the journal's file, so that appends must wait."""
        self._rewrites = 0
        self._idle: asyncio.Future[None] | None = None

    @property
    def path(self) -> str:
        return self._path

    def written(self) -> JournalExtent | None:
        """What the file must hold, or None while a compaction replaces it."""
        if self._switching:
            return None
        return JournalExtent(self._path, self._form.header.hex(), self._durable, self._rewrites)

    def has_only_grown(self, written: JournalExtent) -> bool:
        """Whether the file has only grown since `written` returned this."""
        return not self._switching and self._rewrites == written.rewrites

    # -- opening ---------------------------------------------------------------------------------------------

    async def load(self) -> AsyncIterator[JournalRecord]:
        """Yields all records of the journal, and cuts off a last write that a crash has interrupted. Raises
        JournalCorrupt or OSError.
        """
        self._remove_leftover()
        there = self._files.exists(self._path)
        if not there and self._was_sealed:
            raise JournalCorrupt(f"{self._path}: is missing")
        if not there:
            journal_end.check(self._files, self._path, 0)
            self._form, self._file, self._end = self._write_file(self._path, [])
        else:
            self._file = self._files.open(self._path, "write")
            # After a failed fsync the cache may hold what the disk does not: read from the disk.
            self._file.forget_cached(0)
            data = self._file.read(self._file.size(), 0)
            self._form = self._form_of(data)
            journal_end.check(self._files, self._path, len(data))
            self._end = len(self._form.header)
            payloads: list[bytes] = []
            for payload, end in self._frames(data):
                for record in self._records(payload):
                    yield record
                self._end = end
                if payload != NO_RECORDS:
                    payloads.append(payload)
            journal_end.remove_end_file(self._files, self._path)
            if self._key is not None and isinstance(self._form, Plain):
                self._seal_file(payloads)
            else:
                if self._end < len(data):
                    self._truncate_torn_end(data)
                self._file.sync()  # the surviving frames must be durable before they are used
        self._durable = self._end
        self._ahead.keep(self._file, self._end)

    def _form_of(self, data: bytes) -> Form:
        """Reads from the file's header whether it is encrypted, and returns its encoding. Raises
        JournalCorrupt if the file may not be used.
        """
        if data[:4] != MAGIC or len(data) < len(FILE_HEADER):
            raise JournalCorrupt(f"{self._path}: position 0: not a metadata journal")
        version = data[4]
        if version == PLAIN_VERSION:
            if self._was_sealed:
                raise JournalCorrupt(
                    f"the journal {self._path} is not encrypted, though it was before:"
                    " the file may have been replaced"
                )
            return Plain()
        if version != SEALED_VERSION:
            raise JournalCorrupt(
                f"{self._path}: position 4: the journal is written in format {version},"
                f" this version reads up to {SEALED_VERSION}"
            )
        if self._key is None:
            raise JournalCorrupt(f"the journal {self._path} is encrypted, and there is no key to decrypt it")
        try:
            return self._key.form_of(data)
        except (SealedHeaderRefused, FrameRefused) as error:
            raise JournalCorrupt(f"{self._path}: position 0: {error}") from None

    def _frames(self, data: bytes) -> Iterator[tuple[bytes, int]]:
        """Payload and end position of every frame up to the first invalid one."""
        form, position = self._form, self._end
        while position < len(data):
            found = frame_at(data, position)
            if found is None:
                self._refuse_damage(data, position)
                return
            stored, durable = found
            try:
                payload = form.read(stored, position, durable)
            except FrameRefused as error:
                raise JournalCorrupt(f"{self._path}: position {position}: {error}") from None
            position += FRAME.size + len(stored)
            yield payload, position

    def _records(self, payload: bytes) -> list[JournalRecord]:
        try:
            return list(records_of(payload))
        except struct.error as error:
            raise JournalCorrupt(f"{self._path}: position {self._end}: {error}") from error

    def _refuse_damage(self, data: bytes, position: int) -> None:
        """Raises JournalCorrupt if a later frame proves that the bytes at `position` were durable."""
        later = proof_of_damage(data, position)
        if later is not None:
            raise JournalCorrupt(
                f"{self._path}: position {position}: a committed frame is damaged"
                f" (the frame at {later} proves it was durable)"
            )

    def _seal_file(self, payloads: list[bytes]) -> None:
        """Replaces an unencrypted journal file by an encrypted one. It also removes the file with unencrypted
        bytes that an earlier start has cut off.
        """
        side = f"{self._path}.cut"
        # Do this first, because once the journal is sealed nothing shows that these bytes are plain.
        if self._files.exists(side):
            self._files.remove(side)
            self._files.sync_directory(self._directory)
        self._form, self._file, self._end = self._write_file(self._path, payloads)
        _log.warning("%s: was plain, is sealed from now on", self._path)

    def _truncate_torn_end(self, data: bytes) -> None:
        """Cuts an interrupted write off the journal's end, after saving its bytes in a file beside it."""
        assert self._file is not None
        side = f"{self._path}.cut"
        _log.warning("%s: cut %d unfinished bytes at %d", self._path, len(data) - self._end, self._end)
        self._replace(side, [data[self._end :]])
        self._file.truncate(self._end)

    def _remove_leftover(self) -> None:
        for path in (f"{self._path}.new", f"{self._path}.cut.new", f"{self._path}{journal_end.SUFFIX}.tmp"):
            if self._files.exists(path):
                self._files.remove(path)

    # -- appending -------------------------------------------------------------------------------------------

    def append(self, records: Sequence[JournalRecord]) -> asyncio.Future[int]:
        """Queues an entry for the next commit round, as `Journal.append` describes. Raises JournalFailed when
        the directory is offline or cannot keep up.
        """
        if self._failure is not None:
            raise JournalFailed(self._failure.message)
        if self._form.exhausted:
            raise JournalFailed(
                "the journal's encryption key has reached its usage limit; retry after the journal's"
                " next compaction"
            )
        payload = payload_of(records)
        if (
            len(payload) > journal_frames.PAYLOAD_BYTES_MAX
            or self._pending_bytes + len(payload) > PENDING_BYTES_MAX
        ):
            raise JournalFailed(
                "the change is too large for the metadata journal, or too many changes are waiting"
            )
        future: asyncio.Future[int] = asyncio.get_running_loop().create_future()
        self._pending.append((payload, (records, future)))
        self._pending_bytes += len(payload)
        if not self._switching:
            self._committer.mark_dirty(self)
        return future

    @property
    def offline(self) -> bool:
        """Whether every append fails until the journal is opened again. A full disk does not cause this."""
        return self._failure is not None

    def begin_sync(self, plan: SyncPlan) -> None:
        """Adds a job to `plan` that writes all queued journal entries. The committer calls this when it
        begins a commit round, in which the directory's pending writes are synced together.
        """
        if self._switching or not self._pending:
            return
        payloads = [payload for payload, _ in self._pending]
        self._round = [append for _, append in self._pending]
        self._pending = []
        self._pending_bytes = 0
        plan.jobs.append(partial(self._write_round, payloads))

    def synced(self) -> None:
        """Complete the round's appends: commit them, or fail them if the disk was full."""
        error, self._round_error = self._round_error, None
        appends, self._round = self._round, []
        if error is None:
            for records, future in appends:
                self._hand_out(records, future)
        else:
            # Appends made since the round began depend on the lost ones, so they fail too.
            appends += [append for _, append in self._pending]
            self._pending = []
            self._pending_bytes = 0
            self._fail(appends, JournalFailed("the broker's disk is full"))
        self._wake_idle()

    def sync_failed(self, error: OSError) -> None:
        """The directory is offline: nothing more will be journaled until the next start."""
        self._failure = JournalFailed("the log directory is offline")
        appends = [*self._round, *(append for _, append in self._pending)]
        self._round, self._pending, self._pending_bytes = [], [], 0
        _log.error("%s: %s", self._path, error)
        self._fail(appends, self._failure)
        self._wake_idle()

    @staticmethod
    def _fail(appends: Iterable[_Append], error: JournalFailed) -> None:
        for _, future in appends:
            if not future.done():
                future.set_exception(error)

    def _write_round(self, payloads: Sequence[bytes]) -> None:
        """Write and sync a round's frames, on the commit thread.

        A failed write is cut off again. A full disk only fails the round's appends; other errors are raised.
        """
        assert self._file is not None
        frames = _encode_frames(self._form, payloads, self._end, self._durable)
        try:
            _write_all(self._file, frames, self._end)
        except OSError as error:
            self._ahead = Ahead()
            self._file.truncate(self._end)
            if error.errno not in NO_SPACE:
                raise
            self._file.sync()  # a frame that is reported as failed must not come back after a power failure
            self._round_error = error
            return
        self._file.sync()
        self._end += len(frames)
        self._durable = self._end
        since = self._since
        if since is not None:
            since.extend(payloads)
        self._write_mark()
        self._ahead.keep(self._file, self._end)

    def _write_mark(self) -> None:
        """Appends a frame that records how far the file is synced, so that the next start can tell damage
        from a torn end. This frame need not be durable itself.
        """
        assert self._file is not None
        mark = _encode_frames(self._form, (NO_RECORDS,), self._end, self._durable)
        try:
            _write_all(self._file, mark, self._end)
            self._end += len(mark)
        except OSError:
            self._ahead = Ahead()
            self._file.truncate(self._end)

    # -- compacting ------------------------------------------------------------------------------------------

    @property
    def compaction_due(self) -> bool:
        """Whether the file has doubled since the last rewrite and is large enough to be worth rewriting."""
        if self._failure is not None:
            return False
        return self._form.needs_new_key or self._end > max(COMPACTION_BYTES_MIN, 2 * self._base)

    async def compact(self, records: Iterable[JournalRecord], index: int) -> None:
        """Rewrites the file from a snapshot, as `Journal.compact` describes. A full disk leaves the old file
        in place; raises JournalFailed otherwise.
        """
        if self._round or self._pending or self._since is not None:
            raise RuntimeError("the journal cannot be compacted while appends are in flight")
        if index != self.committed_index:
            return
        self._since = []
        payloads: list[bytes] = []
        try:
            for slice_of_records in journal_frames.chunk_records(records):
                payloads.append(payload_of(slice_of_records))
                await asyncio.sleep(0)
            if self._failure is not None:
                return
            self._switching = True  # from here on appends wait for the new file
            done: asyncio.Future[None] = asyncio.get_running_loop().create_future()
            self._committer.run(partial(self._install_compacted, payloads, done))
            await asyncio.shield(done)
        finally:
            if not self._switching:
                self._since = None

    def _install_compacted(self, payloads: list[bytes], done: asyncio.Future[None]) -> None:
        """Writes the compacted journal file and puts it in the old one's place. It runs on the commit thread,
        between commit rounds.
        """
        assert self._since is not None
        fatal: OSError | None = None
        try:
            written = self._write_file(self._path, payloads + self._since)
        except OSError as error:
            fatal = None if error.errno in NO_SPACE else error
            _log.warning("%s: not rewritten: %s", self._path, error)
        else:
            self._form, self._file, self._end = written
            self._durable = self._end
            self._ahead = Ahead()
            self._compacted(self._end)
        self._threads.post(partial(self._finish_compaction, fatal, done))

    def _finish_compaction(self, fatal: OSError | None, done: asyncio.Future[None]) -> None:
        """Finishes a compaction on the event loop: lets the waiting appends go on, or takes the directory
        offline if replacing the file failed.
        """
        self._base = self._end
        self._rewrites += 1
        self._since = None
        self._switching = False
        if fatal is not None:
            self._committer.fail(fatal)
            self.sync_failed(fatal)
        elif self._pending:
            self._committer.mark_dirty(self)
        if not done.done():
            done.set_result(None)
        self._wake_idle()

    # -- files -----------------------------------------------------------------------------------------------

    def _write_file(self, path: str, payloads: Sequence[bytes]) -> tuple[Form, File, int]:
        """Durably write a whole journal file under this name. Returns its form, the open file and its
        size.
        """
        form: Form = Plain() if self._key is None else self._key.new_form()
        position = len(form.header)
        frames = _encode_frames(form, payloads, position, 0)
        if payloads:
            # Without a mark, a start would take damage in these frames for a torn end and cut them off.
            # The mark may call them durable already, because the file gets its name only after its sync.
            end = position + len(frames)
            frames += _encode_frames(form, (NO_RECORDS,), end, end)
        return form, self._replace(path, (form.header, frames)), position + len(frames)

    def _replace(self, path: str, parts: Sequence[bytes]) -> File:
        """Replace a file atomically: write a temporary file, sync it, rename it, and sync the directory.
        Returns the open file.
        """
        temporary = f"{path}.new"
        if self._files.exists(temporary):
            self._files.remove(temporary)
        file = with_retries(lambda: self._files.open(temporary, "new"))
        try:
            _write_all(file, b"".join(parts), 0)
            file.sync()
        except OSError:
            self._files.remove(temporary)
            raise
        self._files.rename(temporary, path)
        with_retries(lambda: self._files.sync_directory(self._directory))
        return file

    @property
    def _directory(self) -> str:
        return self._path.rpartition("/")[0] or "."

    async def close(self) -> None:
        """Wait for pending appends and a running compaction, then release the file."""
        while self._round or self._pending or self._switching:
            self._idle = asyncio.get_running_loop().create_future()
            await self._idle
        if self._failure is None and self._durable:
            self._record_end()
        self._failure = self._failure or JournalFailed("the journal is closed")
        self._file = None

    def _record_end(self) -> None:
        try:
            journal_end.record_end(self._files, self._path, self._durable)
        except OSError as error:
            _log.warning("%s: its end is not noted, the next start does not check it: %s", self._path, error)

    def _wake_idle(self) -> None:
        if self._idle is not None and not self._idle.done():
            self._idle.set_result(None)


def _encode_frames(form: Form, payloads: Iterable[bytes], position: int, durable_end: int) -> bytes:
    """Returns the payloads as consecutive frames, for writing at `position`."""
    parts: list[bytes] = []
    for payload in payloads:
        part = frame(form.store(payload, position, durable_end), durable_end)
        parts.append(part)
        position += len(part)
    return b"".join(parts)


def _write_all(file: File, data: bytes, position: int) -> None:
    """Write everything; a write that makes no progress is ENOSPC."""
    view = memoryview(data)
    while view:
        written = file.write((view,), position)
        if written <= 0:
            raise OSError(errno.ENOSPC, "a write to the journal's file made no progress")
        view = view[written:]
        position += written
