"""Reads a partition's remote data by offset and by timestamp. Failures are KAFKA_STORAGE_ERROR.

The batches come from *extents*, the downloaded ranges of pieces that `extents` caches. A read that has found
some batches returns them rather than wait for the next download. A search by time goes from the manifest to a
piece's footer to one block, skipping by their largest timestamps. Everything runs on the event loop.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import suppress
from typing import NamedTuple

from rivven.errors import StorageFailed
from rivven.log.aborted import Aborted, fit_to_batches
from rivven.log.batch_search import ReadRequest, ReadResult, read_batches
from rivven.log.context import BatchOpener
from rivven.log.encryption.frame_search import read_frames
from rivven.log.encryption.sealing import FrameRefused, KeyUnavailable, Seal
from rivven.log.files import Buffer
from rivven.log.reader import LOOP_BYTES_MAX, THREAD_FRAMES_MAX
from rivven.log.scanning import BatchDamaged
from rivven.records.batch import BatchHeader, iterate_batches
from rivven.records.unreadable import RecordsUnreadable
from rivven.remote.archive import Archive
from rivven.remote.bucket import Altered
from rivven.remote.extents import Extent, Extents, Wake
from rivven.remote.manifest import from_offset
from rivven.remote.piece import overlapping


class RemoteBatches(NamedTuple):
    buffers: list[Buffer]
    next_offset: int
    """The offset to read next. If `buffers` is empty, no batch lies between the requested offset and it."""
    aborted: list[Aborted] | None


class RemoteReader:
    """Reads a partition's remote data. In its methods, the argument `end` is the local log's start offset."""

    def __init__(self, archive: Archive, opener: BatchOpener) -> None:
        self._archive = archive
        self._opener = opener
        self._extents = Extents(archive)
        self._ended_at = -1
        """The offset at which the last read ended. A read from there is sequential, and gets more
        read-ahead.
        """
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
        offset, bytes_max, bound, at_least_one = request
        buffers: list[Buffer] = []
        aborted, size = set[Aborted](), 0
        while offset < min(end, bound) and (size < bytes_max or (at_least_one and not size)):
            if size and not self._extents.ready(offset, _nobody):
                break
            try:
                if (extent := await self._extents.find(offset, wake)) is None:
                    break
                goes_on = offset in (self._ended_at, extent.resume[0])
                room = min(max(bytes_max - size, 0), LOOP_BYTES_MAX)
                result = self._take(extent, ReadRequest(offset, room, bound, at_least_one and not size))
            except StorageFailed:
                if size:  # Return the batches read so far. The reader's next request gets the error.
                    break
                raise
            following = extent.end if result is None else result.next_offset
            self._archive.store.cache.use(extent.room, spent=following >= extent.end)
            self._extents.read_ahead(extent, end, goes_on=goes_on)
            if result is not None:
                buffers += result.buffers
                size += result.size
                aborted.update(overlapping(extent.aborted, offset, following) if committed_only else ())
            offset = self._ended_at = following
            if result is not None and (not result.size or size + result.next_size > bytes_max):
                break
            await asyncio.sleep(0)
        named: list[Aborted] = []
        if aborted:  # An abort marker may be missing, after a repair or an earlier compaction of the topic.
            named, buffers = fit_to_batches(sorted(aborted), buffers)
        return RemoteBatches(buffers, offset, sorted(named) if committed_only else None)

    def _take(self, extent: Extent, request: ReadRequest) -> ReadResult | None:
        """Reads batches from a cached extent. Returns None if it has none from the requested offset on."""
        piece, data = extent.piece, extent.data
        base = piece.position + extent.origin  # A frame decrypts only at its position in the segment.
        start, end = piece.position + extent.position_of(request.offset), base + len(data)

        def view(size: int, position: int) -> memoryview:
            return data[position - base : position - base + size]

        try:
            if (header := piece.sealed) is None:
                # Copy the batches, or a small response to a stalled consumer would pin the whole extent.
                found = read_batches(lambda *at: bytes(view(*at)), start, end, request, len(data))
            else:
                seal = Seal(header, self._archive.keys.sealer(header))
                found = read_frames(
                    view, start, end, request, len(data), THREAD_FRAMES_MAX, seal, passed_max=len(data)
                )
            if found is None:
                raise BatchDamaged(start, "a batch in the bucket's object is cut off")
        except KeyUnavailable:  # A re-encryption may have replaced the piece during its download.
            self.forget(extent.start, extent.end)
            raise
        except (BatchDamaged, FrameRefused) as error:
            self._archive.store.faults.report(self._archive.key(piece), Altered.reason, str(error))
            raise StorageFailed("the remote part of this partition cannot be read") from error
        if found.result is not None and found.result.size:
            extent.resume = found.result.next_offset, found.position - piece.position
        return found.result

    # -- by time ---------------------------------------------------------------------------------------------

    async def first_since(
        self, timestamp: int, start: int, end: int, records_from: int
    ) -> tuple[int, int] | None:
        """The offset and time of the first record that is not older than `timestamp`."""
        head = self._archive.head
        spans = from_offset((*head.pages, *head.pieces), start)
        if not any(span.base_offset < end and span.max_timestamp >= timestamp for span in spans):
            return None  # No request is needed, so the local log can be searched while the bucket is down.
        async for piece in self._archive.pieces(start, timestamp):
            if piece.base_offset >= end:
                break
            footer, offset = await self._archive.footer(piece), max(start, piece.base_offset)
            for block in footer.blocks[footer.block_of(offset) :]:
                if block.max_timestamp >= timestamp:
                    async for header, batch in self._batches(offset, block.end_offset):
                        if header.max_timestamp >= timestamp or footer.wrong_timestamps:
                            # A client's malformed records are skipped, as in the search of a local segment.
                            with suppress(RecordsUnreadable):
                                find = self._opener.first_offset_with_timestamp
                                if found := await find(bytes(batch), timestamp, records_from):
                                    return found
                offset = block.end_offset
        return None

    async def largest_timestamp(self, start: int, end: int, at_least: int) -> int | None:
        """Returns the largest timestamp of the batches from offset `start` on, or None if below `at_least`.

        Only the first page, piece and block may begin before `start`, so only those are read.
        """
        archive, head = self._archive, self._archive.head
        spans = [span for span in from_offset((*head.pages, *head.pieces), start) if span.base_offset < end]
        largest = max((span.max_timestamp for span in spans[1:]), default=-1)
        if spans and spans[0].max_timestamp >= max(at_least, largest + 1):
            first, *later = from_offset(await archive.entries(spans[0]), start)
            footer = await archive.footer(first)
            blocks = footer.blocks[footer.block_of(start) :]
            times = [piece.max_timestamp for piece in later] + [block.max_timestamp for block in blocks[1:]]
            largest = max([largest, *times])
            if blocks and blocks[0].max_timestamp > largest:
                async for header, _ in self._batches(max(start, first.base_offset), blocks[0].end_offset):
                    found = first if footer.wrong_timestamps else header
                    largest = max(largest, found.max_timestamp if header.record_count else -1)
        return largest if largest >= at_least else None

    async def _batches(self, offset: int, end: int) -> AsyncIterator[tuple[BatchHeader, memoryview]]:
        while offset < end:
            buffers, offset, _ = await self.read(ReadRequest(offset, LOOP_BYTES_MAX, end, True), end)
            if not buffers:
                return
            data = memoryview(b"".join(buffers))
            for at, header in iterate_batches(data):
                yield header, data[at : at + header.size_bytes]


def _nobody() -> None:
    """A wake callback that does nothing."""
