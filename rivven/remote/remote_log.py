"""The leader's side of a partition's remote log: uploads, retention and the log start offset.

The *remote log* is the run of the pieces that the manifest lists, from offset `start` to `end`.

This module decides the changes, and the base class `HeadWriter` makes each with one conditional write of the
head. Its `_lock_for_change` admits one change at a time, and first *takes* the manifest, which fences earlier
leaders. Its `_replace` swaps the pieces in a range of offsets. Its `_schedule_deletion` deletes unlisted
objects later.

- Only stable records are uploaded: committed, durable, and not part of an open transaction.
- The local log *fits* if it has the same history as the remote log below `end`. After an unclean election it
  may not. Nothing is uploaded then, because the bucket would hold two histories as one.
- The log start offset is saved in the manifest, and pieces that lie wholly below it are dropped with the same
  write.

One `RemoteLog` serves one leadership, on the event loop. `features.tiered_storage.service` drives it.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Awaitable, Callable, Sequence
from contextlib import nullcontext

from msgspec.structs import replace

from rivven.config.settings import LONG_MAX
from rivven.log.files import Buffer
from rivven.log.partition_log import PartitionLog
from rivven.remote.bucket import BucketError, Missing
from rivven.remote.manifest import HEAD_NAME, Epochs, ManifestEntry, ManifestHead, Piece, joined_epochs
from rivven.remote.manifest_reader import ManifestReader
from rivven.remote.manifest_writer import HeadWriter
from rivven.remote.piece import build_entry_and_footer, split_into_blocks
from rivven.remote.reader import RemoteReader
from rivven.remote.sealing import PieceKeys, RetiredSigner
from rivven.remote.store import RemoteStore
from rivven.remote.upload_source import (
    PendingPiece,
    batch_fingerprint,
    bytes_from,
    read_next_piece,
    uploadable_end,
)
from rivven.workers.threads import run_on_worker

LARGE_BYTES = 1 << 20
"""An upload of at least this size waits for one of the node's `LARGE_UPLOADS_MAX` slots, to bound memory."""

Resealed = tuple[Buffer, bytes, int]
"""The new content of an uploaded piece that is rewritten: its stored batches, its segment header for the
manifest, and its byte position.
"""


class LogDiverged(BucketError):
    """The local log has diverged from the partition's data in the bucket, and does not continue it."""

    reason = "diverged"


