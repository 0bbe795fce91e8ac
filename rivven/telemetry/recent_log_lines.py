"""Keeps the newest log lines for the support bundle, without the texts that could quote a secret or a record.

Those are texts that Rivven did not word: messages of libraries and of exceptions, and unknown user names.
"""

from __future__ import annotations

import heapq
import logging
import re
import threading
import traceback
from collections import deque
from collections.abc import Callable
from itertools import count

from rivven.telemetry.log_levels import is_rivven_record
from rivven.text import HIDDEN

RECENT_BYTES = 256 << 10
"""The bytes of log lines kept for each severity, so that debug lines cannot push out the last error."""
_CAUSES_SHOWN = 5

_TYPED_NAME = re.compile(r"(\(unknown [A-Za-z ]{1,30}(?= b?['\"])|or not a text \(user) .*", re.DOTALL)
"""Matches the user name of a failed login in a log line.

It is hidden, because it may be a password typed into the wrong field.
"""


class RecentLines:
    """Keeps the newest log lines in memory for the support bundle. Any thread may call it."""

    def __init__(self) -> None:
        self._lines: list[deque[tuple[int, bytes]]] = [deque() for _ in range(4)]
        self._sizes = [0] * len(self._lines)
        self._numbers = count()
        self._lock = threading.RLock()  # A finaliser may log in the middle of a call.

    def add(self, record: logging.LogRecord, line: str, format: Callable[[logging.LogRecord], str]) -> None:
        """Keep a log record, without texts that could quote a secret.

        `line` is the record as `format` wrote it.
        """
        if record.exc_info or not is_rivven_record(record) or "(unknown " in line or "(user " in line:
            line = format(_redact_record(record))
        kept = line.encode(errors="replace")
        severity = min(max((record.levelno or 0) // 10, 1), len(self._lines)) - 1
        with self._lock:
            self._lines[severity].append((next(self._numbers), kept))
            self._sizes[severity] += len(kept)
            while self._sizes[severity] > RECENT_BYTES:
                self._sizes[severity] -= len(self._lines[severity].popleft()[1])

    def text(self) -> str:
        """The lines in the order in which they were logged."""
        with self._lock:
            copies = [list(lines) for lines in self._lines]
        return b"".join(line + b"\n" for _, line in heapq.merge(*copies)).decode()


def _redact_record(record: logging.LogRecord) -> logging.LogRecord:
    if is_rivven_record(record):
        message = _TYPED_NAME.sub(rf"\1 {HIDDEN})", record.getMessage())
        fields = dict(getattr(record, "fields", {}))
    else:
        message, fields = f"{HIDDEN} from {record.filename}:{record.lineno}", {}
    if record.exc_info:
        fields["exception"] = _format_stack(record.exc_info[1])
    return logging.makeLogRecord(
        vars(record) | {"msg": message, "args": (), "exc_info": None, "fields": fields}
    )


def _format_stack(error: BaseException | None) -> str:
    """The types of an exception and its causes, each with its stack from the innermost frame on."""
    parts: list[str] = []
    while error is not None and len(parts) < _CAUSES_SHOWN:
        locations = [
            f"{frame.f_globals.get('__name__')}.{frame.f_code.co_qualname}({line})"
            for frame, line in traceback.walk_tb(error.__traceback__)
        ]
        parts.append(" < ".join([type(error).__name__, *reversed(locations)]))
        error = error.__cause__ or error.__context__
    return "; caused by ".join(parts)
