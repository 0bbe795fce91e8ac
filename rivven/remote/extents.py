"""Downloads and caches byte ranges of one partition's uploaded pieces, for `reader`. It runs on the event
loop.

Terms
-----
- The extents of a partition never overlap.
- A *room* is the memory that an extent has reserved in the node's `ReadCache`, which may evict it.
- A *wake* is the callback of a waiting fetch. It is called when the download ends, whether or not it failed.

A download is a task of its own, so it outlives the fetch that started it, and readers share it. Its error is
remembered for a while, because the fetch that must report it comes back only after its wake.

Every block is checked before it is cached. Encrypted batches are cached as ciphertext, so the cache is
unreadable once the keys are destroyed.
"""

from __future__ import annotations

import asyncio
from bisect import bisect_left, bisect_right
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from operator import attrgetter
from typing import Final, NamedTuple

from rivven.errors import NotLeaderOrFollower, RivvenError, StorageFailed
from rivven.log.aborted_transactions import Aborted
from rivven.remote.cache import Room
from rivven.remote.manifest import Piece
from rivven.remote.manifest_reader import ManifestReader
from rivven.remote.piece import Block, Footer

EXTENT_BYTES: Final = 4 << 20
"""The usual size of one download from the bucket. It takes all blocks of batches that begin in one aligned
range of this size, so a batch is never split.
"""
WIDE_BYTES: Final = 16 << 20
"""The size of a read-ahead download for a sequential reader, which gets two of them. They cost a third less
CPU time per byte than downloads of the usual size.
"""
FAILED_SECONDS: Final = (1.0, 30.0)
"""How long a failed download is remembered, in seconds: if a reader has seen the error, and if none has."""
FAILURES_REMEMBERED_MAX: Final = 64

Wake = Callable[[], None]
_end = attrgetter("end")


@dataclass(slots=True, eq=False)
class Extent:
    """A downloaded and cached byte range of an uploaded piece. Its batches cover the offsets from `start` to
    before `end`, though some offsets may have no batch.
    """

    start: int
    end: int
    piece: Piece
    origin: int
    """The byte position in the uploaded piece at which `data` begins."""
    data: memoryview
    blocks: tuple[Block, ...]
    aborted: list[Aborted]
    following: list[int]
    """The offsets at which the next one or two read-ahead downloads begin. None lies beyond the start of the
    next uploaded piece.
    """
    room: Room
    resume_offset: int = -1
    """The offset at which the last read of this extent ended, where a sequential read continues."""
    resume_position: int = 0
    """The byte position in the piece's object at which the last read of this extent ended."""

    def position_of(self, offset: int) -> int:
        """The position in the object of a batch at or shortly before an offset."""
        if offset == self.resume_offset:
            return self.resume_position
        number = bisect_right(self.blocks, offset, key=attrgetter("end_offset"))
        return self.blocks[number - 1].end if number else self.origin


class _Load(NamedTuple):
    """A running download, and the callbacks of the fetches that wait for it."""

    task: asyncio.Task[None]
    wakes: set[Wake]


class _Failure(NamedTuple):
    """A failed download. It is remembered until the fetch that waited for it has had time to ask again, and
    so gets the error.
    """

    error: RivvenError
    expires_at: float
    expires_at_once_seen: float


