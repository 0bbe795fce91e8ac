"""Zero-copy fetch: batches that stay in their file until a socket has room for them (ADR 0026).

`reader.LogReader` puts a span into a fetch response in place of the bytes, if those are in the page cache.
The connection later consumes it from the front: with `send` (sendfile), or with `take` if it needs the bytes,
as for TLS. If the pages have left the cache meanwhile, it calls `load`, which reads them on a thread, so that
the event loop never waits for the disk.

A span holds the open file (a `Loan` from the file cache), so it outlives the deletion or replacement of its
segment. Its bytes lie below the high watermark and are never overwritten: a truncation that reaches them
works on a copy (`truncation`).
"""

from __future__ import annotations

from functools import partial

from rivven.errors import StorageFailed
from rivven.log.files import Loan
from rivven.log.store import LogStore
from rivven.workers.threads import run_on_worker


class FileSpan:
    """A range of a segment's file that stands in for a buffer in a response, so that it can be sent without a
    copy.

    It has a length like a buffer, but its bytes can be read only through its methods.
    """

    __slots__ = ("_loan", "_position", "_size", "_store")

    def __init__(self, store: LogStore, loan: Loan, position: int, size: int) -> None:
        self._store = store
        self._loan = loan
        self._position = position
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

    def take(self, most: int) -> memoryview | None:
        """Remove and return up to `most` leading bytes from the page cache. If there are none, call `load`.

        Raises OSError.
        """
        piece = self._loan.file.read_cached(min(most, self._size), self._position)
        if piece:
            self._position += len(piece)
            self._size -= len(piece)
        return piece

    async def load(self) -> bytes:
        """Read the bytes on a thread. Raises OSError and StorageFailed."""
        store, context = self._store, self._store.context
        read = partial(self._loan.file.read, self._size, self._position)
        data = await run_on_worker(context.threads, context.readers, read)
        # After a failed sync, the disk may have other bytes than the cache had.
        if len(data) < self._size or store.offline_reason is not None:
            raise StorageFailed("the log of this partition cannot be read")
        return data
