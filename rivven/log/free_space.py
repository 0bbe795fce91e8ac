"""Refuses clients' records while the disk is full or has less than log.dir.reserve.bytes free.

Group commits, metadata, deletion and retention continue in the remaining space. On a completely full disk,
only operations that free space continue (see `reserve`).
"""

from __future__ import annotations

import logging
from functools import partial

from rivven.log.context import LogContext
from rivven.workers.threads import Cancellable

CHECK_SECONDS = 1.0
"""Interval between polls of the free space. At 1 GB/s a reserve of 1 GiB lasts that long."""
RESUME_FACTOR = 1.1
"""Resume only 10 % above the reserve, so that accepting does not flicker."""

FULL_BYTES = 64 << 10
"""A disk with less free space counts as full, even if a small write would still fit."""

_log = logging.getLogger("rivven.log")


class FreeSpaceWatch:
    """Sets `LogContext.accepting` and refills the reserve."""

    def __init__(self, context: LogContext, path: str) -> None:
        self._context = context
        self._path = path
        self._timer: Cancellable | None = None
        self._enough = True
        self._refilling = False

    def start(self) -> None:
        """Poll now, and then periodically."""
        reserve = self._context.reserve
        if reserve is not None:
            reserve.became_full = self._refuse
            reserve.was_used = partial(self._context.threads.post, self._keep_whole)
        if reserve is not None or self._context.limits.reserve_bytes > 0:
            self._look()

    def stop(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _refuse(self) -> None:
        """Stop accepting clients' records.

        Any thread may call it, before the reserve frees its first block.
        """
        self._context.accepting = False

    def _look(self) -> None:
        context = self._context
        try:
            self._compare(context.files.free_bytes(self._path))
        except OSError as error:
            context.log_error(f"free space of {self._path} is unknown: {error}")
        self._keep_whole()
        self._accept()
        self._timer = context.threads.later(CHECK_SECONDS, self._look)

    def _compare(self, free: int) -> None:
        if free < FULL_BYTES and self._context.reserve is not None:
            self._context.reserve.notice()
        reserve = self._context.limits.reserve_bytes
        if self._enough and free < reserve:
            self._enough = False
            _log.error("%d bytes free of a reserve of %d: produce is refused", free, reserve)
        elif not self._enough and free >= reserve * RESUME_FACTOR:
            self._enough = True
            _log.warning("%d bytes free: produce is accepted again", free)

    def _keep_whole(self) -> None:
        context, reserve = self._context, self._context.reserve
        if reserve is None or self._refilling or (reserve.is_whole and not reserve.full):
            return
        self._refilling = True

        def refill() -> None:
            reserve.refill()
            context.threads.post(self._refilled)

        context.in_background(refill)

    def _refilled(self) -> None:
        self._refilling = False
        self._accept()

    def _accept(self) -> None:
        context = self._context
        context.accepting = self._enough
        # This is checked last, because another thread may just be finding the disk full.
        if context.reserve is not None and context.reserve.full:
            context.accepting = False
