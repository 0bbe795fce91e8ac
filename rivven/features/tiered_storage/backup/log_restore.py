"""Rebuilds a partition's local log from its objects in the bucket, during a restore.

A partition is either downloaded (`Download`), or gets an empty log that begins at the remote end
(`start_log_at_remote_end`). The backup of each partition ends at its own moment, so two things are mended:
transactions that lack their marker (`SplitTransactions`), and group offsets beyond the restored end
(`GroupOffsets`).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from uuid import UUID

from msgspec.structs import replace

from rivven.cluster.tiering.replica_bootstrap import snapshot_saver
from rivven.groups import stored_records
from rivven.groups.events import OffsetStored, ShareStored
from rivven.groups.share.delivery import Window
from rivven.groups.share.waiting_jobs import jobs_of, page_of
from rivven.log.directory import LogDirectory
from rivven.log.encryption.sealing import open_frame, parse_frame
from rivven.log.epochs import LeaderEpochs
from rivven.log.partition_log import PartitionLog
from rivven.log.remote_start import RemoteStart
from rivven.log.retention import delete_records_before
from rivven.machine.state_machine import JournalRecord
from rivven.records.batch import (
    BatchHeader,
    assemble_batch,
    build_batch,
    iterate_batches,
    parse_header,
    patch_offset_and_epoch,
    read_records,
)
from rivven.records.control import Marker, build_marker
from rivven.records.record import Record
from rivven.remote.manifest import Piece
from rivven.remote.manifest_reader import Archive
from rivven.remote.piece import ENDED
from rivven.shards.memory_pools import read_headers, with_principal

Ends = Callable[[str | UUID, int], int | None]
"""Returns a partition's restored end offset, by topic name or id, or None if there is no such partition."""


class GroupOffsets:
    """Finds the group offsets that would skip records: those beyond the restored end offset, and those of
    another topic with the same name. An offset stored by an older version has no topic id, and matches by
    name.
    """

    def __init__(self, ends: Ends) -> None:
        self._ends = ends
        self.capped: dict[bytes, Record] = {}
        """By record key: the record that corrects or deletes a group's offset."""

    def track(self, record: Record) -> None:
        """Takes the next record of the offsets topic, and notes the correction that it needs, if any."""
        assert record.key is not None
        # Only a key's newest record counts.
        self.capped.pop(record.key, None)
        stored = with_principal(JournalRecord(record.key, record.value), *read_headers(record))
        match event := stored_records.decode(stored):
            case OffsetStored(_, topic, partition, committed):
                # A consumer group's committed offset.
                if (end := self._ends(committed.topic_id or topic, partition)) is None:
                    self.capped[record.key] = record._replace(value=None)
                elif committed.offset > end:
                    self._store_capped_offset(
                        record, replace(event, committed=replace(committed, offset=end, leader_epoch=-1))
                    )
            case ShareStored(_, (topic_id, int(partition)), Window() as window):
                # A share group's window of delivered records.
                if window.end > (end := self._ends(topic_id, partition) or 0):
                    runs = tuple(
                        run._replace(end=min(run.end, end)) for run in window.runs if run.first < end
                    )
                    self._store_capped_offset(record, replace(event, value=Window(end, -1, runs)))
            case ShareStored(_, (topic_id, int(partition), _), bytes(page)):
                # A page of a share group's waiting jobs.
                end = self._ends(topic_id, partition) or 0
                if (kept := page_of(job for job in jobs_of(page) if job.offset < end)) != page:
                    self._store_capped_offset(record, replace(event, value=kept))

    def _store_capped_offset(self, record: Record, event: OffsetStored | ShareStored) -> None:
        self.capped[record.key or b""] = record._replace(value=stored_records.encode(event).value)


class SplitTransactions:
    """Finds transactions whose marker came after the last upload. All uploaded transactions are decided.

    Without its marker, a transaction would stay open for ever in any log with its batches, such as a mirror.
    """

    def __init__(self, archive: Archive) -> None:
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


async def _append_new(log: PartitionLog, batches: Iterable[bytearray], epoch: int, now_ms: int) -> None:
    for batch in batches:
        patch_offset_and_epoch(batch, log.log_end_offset, epoch)
        await log.replica_writer.append_replica(memoryview(batch), log.log_end_offset, now_ms)
    await log.writer.flush()


def _empty_batch(offset: int, now_ms: int) -> bytearray:
    model = parse_header(build_batch([Record(offset, now_ms, None, None)]))
    return assemble_batch(model._replace(record_count=0), b"")


