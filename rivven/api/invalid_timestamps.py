"""Logs records that are refused for their timestamps, which mostly means that some clock is wrong."""

from __future__ import annotations

import asyncio
import logging
import math

from rivven.audit.events import timestamp
from rivven.errors import InvalidRecord, RivvenError
from rivven.text import visible
from rivven.types import Principal

QUIET_SECONDS = 60.0

_log = logging.getLogger("rivven.api")


class UntimelyRecords:
    """Logs records that were refused for their timestamps, in at most one line per `QUIET_SECONDS`.
    Belongs to the event loop."""

    def __init__(self) -> None:
        self._quiet_until = -math.inf
        self._unlogged = 0

    def note(self, topic: str, writer: Principal, error: RivvenError, now_ms: int) -> None:
        if (record_ms := _refused_timestamp(error)) is None:
            return
        if (now := asyncio.get_running_loop().time()) < self._quiet_until:
            self._unlogged += 1
            return
        _log.warning(
            "records of %s for topic %s are refused: one is dated %s, and this node's time is %s; check both"
            " clocks, and message.timestamp.%s.max.ms%s",
            visible(writer.qualified),
            topic,
            _format_timestamp(record_ms),
            _format_timestamp(now_ms),
            "after" if record_ms > now_ms else "before",
            f" ({self._unlogged} more batches were refused since the last such line)"
            if self._unlogged
            else "",
        )
        self._quiet_until, self._unlogged = now + QUIET_SECONDS, 0


def _refused_timestamp(error: RivvenError) -> int | None:
    """Returns the timestamp for which a record was refused, or None if the error has another cause.

    It is parsed from the error's text, which is all that a worker process passes on.
    """
    reasons = (
        (reason.split() for _, reason in error.record_errors) if isinstance(error, InvalidRecord) else ()
    )
    return next((int(words[1]) for words in reasons if words[0] == "timestamp"), None)


def _format_timestamp(time_ms: int) -> str:
    try:
        return timestamp(time_ms)
    except ValueError, OverflowError, OSError:  # Such as nanoseconds, given in place of milliseconds.
        return f"{time_ms} ms after 1970"
