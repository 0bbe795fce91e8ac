"""Stops clients' appends while the disk is full or has less than log.dir.reserve.bytes free.

`LogDirectory` starts one `FreeSpaceWatch`, which polls on the event loop and sets `LogContext.accepting`. Two
separate amounts of space are held back:

| name        | what it is                                   | when it is reached                            |
|-------------|----------------------------------------------|-----------------------------------------------|
| *threshold* | the setting log.dir.reserve.bytes            | clients' records are refused; offset commits, |
|             |                                              | metadata, deletion and retention go on        |
| *reserve*   | a file that holds the disk's last blocks     | the disk is full; only operations that free   |
|             | (`disk_reserve.DiskReserve`)                 | space go on, with blocks from that file       |

Records are accepted again once the free space is above the threshold and the reserve is refilled.
"""

from __future__ import annotations

import logging
from functools import partial

from rivven.log.context import LogContext
from rivven.workers.threads import Cancellable

CHECK_SECONDS = 1.0
"""Interval between polls of the free space. At 1 GB/s a reserve of 1 GiB lasts that long."""
RESUME_FACTOR = 1.1
"""Appends resume only when the free space is 10 % above log.dir.reserve.bytes, so that the broker does not
keep switching between refusing and accepting them.
"""

FULL_BYTES = 64 << 10
"""A disk with less free space counts as full, even if a small write would still fit."""

_log = logging.getLogger("rivven.log")


class FreeSpaceWatch:
    """Polls the free space of a data directory's disk. It decides whether clients may append
    (`LogContext.accepting`), and refills the file that reserves blocks for a full disk.
    """

    def __init__(self, context: LogContext, path: str) -> None:
        self._context = context
        self._path = path
        self._timer: Cancellable | None = None
        self._above_threshold = True
        self._refilling = False

    def start(self) -> None:
        """Polls the disk's free space now, and then periodically."""
        reserve = self._context.reserve
        if reserve is not None:
            reserve.became_full = self._stop_accepting
            reserve.was_used = partial(self._context.threads.post, self._refill_reserve)
        if reserve is not None or self._context.limits.reserve_bytes > 0:
            self._poll()

    def stop(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _stop_accepting(self) -> None:
        """Stop accepting clients' records.

        Any thread may call it, before the reserve frees its first block.
        """
        self._context.accepting = False

    def _poll(self) -> None:
        context = self._context
        try:
            self._check_threshold(context.files.free_bytes(self._path))
        except OSError as error:
            context.log_error(f"free space of {self._path} is unknown: {error}")
        self._refill_reserve()
        self._update_accepting()
        self._timer = context.threads.later(CHECK_SECONDS, self._poll)

    def _check_threshold(self, free: int) -> None:
        if free < FULL_BYTES and self._context.reserve is not None:
            self._context.reserve.notice()  # This marks the disk as full.
        threshold = self._context.limits.reserve_bytes
        if self._above_threshold and free < threshold:
            self._above_threshold = False
            _log.error("%d bytes free of a reserve of %d: produce is refused", free, threshold)
        elif not self._above_threshold and free >= threshold * RESUME_FACTOR:
            self._above_threshold = True
            _log.warning("%d bytes free: produce is accepted again", free)

    def _refill_reserve(self) -> None:
        """Grows the file that reserves blocks for a full disk back to its size, on a thread, if any were
        used.
        """
        context, reserve = self._context, self._context.reserve
        if reserve is None or self._refilling or (reserve.has_full_size and not reserve.full):
            return
        self._refilling = True

        def refill() -> None:
            reserve.refill()
            context.threads.post(self._on_refilled)

        context.in_background(refill)

    def _on_refilled(self) -> None:
        self._refilling = False
        self._update_accepting()

    def _update_accepting(self) -> None:
        context = self._context
        context.accepting = self._above_threshold
        # This is checked last, because another thread may just be finding the disk full.
        if context.reserve is not None and context.reserve.full:
            context.accepting = False