async def gap_filler_batch(archive: Archive) -> list[bytearray]:
    """Returns an empty batch to append if an erasure has removed the last uploaded batch. Without it,
    consumers would never reach the end offset.
    """
    async for piece in archive.pieces(archive.end - 1):
        blocks = (await archive.footer(piece)).blocks
        if not blocks or blocks[-1].end_offset < archive.end:
            return [_empty_batch(archive.end, archive.store.clock.now_ms())]
    return []


async def start_log_at_remote_end(
    directory: LogDirectory,
    log: PartitionLog,
    archive: Archive,
    era: int,
    epoch: int,
    markers: list[bytearray],
) -> None:
    """Starts an empty local log at the remote end offset. Earlier records are read from the bucket."""
    prepare = snapshot_saver(RemoteStart(archive.start, era), archive.end, None)
    epochs = LeaderEpochs([*archive.head.epochs, (epoch, archive.end)])
    log = await directory.renew(log, archive.end, epochs, prepare if archive.start < archive.end else None)
    await _append_new(log, markers, epoch, archive.store.clock.now_ms())


class Download:
    """Downloads a partition from offset `start` on into a local log. The methods raise RivvenError."""

    def __init__(
        self,
        directory: LogDirectory,
        log: PartitionLog,
        archive: Archive,
        start: int,
        offsets: GroupOffsets | None,
    ) -> None:
        self._directory = directory
        self._log = log
        self._archive = archive
        self._start = start
        self._offsets = offsets
        self._now_ms = archive.store.clock.now_ms
        self._begun = False

    async def run(self, epoch: int, markers: list[bytearray]) -> None:
        """Downloads the partition's objects from the bucket into the local log. Then appends the transaction
        `markers`, and starts the leader epoch `epoch`.
        """
        archive = self._archive
        async for piece in archive.pieces(self._start):
            async with archive.store.uploading:  # The semaphore bounds the pieces in memory.
                await self._copy(piece)
        if not self._begun:
            await self._create_log(self._start)
        await self._finish(epoch, markers)

    async def _copy(self, piece: Piece) -> None:
        start = self._start
        data, footer = await self._archive.download(piece)
        for batch in self._batches(piece, data):
            header = parse_header(batch)
            if not self._begun and header.last_offset >= start:
                await self._create_log(min(header.base_offset, start))
            if self._begun and header.last_offset >= self._log.log_end_offset:
                around = (
                    footer.aborted_between(header.base_offset, header.last_offset + 1)
                    if header.is_transactional
                    else ()
                )
                self._track_group_offsets(
                    batch, header, aborted=any(each.producer_id == header.producer_id for each in around)
                )
                await self._append(batch)
        await self._log.writer.flush()

    def _batches(self, piece: Piece, data: memoryview) -> Iterator[bytearray]:
        if (sealed := piece.sealed) is None:
            for position, header in iterate_batches(data):
                yield bytearray(data[position : position + header.size_bytes])
            return
        sealer, at = self._archive.keys.sealer(sealed), 0
        while at < len(data):
            size = parse_frame(data, at)[1]
            yield bytearray().join(open_frame(sealer, sealed, piece.position + at, data[at : at + size]))
            at += size

    async def _create_log(self, offset: int) -> None:
        epochs = self._archive.head.epochs
        known = [entry for entry in epochs if entry[1] <= offset] or [
            (epoch, offset) for epoch, _ in epochs[:1]
        ]
        self._log, self._begun = await self._directory.renew(self._log, offset, LeaderEpochs(known)), True

    def _track_group_offsets(self, batch: bytearray, header: BatchHeader, *, aborted: bool) -> None:
        if self._offsets is not None and header.record_count and not (aborted or header.is_control):
            for record in read_records(batch, 0, header):
                self._offsets.track(record)

    async def _append(self, batch: bytearray) -> None:
        end, epochs = self._log.log_end_offset, self._archive.head.epochs
        await self._log.replica_writer.append_replica(memoryview(batch), end, self._now_ms(), epochs)

    async def _finish(self, epoch: int, markers: list[bytearray]) -> None:
        log, now_ms = self._log, self._now_ms()
        if log.log_end_offset < self._archive.end:  # Compaction or erasure has removed the last batches.
            await self._append(_empty_batch(self._archive.end - 1, now_ms))
        capped = self._offsets.capped.values() if self._offsets else ()
        offsets = [build_batch([record._replace(offset=0, timestamp=now_ms)]) for record in capped]
        await _append_new(log, [*markers, *offsets], epoch, now_ms)
        log.begin_epoch(epoch, log.log_end_offset)
        await log.writer.flush()
        log.high_watermark = lambda: log.log_end_offset  # Uploaded records are committed.
        await delete_records_before(log, self._start)