class RemoteLog(HeadWriter):
    """A partition's remote log for one leadership. Any call may be retried after an error or cancellation."""

    def __init__(
        self,
        store: RemoteStore,
        log: PartitionLog,
        epoch: int,
        log_start: Callable[[], int],
        keys: PieceKeys,
        era: int = 0,
    ) -> None:
        """`log_start` returns this replica's log start offset over both tiers, without asking the bucket."""
        super().__init__(store, log.topic_id, log.partition, epoch, keys, era)
        self.log = log
        self.reader = RemoteReader(self, log.context.opener)
        self.kept_from = LONG_MAX
        """The offset from which the replicas keep their segments, because the bucket may have lost them."""
        self._log_start = log_start
        self._inherited_end = log.log_end_offset
        """The local log's end when this leadership began."""
        self._fitted = False
        """Whether the local log was found to continue the uploaded data after this leader took the manifest
        over. From then on only this leader uploads.
        """
        self._differs_at = LONG_MAX
        """An offset at which the bucket's batch differs from the local log's; LONG_MAX if none is known."""
        self._asked_start = 0
        """The log start offset that `advance_start` is about to save, or 0. Records below it need not
        exist.
        """
        self._oldest: tuple[ManifestHead, Piece | None] | None = None
        """The oldest uploaded piece, with the version of the manifest in which it was looked up."""
        self._upload_times: dict[str, int] = {}
        """By object key: the upload time of objects whose records have no timestamps. Retention uses it as
        their age.
        """

    def close(self) -> None:
        """Ends this leadership's use of the remote log, and evicts the partition from the read cache, so that
        nothing of a shredded topic stays there.

        The reader refers to this log, and such a cycle is never freed once `gc.freeze` has seen it. So later
        callers get a closed reader of a copy of the manifest.
        """
        super().close()
        self.reader.close()
        last = ManifestReader(self.store, self.log.topic_id, self.log.partition, self.keys)
        last.folder, last.head = self.folder, self.head
        self.reader = RemoteReader(last, self.log.context.opener)
        self.reader.close()

    def _check(self, found: ManifestHead | None) -> None:
        """Validates a loaded manifest. Raises Fenced if a later leader wrote it, and Missing if there is a
        gap between its end and the local log's start.
        """
        super()._check(found)
        start = max(self._log_start(), self._asked_start, 0 if found is None else found.end)
        if start < self.log.log_start_offset:
            state = "is missing" if found is None else f"ends at offset {found.end}"
            raise Missing(
                f"the manifest's head {state}, but the local log begins at {self.log.log_start_offset},"
                " so the records before that are in neither"
            )

    def _choose_reported(self, missing: list[str]) -> list[str]:
        """Adds the first objects whose records the disk has, because their faults keep those segments."""
        local = bisect_left(missing, f"{self.folder}{self.log.log_start_offset:020d}")
        first = super()._choose_reported(missing)
        return first + missing[max(len(first), local - 1) : local + 1]

    # -- consistency of the local and the remote log ---------------------------------------------------------

    async def load(self) -> bool:
        """Reads the manifest's head. Until this leader has taken the manifest over, it also compares the last
        uploaded batch with the local one.
        """
        try:
            exists = await super().load()
        except Missing:
            if self.taken or self._log_start() < self.log.log_start_offset:
                raise
            # This leader never owned the head that it had read, so it may not put it back. Its disk has all
            # records, so it begins anew, like a leader that finds no head at all.
            self.head, self._etag, self._differs_at = ManifestHead(self.folder), None, LONG_MAX
            exists = await super().load()
        except RetiredSigner:
            if self.taken or self._log_start() < self.log.log_start_offset:
                raise
            exists = await self._discard_retired_head()
        if not self.taken and (uploaded := self.head.last_batch) is not None:
            await self.log.wait_to_open()
            # `uploaded` is (last offset, first timestamp, size). None means that the local log cannot tell.
            same = await batch_fingerprint(self.log, uploaded[0]) in (None, uploaded)
            self._differs_at = LONG_MAX if same else uploaded[0]
        return exists

    async def _discard_retired_head(self) -> bool:
        """Lets the next write replace the head of a backup that was away during a re-encryption. Returns True
        if another leader has replaced it meanwhile, which the read after that of the ETag shows.
        """
        key = self.folder + HEAD_NAME
        etag = await self._read_etag(key)
        try:
            return await super().load()
        except RetiredSigner:
            self.head, self._etag, self._differs_at = ManifestHead(self.folder), etag, LONG_MAX
            self.store.faults.clear(key)
            return False

    def fits(self) -> bool:
        """Whether the local log continues the partition's data in the bucket. After an unclean election it
        may not.
        """
        # Only after the takeover can no other leader upload, so only then is the answer final.
        self._fitted = self._fitted or (self._has_same_history(self.end) and self.taken)
        return self._fitted or self._has_same_history(self.end)

    def _has_same_history(self, end: int) -> bool:
        """Whether the local log and the manifest have the same history below offset `end`."""
        log = self.log
        if end <= self._log_start():
            return True  # All those records are deleted.
        if end > self._differs_at:
            return False
        if end <= log.log_start_offset and not log.context.replicated:
            return True  # A single node forgets the epochs below its local start.
        if end > max(self._inherited_end, log.log_start_offset):
            return False  # No earlier leader can have uploaded records that this leader appended.
        return log.epoch_for_offset(end - 1) == self.epoch_for(end - 1)

    def _check_continues_remote(self) -> None:
        self._check_open()
        with self.store.reporting_faults("", self.folder):
            if not self.fits():
                raise LogDiverged(
                    f"the local log does not continue the uploaded log, which ends at offset {self.end}"
                )
            self._check(self.head)

    def _local_epochs(self, start: int, end: int) -> list[tuple[int, int]]:
        if start >= end:
            return []
        return [(self.log.epoch_for_offset(start), start), *self.log.usable().epochs.between(start + 1, end)]

    def _epochs(self, start: int, end: int) -> Epochs:
        """Returns the leader epochs for a manifest head that will cover the offsets `start..end`."""
        self._check_open()
        return joined_epochs(self.head.epochs, self._local_epochs(self.end, end), start)

    # -- uploading -------------------------------------------------------------------------------------------

    def due(self, flush: bool = False) -> bool:
        """Whether an upload is due: there are enough records for an object of full size, or a closed segment
        is not uploaded yet. With `flush`, any committed record outside an open transaction is enough.
        """
        log = self.log
        start = max(self.end, self._log_start())
        if start >= log.log_end_offset:
            return False
        bound = uploadable_end(log)
        loaded = log.usable()
        if flush:
            return start < log.stable_end(log.high_watermark())
        if start >= bound:
            return False
        number = loaded.segment_number(start)
        # The rest of a closed segment cannot grow into a full piece, so it does not wait.
        if number + 1 < len(loaded.segments) and loaded.segments[number + 1].base_offset <= bound:
            return True
        return self._has_local_bytes(self.store.sizes.piece_bytes, start, bound)

    def _has_local_bytes(self, size: int, start: int, end: int) -> bool:
        """Whether the local log has about `size` bytes or more between two offsets."""
        return self.log.reader.bytes_available(start, end, size) >= size

    async def upload(self, flush: bool = False) -> bool:
        """Uploads one object with the next batches and adds it to the manifest, if an upload is due. Returns
        whether it did.
        """
        log = self.log
        if not self.due(flush):
            return False
        if flush and log.durable_end < (stable := log.stable_end(log.high_watermark())):
            await log.writer.flush(stable)
        bound = uploadable_end(log)
        large = self._has_local_bytes(LARGE_BYTES, max(self.end, log.log_start_offset), bound)
        async with self.store.uploading if large else nullcontext(), self._lock_for_change():
            await self._advance_start(self._log_start())
            # An upload without a slot for large ones must stay small, even if the estimate was low.
            start = self.end
            limit = min(self.store.sizes.piece_bytes, LONG_MAX if large else 2 * LARGE_BYTES)
            pending = (
                await read_next_piece(log, start, bound, limit, self.store.buffers) if start < bound else None
            )
            if pending is None:
                return False
            epochs = self._epochs(self.start, pending.end_offset)
            end = pending.end_offset
            last_batch = await batch_fingerprint(log, pending.end_offset - 1)
            piece = await self._upload_piece(start, pending)
            await self._replace(start, end, [piece], end=end, epochs=epochs, last_batch=last_batch)
        return True

    async def _upload_piece(self, start: int, pending: PendingPiece) -> Piece:
        header = await self.keys.admit(pending.sealed) if pending.data else b""
        piece, footer = build_entry_and_footer(
            self._new_object_name(start), start, pending.end_offset, pending.footer, pending.position, header
        )
        await self._put(piece, pending.data, footer)
        return piece

    async def replace_from_log(self) -> bool:
        """Re-uploads the remote part from the compacted local log. Returns False if compaction interfered."""
        async with self.store.uploading, self._lock_for_change():
            await self._advance_start(self._log_start())
            if (new := await self._upload_range(self.start, self.end, or_empty=False)) is None:
                return False
            await self._replace(0, self.end, new, rewritten_end=self.end)
        return True

    async def _upload_range(self, start: int, end: int, *, or_empty: bool) -> list[Piece] | None:
        """Uploads the local log between two offsets as pieces that the manifest does not list yet. Returns
        None if the log has changed meanwhile.
        """
        new: list[Piece] = []
        segments = []
        at, limit, is_whole = start, self.store.sizes.piece_bytes, False
        try:
            while at < end and (
                pending := await read_next_piece(
                    self.log, at, end, limit, self.store.buffers, or_empty=or_empty
                )
            ):
                new.append(await self._upload_piece(at, pending))
                segments.append(pending.segment)
                at = pending.end_offset
            # Segments of different rounds of compaction could hold a record without its tombstone.
            is_whole = at >= end and not any(segment.retired for segment in segments)
        finally:
            if not is_whole:
                self._schedule_deletion([self.key(piece) for piece in new])
        return new if is_whole else None

    def has_local_copy(self, offset: int) -> bool:
        """Whether the local log has all undeleted records from `offset` on."""
        return max(offset, self.start, self._log_start()) >= self.log.log_start_offset

    async def upload_again(self, lost: Sequence[ManifestEntry], *, compacted: bool) -> bool:
        """Replaces adjacent pieces and pages that the bucket has lost by the records that the local log has
        there now, so nothing that was trimmed or erased comes back. Returns False if it cannot do so now.

        A `compacted` log is uploaded whole. It may have dropped a tombstone whose record an older piece has.
        """
        await self.log.wait_to_open()
        async with self.store.uploading, self._lock_for_change():
            self._check_continues_remote()
            for span in lost:
                if not await self.has_entry(span):
                    return False
            base, end = (0, self.end) if compacted else (lost[0].base_offset, lost[-1].end_offset)
            start = max(base, self.start, self._log_start())
            if start >= end:
                await self._advance_start(end)
                return True
            if not self.has_local_copy(start) or uploadable_end(self.log) < end:
                return False
            if (new := await self._upload_range(start, end, or_empty=True)) is None:
                return False
            rewritten_end = end if compacted else self.head.rewritten_end
            if start > base:
                epochs = self._epochs(start, self.end)
                await self._replace(0, end, new, start=start, epochs=epochs, rewritten_end=rewritten_end)
            else:
                await self._replace(base, end, new, rewritten_end=rewritten_end)
        self.reader.forget(base, end)
        return True

    async def reseal(
        self,
        wanted: Callable[[Piece], bool],
        change: Callable[[Piece, memoryview], Awaitable[Resealed | None]],
        offset: int = 0,
    ) -> Piece | None:
        """Rewrites one uploaded piece: the first from `offset` on for which `wanted` is true. `change` gives
        its new batches, or None to leave it.

        Returns the piece that the manifest lists there now, or None if no piece is wanted.
        """
        async with self.store.uploading, self._lock_for_change():
            async for old in self.pieces(offset):
                if old.size and wanted(old):
                    break
            else:
                return None
            stored, footer = await self.download(old)
            if (changed := await change(old, stored)) is None:
                return old
            data, header, position = changed
            context = self.log.context
            blocks = await run_on_worker(
                context.threads,
                context.readers,
                lambda: split_into_blocks(data, old.end_offset, sealed=bool(header)),
            )
            if (blocks[-1].end if blocks else 0) != len(data):
                raise ValueError(
                    f"the rewritten batches of the object {self.key(old)} do not fit its offsets"
                )
            if footer.wrong_timestamps:
                blocks = tuple(block._replace(max_timestamp=old.max_timestamp) for block in blocks)
            name = self._new_object_name(old.base_offset)
            footer = replace(footer, blocks=blocks)
            new, content = build_entry_and_footer(
                name, old.base_offset, old.end_offset, footer, position, header
            )
            await self._put(new, data, content)
            await self._replace(old.base_offset, old.end_offset, [new])
        self.reader.forget(old.base_offset, old.end_offset)
        return new

    # -- the log start offset --------------------------------------------------------------------------------

    async def advance_start(self, offset: int) -> None:
        """Saves a new log start offset in the manifest, and drops the uploaded pieces below it. The offset
        must not exceed the high watermark. If the uploaded data ends below it, uploads continue from it.
        """
        self._asked_start = max(self._asked_start, offset)
        try:
            if self.log.durable_end < offset <= self.log.high_watermark():
                # Flush first, or a power cut could leave a log that ends below the manifest's start offset.
                await self.log.writer.flush(offset)
            async with self._lock_for_change():
                await self._advance_start(offset)
        finally:
            self._asked_start = 0

    async def _advance_start(self, offset: int) -> None:
        """Raises the manifest's start to `offset`, and drops the objects below it. The caller holds
        `_lock_for_change`.
        """
        self._check_continues_remote()
        if offset > self.start:
            end = max(offset, self.end)
            await self._replace(0, offset, (), start=offset, end=end, epochs=self._epochs(offset, end))

    async def retention_start(self) -> int:
        """The log start offset that retention.ms and retention.bytes allow. It is at most the remote end."""
        log = self.log
        config = self.log.config
        head = self.head
        # A backup without tiering follows local retention: its size may include compacted-away records.
        two_tiers = config.remote_storage_enable or self._log_start() < log.log_start_offset
        if not (config.deletes and two_tiers and self.taken and self.fits()):
            return self.start
        local = 0
        if config.retention_bytes >= 0:  # Uncommitted records may be truncated, so they do not count.
            committed = max(head.end, log.committed_end)
            local = await bytes_from(log, head.end) - await bytes_from(log, committed)
        # `local` counts only what is not uploaded yet, so that no record counts twice.
        excess = head.size + local - config.retention_bytes
        before_ms = self.store.clock.expiry_ms() - config.retention_ms

        async def expired(piece: Piece) -> bool:
            if config.retention_bytes >= 0 and excess >= piece.size:
                return True
            if config.retention_ms < 0:
                return False
            return await self._piece_timestamp(piece) < before_ms - log.hold_ms(piece.end_offset)

        if self._oldest is None or self._oldest[0].pages[:1] != head.pages[:1] or not head.pages:
            self._oldest = head, await self.piece_at(0)  # Cached, so that idle checks read no page.
        start = head.start
        piece = self._oldest[1]
        while piece is not None:
            is_expired = await expired(piece)
            if piece.end_offset > log.high_watermark() or (piece.size and not is_expired):
                break
            # An unexpired piece here is empty. It is deleted with a later one, like a segment.
            if is_expired:
                start = piece.end_offset
                excess = excess - piece.size
            piece = await self.piece_at(piece.end_offset)
        if start > head.start:
            self._upload_times.clear()
        return start

    async def _piece_timestamp(self, piece: Piece) -> int:
        """Returns an uploaded piece's largest record timestamp, or its upload time if its records have no
        timestamps.
        """
        if piece.max_timestamp >= 0:
            return piece.max_timestamp
        if (key := self.key(piece)) not in self._upload_times:
            with self.store.reporting_faults("listing"):
                found = await self.store.bucket.list(key)
            # The operator may restore a missing object, so its age counts from now.
            self._upload_times[key] = found[0].modified_ms if found else self.store.clock.now_ms()
        return self._upload_times[key]

    async def expire(self) -> None:
        """Advances the manifest's start to the replica's log start offset, or further if retention allows."""
        if (start := max(await self.retention_start(), self._log_start())) > self.start:
            await self.advance_start(start)
