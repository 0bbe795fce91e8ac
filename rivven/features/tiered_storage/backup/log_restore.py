"""Rebuilds a partition's local log from its objects in the bucket, for a restore or `compacted_download`.

A partition is either downloaded (`Download`), or gets an empty log that begins at the remote end
(`start_log_at_remote_end`). The backup of each partition ends at its own moment, so batches are appended to
it: the markers that its transactions lack (`SplitTransactions`), and then the corrections of `position_plan`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Iterator

from rivven.cluster.tiering.replica_bootstrap import snapshot_saver
from rivven.errors import StorageFailed
from rivven.log.directory import LogDirectory
from rivven.log.encryption.frame_runs import open_frames
from rivven.log.encryption.sealing import Seal
from rivven.log.epochs import LeaderEpochs
from rivven.log.partition_log import PartitionLog
from rivven.log.remote_start import RemoteStart
from rivven.log.retention import delete_records_before
from rivven.records.batch import (
    assemble_batch,
    build_batch,
    iterate_batches,
    parse_header,
    patch_offset_and_epoch,
)
from rivven.records.control import Marker, build_marker
from rivven.records.record import Record
from rivven.remote.manifest import Piece
from rivven.remote.manifest_reader import ManifestReader
from rivven.remote.piece import ENDED

QUEUED_BYTES = 512 << 10
"""After appending this much, a download waits until it is written. Otherwise the decrypted batches of a whole
piece would wait in the write queue, each in new memory, and the event loop would be held for all of them.
"""


class SplitTransactions:
    """Finds transactions whose marker came after the last upload. All uploaded transactions are decided.

    Without its marker, a transaction would stay open for ever in any log with its batches, such as a mirror.
    """

    def __init__(self, archive: ManifestReader) -> None:
        self._archive = archive
        self._end = 0
        self._epochs: dict[int, int] = {}
        self._aborted: set[int] = set()

    async def track(self, piece: Piece) -> None:
        """Updates the set of open transactions from the footer of a partition's next uploaded piece. Raises
        BucketError.
        """
        footer, self._end = await self._archive.footer(piece), piece.end_offset
        self._epochs = {
            key: each for key, each in (self._epochs | footer.transactions).items() if each != ENDED
        }
        self._aborted = {each.producer_id for each in footer.aborted if each.marker_offset >= self._end}

    async def markers(self) -> list[bytearray]:
        """Returns the transaction markers that the uploaded records lack. It first reads the objects that the
        old cluster uploaded before it was fenced.
        """
        async for piece in self._archive.pieces(max(self._end, self._archive.start)):
            await self.track(piece)
        now_ms = self._archive.store.clock.now_ms()
        return [
            build_marker(producer_id, epoch, Marker(producer_id not in self._aborted, 0), now_ms)
            for producer_id, epoch in self._epochs.items()
        ]


async def append_new(
    log: PartitionLog, batches: Iterable[bytearray], epoch: int, now_ms: int, *, internal: bool = False
) -> None:
    """Durably appends batches that have no offsets yet. `internal` ones may use a nearly full disk."""
    end = log.log_end_offset
    for batch in batches:
        patch_offset_and_epoch(batch, end, epoch)
        end = await log.replica_writer.append_replica(memoryview(batch), end, now_ms, internal=internal)
    await log.writer.flush()
    _require_end(log, end)


def _require_end(log: PartitionLog, end: int) -> None:
    """Raises StorageFailed unless the log still has all batches that were appended, up to offset `end`.

    A queued write that fails only lowers the log's end. Going on from there would leave a gap like that of
    compaction, and nobody would miss the records.
    """
    if log.log_end_offset < end:
        raise StorageFailed(f"the disk refused the records from offset {log.log_end_offset} on in {log.path}")


def empty_batch(offset: int, now_ms: int) -> bytearray:
    model = parse_header(build_batch([Record(offset, now_ms, None, None)]))
    return assemble_batch(model._replace(record_count=0), b"")


async def gap_filler_batch(archive: ManifestReader) -> list[bytearray]:
    """Returns an empty batch to append if an erasure has removed the last uploaded batch. Without it,
    consumers would never reach the end offset.
    """
    async for piece in archive.pieces(archive.end - 1):
        blocks = (await archive.footer(piece)).blocks
        if not blocks or blocks[-1].end_offset < archive.end:
            return [empty_batch(archive.end, archive.store.clock.now_ms())]
    return []


async def start_log_at_remote_end(
    directory: LogDirectory,
    log: PartitionLog,
    archive: ManifestReader,
    era: int,
    epoch: int,
    appended: list[bytearray],
) -> None:
    """Starts an empty local log at the remote end offset. Earlier records are read from the bucket."""
    prepare = snapshot_saver(RemoteStart(archive.start, era), archive.end, None)
    epochs = LeaderEpochs([*archive.head.epochs, (epoch, archive.end)])
    log = await directory.renew(log, archive.end, epochs, prepare if archive.start < archive.end else None)
    await append_new(log, appended, epoch, archive.store.clock.now_ms())


async def start_empty_log(
    directory: LogDirectory, log: PartitionLog, epoch: int, appended: list[bytearray], now_ms: int
) -> None:
    """Starts the local log of a partition that has nothing in the bucket."""
    log = await directory.renew(log, 0, LeaderEpochs([(epoch, 0)]))
    if appended:
        await append_new(log, appended, epoch, now_ms)


def batches_of(archive: ManifestReader, piece: Piece, data: memoryview) -> Iterator[bytearray]:
    """Yields the batches of a downloaded piece, decrypted."""
    if (sealed := piece.sealed) is None:
        for position, header in iterate_batches(data):
            yield bytearray(data[position : position + header.size_bytes])
        return
    for batch, _ in open_frames(Seal(sealed, archive.keys.sealer(sealed)), data, piece.position):
        yield bytearray(batch)


class Download:
    """Downloads a partition from offset `start` on into a local log. The methods raise RivvenError.

    `renew` replaces `log` by an empty log with the given start and leader epochs, and returns that.
    """

    def __init__(
        self,
        renew: Callable[[int, LeaderEpochs], Awaitable[PartitionLog]],
        log: PartitionLog,
        archive: ManifestReader,
        start: int,
        on_piece: Callable[[int], None],
    ) -> None:
        self._on_piece = on_piece
        self._renew = renew
        self._log = log
        self._archive = archive
        self._start = start
        self._now_ms = archive.store.clock.now_ms
        self._begun = False
        self._end = 0
        """The offset after the last batch that was appended, once the log is `_begun`."""

    async def run(self, epoch: int, appended: list[bytearray], *, resume: bool) -> None:
        """Downloads the partition's objects from the bucket into the local log. Then adds the batches
        `appended`, and starts the leader epoch `epoch`. With `resume`, it keeps what an interrupted run with
        the same arguments has written.
        """
        await self.copy(resume=resume)
        written = self._log.log_end_offset - self._archive.end  # Each appended batch has one offset.
        await self._finish(epoch, appended[written:])

    async def copy(self, *, resume: bool) -> None:
        """Makes the local log end at the remote end, with all uploaded batches. `resume` is as in `run`."""
        archive, log = self._archive, self._log
        kept_end = 0
        if resume and log.online and log.log_start_offset <= self._start < log.log_end_offset:
            await log.wait_to_open()
            self._begun = True
            self._end = kept_end = log.log_end_offset
        async for piece in archive.pieces(self._start):
            if piece.end_offset > kept_end:
                async with archive.store.uploading:  # The semaphore bounds the pieces in memory.
                    await self._copy(piece)
            self._on_piece(piece.size)
        if not self._begun:
            await self._create_log(self._start)
        if self._end < archive.end:  # Compaction or erasure has removed the last batches.
            await self._append(empty_batch(archive.end - 1, self._now_ms()))
            await self._flush()

    async def _copy(self, piece: Piece) -> None:
        start, queued = self._start, 0
        data, _ = await self._archive.download(piece)
        for batch in batches_of(self._archive, piece, data):
            header = parse_header(batch)
            if not self._begun and header.last_offset >= start:
                await self._create_log(min(header.base_offset, start))
            if self._begun and header.last_offset >= self._end:
                await self._append(batch)
                if (queued := queued + len(batch)) >= QUEUED_BYTES:
                    await self._wait_until_written()
                    queued = 0
        if self._begun:
            await self._flush()

    async def _flush(self) -> None:
        await self._log.writer.flush()
        _require_end(self._log, self._end)

    async def _wait_until_written(self) -> None:
        """It also ends if the write has failed. The next append or flush finds that out."""
        if (queue := self._log.writer.queue).busy:
            written = asyncio.Event()
            queue.when_written(written.set)
            await written.wait()

    async def _create_log(self, offset: int) -> None:
        epochs = self._archive.head.epochs
        known = [entry for entry in epochs if entry[1] <= offset] or [
            (epoch, offset) for epoch, _ in epochs[:1]
        ]
        self._log, self._begun = await self._renew(offset, LeaderEpochs(known)), True
        self._end = offset

    async def _append(self, batch: bytearray) -> None:
        writer, epochs = self._log.replica_writer, self._archive.head.epochs
        _require_end(self._log, self._end)
        self._end = await writer.append_replica(memoryview(batch), self._end, self._now_ms(), epochs)

    async def _finish(self, epoch: int, appended: list[bytearray]) -> None:
        log, now_ms = self._log, self._now_ms()
        await append_new(log, appended, epoch, now_ms)
        log.begin_epoch(epoch, log.log_end_offset)
        await log.writer.flush()
        log.high_watermark = lambda: log.log_end_offset  # Uploaded records are committed.
        await delete_records_before(log, self._start)
