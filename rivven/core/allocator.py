"""Sets how glibc keeps freed memory, in the processes that handle batches."""

from __future__ import annotations

import ctypes

MAPPED_BLOCK_BYTES = 4 << 20
"""Allocations of this size or more use mmap. Batches of the usual 1 MiB stay in the heap, where they cost no
page faults."""

_M_TRIM_THRESHOLD = -1
_M_MMAP_THRESHOLD = -3
_M_ARENA_MAX = -8


def bound_allocator(mapped_bytes: int = MAPPED_BLOCK_BYTES) -> None:
    """Keep glibc from holding on to freed buffers. Call it before any thread starts.

    By default glibc raises its mmap threshold, up to 32 MiB, once the first large block is freed. A burst of
    15 MiB frames then leaves holes in the heap that stay resident.

    It also gives each thread a heap of its own, whose free space no other thread can use. Our threads mostly
    allocate under the interpreter lock, so they gain nothing by that, and share one heap instead.
    """
    try:
        mallopt = ctypes.CDLL(None).mallopt
    except AttributeError, OSError:  # Only glibc has these settings.
        return
    mallopt(_M_MMAP_THRESHOLD, mapped_bytes)
    mallopt(_M_TRIM_THRESHOLD, 2 * mapped_bytes)
    mallopt(_M_ARENA_MAX, 1)
