"""Reuses the memory through which large pieces pass on their way to or from the bucket.

The page faults of new memory cost ten times as much as copying a piece into it. Huge pages are no remedy: a
virtual machine must often request them from its host, which made them five times dearer than small ones.

A buffer returns by itself once its last view is gone. So a thread that still works for a cancelled call never
shares its buffer with the next piece. Any thread may use the pool.
"""

from __future__ import annotations

import mmap
import weakref
from contextlib import suppress
from typing import Final

from rivven.records.uninitialized_buffers import uncleared

POOLED_BYTES: Final = 8 << 20
"""The smallest buffer from the pool. The read cache keeps smaller ones for long, and counts their size."""


class PieceBuffers:
    """A pool that has at most as many buffers as were in use at once. A lasting owner calls `drop_spare`
    regularly, so that the memory is returned when the work ends.
    """

    def __init__(self) -> None:
        self._spare: list[mmap.mmap] = []

    def take(self, size: int) -> memoryview:
        """Returns a buffer of this size. It may hold old data, so only its filled part may be handed on."""
        if size < POOLED_BYTES:
            return memoryview(uncleared(size))
        pages = None
        with suppress(IndexError):
            pages = self._spare.pop()
        if pages is None or len(pages) < size:
            # Pages cost nothing until they are written, so there may as well be room for a larger piece.
            pages = mmap.mmap(-1, 2 * size, access=mmap.ACCESS_COPY)
        loan = _Loan(pages)
        weakref.finalize(loan, self._spare.append, pages)
        return memoryview(loan)[:size]

    def drop_spare(self) -> None:
        self._spare.clear()


class _Loan:
    """One use of a buffer. All views of that use refer to it, so it lives as long as any of them."""

    def __init__(self, pages: mmap.mmap) -> None:
        self._pages = pages

    def __buffer__(self, flags: int, /) -> memoryview:
        return memoryview(self._pages)