class Extents:
    """The cached byte ranges (extents) of a partition's uploaded data. It is valid for one leadership, in
    which an offset's batch never changes.
    """

    def __init__(self, archive: ManifestReader) -> None:
        self._archive = archive
        self._closed = False
        self._loaded: list[Extent] = []
        self._loads: dict[int, _Load] = {}
        self._failed: dict[int, _Failure] = {}
        """The failed downloads, by the offset that was asked for."""

    def ready(self, offset: int, wake: Wake) -> bool:
        """Whether a read at this offset can be answered without waiting for the bucket. If not, starts a
        download that calls `wake` when it ends.
        """
        if (
            self._closed
            or self._cached_extent_at(offset) is not None
            or self._recent_failure(offset) is not None
        ):
            return True
        if (load := self._start_download(offset)) is not None:
            load.wakes.add(wake)
        return False

    async def find(self, offset: int, wake: Wake | None) -> Extent | None:
        """Returns the cached byte range that has `offset`, and downloads it if needed. With `wake`, returns
        None instead of waiting. Raises StorageFailed.
        """
        while (extent := self._cached_extent_at(offset)) is None:
            if self._closed:
                raise NotLeaderOrFollower
            if (error := self._recent_failure(offset)) is not None:
                failed = self._failed[offset]
                self._failed[offset] = failed._replace(expires_at=failed.expires_at_once_seen)
                raise StorageFailed(
                    f"the remote part of this partition cannot be read: {_client_error_text(error)}"
                )
            if (load := self._start_download(offset)) is None:
                raise StorageFailed("too many reads from the bucket are waiting")
            if wake is not None:
                load.wakes.add(wake)
                return None
            await asyncio.wait([load.task])
        return extent

    def read_ahead(self, extent: Extent, end: int, *, goes_on: bool) -> None:
        """Prefetches the data after the cached byte range `extent` and below offset `end`, if the cache has
        spare memory. A sequential reader (`goes_on`) gets two wide ranges, and any other one ordinary range.
        """
        cache = self._archive.store.cache
        size = 0
        for offset in extent.following[: 2 if goes_on else 1]:
            if (
                offset >= end
                or offset in self._loads
                or offset in self._failed
                or self._cached_extent_at(offset)
            ):
                continue
            if goes_on and cache.has_room(size := size + WIDE_BYTES):
                self._start_download(offset, WIDE_BYTES)
            elif offset == extent.end and cache.has_room(EXTENT_BYTES):
                self._start_download(offset)

    def forget(self, start: int = 0, end: int | None = None) -> None:
        """Evicts the cached byte ranges that overlap the offsets from `start` to before `end`; by default,
        all.
        """
        for old in [each for each in self._loaded if each.end > start and (end is None or each.start < end)]:
            self._archive.store.cache.release(old.room)

    def close(self) -> None:
        """Evicts all cached byte ranges, and cancels the running downloads. Those could otherwise report the
        objects of a deleted topic as missing.
        """
        self._closed = True
        self.forget()
        self._failed.clear()  # The tracebacks of their causes refer to this object.
        for task, _ in self._loads.values():
            task.cancel()

    def _cached_extent_at(self, offset: int) -> Extent | None:
        at = bisect_right(self._loaded, offset, key=_end)
        return self._loaded[at] if at < len(self._loaded) and self._loaded[at].start <= offset else None

    def _recent_failure(self, offset: int) -> RivvenError | None:
        if offset in self._failed and self._failed[offset].expires_at <= asyncio.get_running_loop().time():
            del self._failed[offset]
        return self._failed[offset].error if offset in self._failed else None

    def _start_download(self, offset: int, width: int = 0) -> _Load | None:
        """Starts the download for an offset unless it runs. Returns None if too many are waiting."""
        if offset not in self._loads:
            task = self._archive.store.cache.spawn(partial(self._run, offset, width or EXTENT_BYTES))
            if task is None:
                return None
            self._loads[offset] = _Load(task, set())
        return self._loads[offset]

    async def _run(self, offset: int, width: int) -> None:
        """The task of one download: loads the byte range, remembers a failure, and wakes the waiting
        fetches.
        """
        # This error stands unless the download succeeds or raises one of its own.
        error: RivvenError | None = StorageFailed(
            "the download from the bucket failed with an unexpected error"
        )
        try:
            await self._load(offset, width)
            error = None
        except RivvenError as failure:
            error = failure.with_traceback(None)
        finally:
            if error is not None:
                now = asyncio.get_running_loop().time()
                seen_seconds, unseen_seconds = FAILED_SECONDS
                self._failed[offset] = _Failure(error, now + unseen_seconds, now + seen_seconds)
                if len(self._failed) > FAILURES_REMEMBERED_MAX:
                    del self._failed[next(iter(self._failed))]
            for wake in self._loads.pop(offset).wakes:
                wake()

    async def _load(self, offset: int, width: int) -> None:
        """Downloads and caches the blocks around `offset`, up to about `width` bytes. Raises RivvenError."""
        archive = self._archive
        cache = self._archive.store.cache
        piece = await archive.piece_at(offset)
        if piece is None or piece.base_offset > offset:
            # Retention has moved the log start offset past it since the fetch began.
            raise StorageFailed(f"no object in the bucket has the offset {offset}")
        # A small piece is downloaded whole, with its footer. For a large one the footer comes first, to find
        # the blocks.
        footer = None
        first = stop = origin = 0  # The blocks from number `first` to before `stop`, and their byte position.
        start = piece.base_offset
        size = piece.size + piece.footer_size
        if piece.size > EXTENT_BYTES:
            footer = await archive.footer(piece)
            first, stop = _blocks_around(footer, offset, width)
            origin = footer.start_of(first)
            size = footer.start_of(stop) - origin
            if first:
                start = footer.blocks[first - 1].end_offset
        # Readers of different offsets in one extent share the download of its first offset.
        if start != offset:
            await self.find(start, None)
            if self._cached_extent_at(offset) is not None:
                return
        room = await cache.take(size)
        try:
            if footer is None:
                data, footer = await archive.download(piece)
                stop = len(footer.blocks)
            else:
                data = await self._download(archive.key(piece), footer, first, stop, cache.buffer(room))
        except BaseException:
            cache.release(room)
            raise
        following = _read_ahead_offsets(piece, footer, stop)
        end = following[0]
        blocks = footer.blocks[first:stop]
        aborted = footer.aborted_between(start, end)
        extent = Extent(start, end, piece, origin, data, blocks, aborted, following, room)
        if (
            known := self._cached_extent_at(start)
        ) is not None and known.end >= end:  # A read-ahead loaded it first.
            cache.release(room)
            return
        self.forget(start, end)  # Overlapping extents are narrower, or belong to a replaced piece.
        self._loaded.insert(bisect_left(self._loaded, end, key=_end), extent)
        cache.fill(room, partial(self._loaded.remove, extent))

    async def _download(
        self, key: str, footer: Footer, first: int, stop: int, buffer: memoryview
    ) -> memoryview:
        store = self._archive.store
        origin = footer.start_of(first)
        # The fault's subject includes the position, or a successful read of another range would clear it.
        with store.reporting_faults("reading pieces", f"{key} from position {origin}"):
            data = buffer[: await store.bucket.read_into(key, origin, buffer)]
            footer.check(key, data, first, stop)
        return data


def _blocks_around(footer: Footer, offset: int, width: int) -> tuple[int, int]:
    """Chooses which checksummed blocks of an uploaded piece to download for `offset`, about `width` bytes.
    Returns the number of the first block, and of the block after the last.
    """
    numbers = range(len(footer.blocks))
    at = footer.start_of(min(footer.block_of(offset), numbers[-1]))
    first = bisect_left(numbers, at - at % EXTENT_BYTES, key=footer.start_of)
    return first, bisect_left(numbers, at - at % width + width, key=footer.start_of)


def _read_ahead_offsets(piece: Piece, footer: Footer, number: int) -> list[int]:
    """The start offsets of the read-ahead range that begins at block `number`, and of the range after it."""
    starts: list[int] = []
    while number < len(footer.blocks) and len(starts) < 2:
        starts.append(footer.blocks[number - 1].end_offset)
        number = _blocks_around(footer, starts[-1], WIDE_BYTES)[1]
    return [*starts, piece.end_offset][:2]


def _client_error_text(error: RivvenError) -> str:
    """The error text for clients. It omits the bucket's name and the object keys."""
    return str(getattr(error, "reason", error.message))
