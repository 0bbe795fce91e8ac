"""Reuses receive buffers, because a new megabyte costs more to map and zero than to fill from a socket.

A returned buffer may still be in use, for example by a log that has not written it yet, so it is reused only
when no view of it is left. Old content is never read, because a frame is exactly the bytes received. This
module is pure and must not know connections or sockets.
"""

from __future__ import annotations

from collections import deque
from typing import Final

SMALLEST: Final = 128 * 1024
"""The smallest pooled buffer. Below it allocation is cheap, as the allocator reuses such blocks itself."""

LARGEST: Final = 16 * 1024 * 1024
"""The largest pooled buffer. Larger frames are rare, and keeping their buffers would only hold memory."""

KEPT_BYTES_MAX: Final = 32 * 1024 * 1024
"""Most bytes that a pool keeps between requests for all its connections: two dozen usual Produce requests."""

CHECKED_MAX: Final = 8
"""The most pooled buffers that are checked for reuse for one request.

The oldest are the likeliest to be free.
"""


class BufferPool:
    """A pool of receive buffers for large frames. It belongs to one event loop."""

    def __init__(self, kept_bytes_max: int = KEPT_BYTES_MAX) -> None:
        self._kept: deque[bytearray] = deque()
        self._kept_bytes = 0
        self._kept_bytes_max = kept_bytes_max

    @property
    def kept_bytes(self) -> int:
        """Bytes of buffers that wait to be used again."""
        return self._kept_bytes

    def take(self, size: int) -> bytearray:
        """Returns a receive buffer of at least `size` bytes, which may hold old content."""
        if not SMALLEST <= size <= LARGEST:
            return bytearray(size)
        for _ in range(min(CHECKED_MAX, len(self._kept))):
            buffer = self._kept.popleft()
            if size <= len(buffer) <= 4 * size and _is_free(buffer):
                self._kept_bytes -= len(buffer)
                return buffer
            self._kept.append(buffer)
        return bytearray(_round_up_size(size))

    def give_back(self, buffer: bytearray) -> None:
        """Return a finished request's buffer. It is not reused while views of it exist."""
        if not SMALLEST <= len(buffer) <= LARGEST:
            return
        self._kept.append(buffer)
        self._kept_bytes += len(buffer)
        while self._kept_bytes > self._kept_bytes_max:
            self._kept_bytes -= len(self._kept.popleft())


def _is_free(buffer: bytearray) -> bool:
    """Whether no view of the buffer exists. Python refuses to resize a buffer that has one."""
    try:
        buffer.append(buffer.pop())
    except BufferError:
        return False
    return True


def _round_up_size(size: int) -> int:
    """Round a size up to an eighth of its power of two, so that similar requests share buffers."""
    step = 1 << max(size.bit_length() - 4, 0)
    return -(-size // step) * step
