"""Reads the part of a partition's log that lives in the object store (the bucket), by offset or by timestamp.

The partition's leader uses it for Fetch and ListOffsets. It runs on the event loop and writes nothing to the
bucket. A failed read raises KAFKA_STORAGE_ERROR, so records that cannot be read are never skipped.

`Extents` checks and caches the downloads.

A read by offset takes batches from one extent after another. A search by time narrows down from the manifest
to a piece to a block, each of which states its largest timestamp, and reads only the blocks that can match.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import suppress
from typing import NamedTuple

from rivven.errors import StorageFailed
from rivven.log.aborted_transactions import Aborted, fit_to_batches
from rivven.log.batch_search import ReadRequest, ReadResult, read_batches
from rivven.log.context import BatchOpener
from rivven.log.encryption.frame_search import read_frames
from rivven.log.encryption.sealing import FrameRefused, KeyUnavailable, Seal
from rivven.log.files import Buffer
from rivven.log.reader import LOOP_BYTES_MAX, LOOP_FRAMES_MAX
from rivven.log.segment_scan import BatchDamaged
from rivven.records.batch import BatchHeader, iterate_batches
from rivven.records.decode_errors import RecordsUnreadable
from rivven.remote.bucket import Altered
from rivven.remote.extents import Extent, Extents, Wake
from rivven.remote.manifest import Page, Piece, entries_ending_after
from rivven.remote.manifest_reader import ManifestReader
from rivven.remote.piece import Footer, overlapping_aborts


class RemoteBatches(NamedTuple):
    """The result of a read from the bucket. `buffers` holds complete record batches, in offset order."""

    buffers: list[Buffer]
    next_offset: int
    """The offset to read next. If `buffers` is empty, the log has no batch from the requested offset up to
    this one.
    """
    aborted: list[Aborted] | None
    """The aborted transactions among the batches, or None unless the read was `committed_only`."""


class RemoteReader:
    """Reads a partition's remote data.

    The argument `end` of its methods is the offset at which remote reading stops, because the local log has
    the records from there on. `archive` gives the manifest, and `opener` looks inside batches.
    """

    def __init__(self, archive: ManifestReader, opener: BatchOpener) -> None:
        self._archive = archive
        self._opener = opener
        self._extents = Extents(archive)
        self._ended_at = -1
        """The offset at which the last read ended. A read from there is sequential, and gets more
        read-ahead.
        """
        # The cache's own methods: whether an offset can be read at once, evicting offsets, and shutting down.
        self.ready = self._extents.ready
        self.forget = self._extents.forget
        self.close = self._extents.close

    async def read(
        self, request: ReadRequest, end: int, wake: Wake | None = None, *, committed_only: bool = False
    ) -> RemoteBatches:
        """Returns whole batches from the requested offset on, below `end`.

        With `wake`, it does not wait for a download: it returns no batches, and `wake` is called once they
        are cached. With `committed_only`, the result lists the aborted transactions among the batches.
        """
        offset, bytes_max, upper_bound, at_least_one = request
        buffers: list[Buffer] = []
        aborted: set[Aborted] = set()
        size = 0
        while offset < min(end, upper_bound):
            needs_first_batch = at_least_one and not size
            if size >= bytes_max and not needs_first_batch:
                break
            # Batches in hand are returned at once. `ready` starts the download for the client's next fetch.
            if size and not self._extents.ready(offset, _no_wake):
                break
            try:
                extent = await self._extents.find(offset, wake)
                if extent is None:  # The download runs, and will call `wake`.
                    break
                is_sequential = offset in (self._ended_at, extent.resume_offset)
                # The copying or decrypting happens on the event loop, so it is done in bounded steps.
                step_bytes = min(max(bytes_max - size, 0), LOOP_BYTES_MAX)
                result = self._read_from_extent(
                    extent, ReadRequest(offset, step_bytes, upper_bound, needs_first_batch)
                )
            except StorageFailed:
                if size:  # Return the batches read so far. The reader's next request gets the error.
                    break
                raise
            # Without a result, compaction has left no batch in the rest of the extent, so the read passes it.
            next_offset = extent.end if result is None else result.next_offset
            self._archive.store.cache.use(extent.room, spent=next_offset >= extent.end)
            self._extents.read_ahead(extent, end, goes_on=is_sequential)
            if result is not None:
                buffers += result.buffers
                size += result.size
                if committed_only:
                    aborted.update(overlapping_aborts(extent.aborted, offset, next_offset))
            offset = self._ended_at = next_offset
            # The next batch lies beyond the upper bound, or does not fit the response.
            if result is not None and (not result.size or size + result.next_size > bytes_max):
                break
            await asyncio.sleep(0)
        reported: list[Aborted] = []
        # A consumer drops a producer's batches until it meets the abort marker, which a repair or an earlier
        # compaction may have removed. So the list, and if need be the batches, are cut to fit each other.
        if aborted:
            reported, buffers = fit_to_batches(sorted(aborted), buffers)
        return RemoteBatches(buffers, offset, sorted(reported) if committed_only else None)

    def _read_from_extent(self, extent: Extent, request: ReadRequest) -> ReadResult | None:
        """Reads batches from one cached byte range. Returns None if it has none from the requested offset
        on.
        """
        piece = extent.piece
        data = extent.data
        # An encrypted batch decrypts only at its byte position in the segment that it was uploaded from. So
        # the extent is presented to the log's own search functions at its position in that segment.
        data_position = piece.position + extent.origin
        start_position = piece.position + extent.position_of(request.offset)
        end_position = data_position + len(data)

        def view(size: int, position: int) -> memoryview:
            return data[position - data_position : position - data_position + size]

        try:
            if (header := piece.sealed) is None:
                # Copy the batches, or a small response to a stalled consumer would pin the whole extent.
                found = read_batches(
                    lambda *at: bytes(view(*at)), start_position, end_position, request, len(data)
                )
            else:
                seal = Seal(header, self._archive.keys.sealer(header))
                found = read_frames(
                    view,
                    start_position,
                    end_position,
                    request,
                    len(data),
                    LOOP_FRAMES_MAX,
                    seal,
                    passed_max=len(data),
                )
            if found is None:
                raise BatchDamaged(start_position, "a record batch in the downloaded object is incomplete")
        except KeyUnavailable:  # A re-encryption may have replaced the piece during its download.
            self.forget(extent.start, extent.end)
            raise
        except (BatchDamaged, FrameRefused) as error:
            self._archive.store.faults.report(self._archive.key(piece), Altered.reason, str(error))
            raise StorageFailed("the remote part of this partition cannot be read") from error
        if found.result is not None and found.result.size:
            # A sequential reader's next fetch then begins here without a search.
            extent.resume_offset = found.result.next_offset
            extent.resume_position = found.position - piece.position
        return found.result

    # -- by time ---------------------------------------------------------------------------------------------

    async def offset_for_timestamp(
        self, timestamp: int, start: int, end: int, records_from: int
    ) -> tuple[int, int] | None:
        """Returns (offset, timestamp) of the first record that is not older than `timestamp`, or None.

        The search covers the batches from offset `start` on. Records below the offset `records_from` do not
        count, even if their batch does.
        """
        head = self._archive.head
        entries = entries_ending_after((*head.pages, *head.pieces), start)
        if not any(entry.base_offset < end and entry.max_timestamp >= timestamp for entry in entries):
            return None  # No request is needed, so the local log can be searched while the bucket is down.
        async for piece in self._archive.pieces(start, timestamp):
            if piece.base_offset >= end:
                break
            footer = await self._archive.footer(piece)
            offset = max(start, piece.base_offset)
            for block in footer.blocks[footer.block_of(offset) :]:
                if block.max_timestamp >= timestamp:
                    batches = self._batches(offset, block.end_offset)
                    if found := await self._search_batches(batches, footer, timestamp, records_from):
                        return found
                offset = block.end_offset
        return None

    async def _search_batches(
        self,
        batches: AsyncIterator[tuple[BatchHeader, memoryview]],
        footer: Footer,
        timestamp: int,
        records_from: int,
    ) -> tuple[int, int] | None:
        """Does the search of `offset_for_timestamp` within some batches of the piece that has this footer."""
        async for header, batch in batches:
            # If the piece's batch headers are known to state wrong timestamps, no batch can be ruled out.
            if header.max_timestamp < timestamp and not footer.wrong_timestamps:
                continue
            # A client's malformed records are skipped, as in the search of a local segment.
            with suppress(RecordsUnreadable):
                found = await self._opener.first_offset_with_timestamp(bytes(batch), timestamp, records_from)
                if found:
                    return found
        return None

    async def largest_timestamp(self, start: int, end: int, at_least: int) -> int | None:
        """Returns the largest timestamp of the batches from offset `start` on, or None if below `at_least`.

        The manifest states each entry's largest timestamp. Only the first entry may begin before `start`,
        and so state that of a deleted record. It is examined only if it could change the result.
        """
        head = self._archive.head
        entries: list[Page | Piece] = [*head.pages, *head.pieces]
        entries = [entry for entry in entries_ending_after(entries, start) if entry.base_offset < end]
        largest = max((entry.max_timestamp for entry in entries[1:]), default=-1)
        if entries and entries[0].max_timestamp >= max(at_least, largest + 1):
            largest = await self._max_timestamp_within(entries[0], start, largest)
        return largest if largest >= at_least else None

    async def _max_timestamp_within(self, entry: Page | Piece, start: int, largest: int) -> int:
        """Returns the largest timestamp of a manifest entry's batches from offset `start` on, or `largest`
        if that is greater.
        """
        # Again only the first piece, and its first block, may begin before `start`.
        first_piece, *later_pieces = entries_ending_after(await self._archive.entries(entry), start)
        footer = await self._archive.footer(first_piece)
        blocks = footer.blocks[footer.block_of(start) :]
        for piece in later_pieces:
            largest = max(largest, piece.max_timestamp)
        for block in blocks[1:]:
            largest = max(largest, block.max_timestamp)
        if not blocks or blocks[0].max_timestamp <= largest:
            return largest
        async for header, _ in self._batches(max(start, first_piece.base_offset), blocks[0].end_offset):
            if not header.record_count:  # An emptied batch keeps a timestamp that no record has.
                continue
            stated = first_piece.max_timestamp if footer.wrong_timestamps else header.max_timestamp
            largest = max(largest, stated)
        return largest

    async def _batches(self, offset: int, end: int) -> AsyncIterator[tuple[BatchHeader, memoryview]]:
        """Yields the header and the bytes of each batch from `offset` up to `end`, waiting for downloads."""
        while offset < end:
            buffers, offset, _ = await self.read(
                ReadRequest(offset, LOOP_BYTES_MAX, end, at_least_one=True), end
            )
            if not buffers:
                return
            data = memoryview(b"".join(buffers))
            for at, header in iterate_batches(data):
                yield header, data[at : at + header.size_bytes]


def _no_wake() -> None:
    """A wake callback that does nothing."""
