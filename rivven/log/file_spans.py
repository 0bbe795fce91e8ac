"""Zero-copy fetch: batches that stay in their file until a socket has room for them (ADR 0026).

`reader.LogReader` puts a span into a fetch response in place of the bytes, if those are in the page cache.
A connection without TLS later consumes it from the front with `send` (sendfile), which checks no CRC. If the
pages have left the cache meanwhile, it calls `load`, which reads and checks them on a thread, so that the
event loop never waits for the disk.

A span holds the open file (a `Loan` from the file cache), so it outlives the deletion or replacement of its
segment. Its bytes lie below the high watermark and are never overwritten: a truncation that reaches them
works on a copy (`truncation`).
"""

from __future__ import annotations

from rivven.errors import StorageFailed
from rivven.log.batch_search import check_batches
from rivven.log.files import Loan
from rivven.log.segment import Segment
from rivven.log.segment_scan import BatchDamaged
from rivven.log.store import LogStore
from rivven.workers.threads import run_on_worker


class FileSpan:
    """A range of a segment's file that stands in for a buffer in a response, so that it can be sent without a
    copy.

    It has a length like a buffer, but its bytes can be read only through its methods.
    """

    __slots__ = ("_loan", "_position", "_segment", "_size", "_start", "_store")

    def __init__(self, store: LogStore, segment: Segment, loan: Loan, position: int, size: int) -> None:
        self._store = store
        self._loan = loan
        self._segment = segment
        self._start = self._position = position
        self._size = size

    def __len__(self) -> int:
        return self._size

    def send(self, socket: int) -> int:
        """Sends bytes from the front of this file range to a socket, drops them from the range and returns
        their count.

        0 means that they are not cached, and the caller must use `load`. Raises BlockingIOError if the socket
        is full, and OSError.
        """
        sent = self._loan.file.send_cached(socket, self._size, self._position)
        self._position += sent
        self._size -= sent
        return sent

    def peek(self, most: int) -> bytes | memoryview:
        """Returns up to `most` leading bytes from the page cache. A read error shows only on sending."""
        try:
            return self._loan.file.read_cached(min(most, self._size), self._position) or b""
        except OSError:
            return b""

    async def load(self) -> memoryview:
        """Reads the unsent bytes on a thread. Damage takes the log offline. Raises OSError, StorageFailed."""
        store, context = self._store, self._store.context
        try:
            data = await run_on_worker(context.threads, context.readers, self._read_checked)
        except BatchDamaged as damage:
            if not self._segment.retired and not store.deleted:
                store.take_offline(f"{self._segment.data.path}, {damage}")
            raise StorageFailed("the log of this partition cannot be read") from damage
        # After a failed sync, the disk may have other bytes than the cache had.
        if store.offline_reason is not None:
            raise StorageFailed("the log of this partition cannot be read")
        return data

    def _read_checked(self) -> memoryview:
        # What was sent may end inside a batch, whose CRC covers that part too.
        sent = self._position - self._start
        data = self._loan.file.read(sent + self._size, self._start)
        if len(data) < sent + self._size:
            raise BatchDamaged(self._start + len(data), "the segment's file is cut short")
        check_batches(data, self._start)
        return memoryview(data)[sent:]
