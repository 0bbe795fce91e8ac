"""A partition for the coordinator's journal: batches in memory, commits and failures as a test decides."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from rivven.errors import RivvenError, StorageFailed
from rivven.log.batch_search import ReadResult
from rivven.records.batch import parse_header, patch_offset_and_epoch
from rivven.records.control import Marker, build_marker


class MemoryStore:
    """Satisfies `shards.store.PartitionStore`. Commits at once unless `manual`."""

    def __init__(self, *, manual: bool = False) -> None:
        self.batches: list[bytearray] = []
        self.manual = manual
        self.log_start_offset = 0
        self.log_end_offset = 0
        self.high_watermark = 0
        self.full = False
        self.has_lost_records = False
        self._waiting: list[tuple[int, Callable[[RivvenError | None], None]]] = []
        self.syncing = False
        """Whether writes are held back until the next `commit`."""
        self._held: list[Callable[[], None]] = []

    def before_sync(self, write: Callable[[], None]) -> None:
        if self.syncing:
            self._held.append(write)
        else:
            asyncio.get_running_loop().call_soon(write)

    def append_internal(self, batch: bytearray, now_ms: int) -> int:
        if self.full:
            raise StorageFailed("the disk is nearly full")
        patch_offset_and_epoch(batch, self.log_end_offset, 0)
        self.batches.append(batch)
        self.log_end_offset = parse_header(batch).last_offset + 1
        if not self.manual:
            self.high_watermark = self.log_end_offset
        return self.log_end_offset - 1

    def append_marker(
        self, producer_id: int, producer_epoch: int, marker: Marker, now_ms: int, *, transaction_version: int
    ) -> int:
        return self.append_internal(build_marker(producer_id, producer_epoch, marker, now_ms), now_ms)

    def when_committed(self, last_offset: int, callback: Callable[[RivvenError | None], None]) -> None:
        if last_offset < self.high_watermark:
            callback(None)
        else:
            self._waiting.append((last_offset, callback))

    def commit(self) -> None:
        """Everything appended so far is durable."""
        self.high_watermark = self.log_end_offset
        waiting, self._waiting = self._waiting, []
        for _, callback in waiting:
            callback(None)
        held, self._held = self._held, []
        for write in held:
            write()

    def break_down(self) -> None:
        """The disk failed to sync: nobody knows what is on it."""
        waiting, self._waiting = self._waiting, []
        for _, callback in waiting:
            callback(StorageFailed("the log is offline"))

    async def read_from(self, offset: int, max_bytes: int) -> ReadResult:
        buffers: list[bytes | bytearray | memoryview] = []
        size, end = 0, offset
        for batch in self.batches:
            header = parse_header(batch)
            if header.last_offset < offset or header.last_offset >= self.high_watermark:
                continue
            if buffers and size + len(batch) > max_bytes:
                break
            buffers += [batch[:61], batch[61:]]  # Sealed batches are read as a header and records.
            size += len(batch)
            end = header.last_offset + 1
        return ReadResult(buffers, size, offset, end)
