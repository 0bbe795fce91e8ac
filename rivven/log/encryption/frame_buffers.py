"""A pool of buffers into which the write queue encrypts batches.

Allocating new pages costs more than the encryption. On a virtual machine that hands free pages back to its
host, a new buffer for 1 MiB took 1 ms, and encrypting it 0.1 ms.

The pool is thread-safe. A buffer is given back once its frame is written; one that never is, is simply freed.
"""

from __future__ import annotations

import threading
from typing import cast

KEPT_BYTES_MAX = 4 << 20
"""The most bytes of unused buffers that the pool keeps. As much ciphertext may wait for the writer thread."""
SMALLEST_BYTES = 4096


class FrameBuffers:
    """A pool of reusable buffers for encrypted frames, in sizes that are powers of two."""

    def __init__(self) -> None:
        self._free: dict[int, list[bytearray]] = {}
        self._lock = threading.Lock()
        self.kept_bytes = 0

    def take(self, size: int) -> memoryview:
        """A buffer of exactly this size, with undefined content."""
        capacity = max(SMALLEST_BYTES, 1 << (size - 1).bit_length())
        with self._lock:
            free = self._free.get(capacity)
            if free:
                self.kept_bytes -= capacity
                return memoryview(free.pop())[:size]
        return memoryview(bytearray(capacity))[:size]

    def give_back(self, buffer: memoryview) -> None:
        """Return a buffer from `take` that is no longer in use."""
        owner = cast(bytearray, buffer.obj)
        with self._lock:
            if self.kept_bytes + len(owner) <= KEPT_BYTES_MAX:
                self._free.setdefault(len(owner), []).append(owner)
                self.kept_bytes += len(owner)
