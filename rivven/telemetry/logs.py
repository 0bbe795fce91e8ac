"""Structured logs on standard error: one JSON object or one readable line per event.

It uses standard logging, so that libraries log to the same place. A thread writes the lines, so that a
stalled reader cannot stall the event loop. After a long stall, lines are dropped and counted to bound memory.
"""

from __future__ import annotations

import logging
import sys
import threading
import time
from collections import deque
from typing import IO

from rivven.telemetry.log_levels import LEVELS, LIBRARY_LEVEL_MIN, is_rivven_record
from rivven.telemetry.recent_log_lines import RecentLines
from rivven.telemetry.redaction import redact_fields, redact_text
from rivven.text import cell, json_text, visible
from rivven_shared.file_owners import ownership_hint
from rivven_shared.journal_priorities import is_journal, with_priority

LINES_WAITING_MAX = 10_000  # about 2 MB of text when standard error is not read
CLOSE_SECONDS_MAX = 2.0  # a stalled reader must not keep the process from ending

_LEVELS = {"debug": logging.DEBUG, "info": logging.INFO, "warning": logging.WARNING, "error": logging.ERROR}


class BoundLogger:
    """A logger whose events carry fields: ``log.info("listener ready", listener="dev", port=9092)``."""

    __slots__ = ("_fields", "_logger")

    def __init__(self, logger: logging.Logger, fields: dict[str, object] | None = None) -> None:
        self._logger = logger
        self._fields = fields or {}

    def bind(self, **fields: object) -> BoundLogger:
        """A logger that adds these fields to every event."""
        return BoundLogger(self._logger, {**self._fields, **fields})

    def debug(self, event: str, **fields: object) -> None:
        self._write(logging.DEBUG, event, fields)

    def info(self, event: str, **fields: object) -> None:
        self._write(logging.INFO, event, fields)

    def warning(self, event: str, **fields: object) -> None:
        self._write(logging.WARNING, event, fields)

    def error(self, event: str, **fields: object) -> None:
        self._write(logging.ERROR, event, fields)

    def exception(self, event: str, **fields: object) -> None:
        """An error with the traceback of the exception being handled."""
        self._write(logging.ERROR, event, fields, traceback=True)

    def _write(self, level: int, event: str, fields: dict[str, object], traceback: bool = False) -> None:
        if self._logger.isEnabledFor(level):
            extra = {"fields": {**self._fields, **fields}}
            self._logger.log(level, "%s", event, exc_info=traceback, extra=extra, stacklevel=3)


def get_logger(name: str, **fields: object) -> BoundLogger:
    """The logger of a component, by its dotted name."""
    return BoundLogger(logging.getLogger(name), dict(fields))


class JsonFormatter(logging.Formatter):
    """One JSON object: time (UTC, ms), level, logger, event, then the event's fields."""

    def format(self, record: logging.LogRecord) -> str:
        line: dict[str, object] = {
            "time": _utc(record.created),
            "level": record.levelname.lower(),
            "logger": record.name,
            "event": redact_text(record.getMessage()),
        }
        for name, value in redact_fields(getattr(record, "fields", {})).items():
            line[f"field_{name}" if name in line else name] = value
        if record.exc_info:
            line["exception"] = redact_text(self.formatException(record.exc_info))
        return json_text(line)


class HumanFormatter(logging.Formatter):
    """Formats log lines for people, as ``12:00:00.000 INFO rivven.server event name=value``.

    No text in a line can pass for another line or field.
    """

    def format(self, record: logging.LogRecord) -> str:
        parts = [_utc(record.created)[11:-1], f"{record.levelname:<7}", record.name]
        parts.append(cell(redact_text(record.getMessage())))
        for name, value in redact_fields(getattr(record, "fields", {})).items():
            parts.append(f"{name}={cell(str(value))}")
        line = "  ".join(parts)
        if record.exc_info:
            # The indent keeps lines of a message inside an exception from passing as events of their own.
            trace = redact_text(self.formatException(record.exc_info))
            line += "".join("\n    " + visible(row) for row in trace.splitlines())
        return line


class ThreadedHandler(logging.Handler):
    """A log handler that formats on the calling thread and writes on its own thread."""

    def __init__(self, stream: IO[str]) -> None:
        super().__init__()
        self._stream = stream
        self._to_journal = is_journal(stream)
        self._lines: deque[str] = deque()
        self._waiting = threading.Condition()
        self._closing = False
        self._shared: dict[str, object] = {}
        self.dropped = 0
        self.recent = RecentLines()
        self._thread = threading.Thread(target=self._run, name="log-writer", daemon=True)
        self._thread.start()

    def share_stream(self, **fields: object) -> None:
        """Add `fields` to every line, to tell this process from others that write to the same stream."""
        self._shared = fields

    def emit(self, record: logging.LogRecord) -> None:
        if self._shared:
            record.fields = {**getattr(record, "fields", {}), **self._shared}
        try:
            line = self.format(record)
            if (
                "Permission denied" in line
                and (cure := _repair_hint(record))
                and cure not in record.getMessage()
            ):
                record.fields = {**getattr(record, "fields", {}), "hint": cure}
                line = self.format(record)
            self.recent.add(record, line, self.format)
        except Exception:  # noqa: BLE001 - a log line that cannot be built must not end a request
            self.handleError(record)
            return
        with self._waiting:
            if len(self._lines) >= LINES_WAITING_MAX:
                self.dropped += 1
                return
            self._lines.append(self._with_journal_priority(line, record.levelname))
            self._waiting.notify()

    def _with_journal_priority(self, line: str, level: str) -> str:
        return with_priority(line, level) if self._to_journal else line

    def close(self) -> None:
        """Writes the queued log lines, waiting at most CLOSE_SECONDS_MAX.

        `logging.shutdown` also calls this at exit.
        """
        with self._waiting:
            self._closing = True
            self._waiting.notify()
        self._thread.join(CLOSE_SECONDS_MAX)
        super().close()

    def _run(self) -> None:
        while True:
            with self._waiting:
                while not self._lines and not self._closing:
                    self._waiting.wait()
                lines, self._lines = self._lines, deque()
                dropped, self.dropped = self.dropped, 0
                closing = self._closing
            if dropped:
                lines.append(
                    self._with_journal_priority(self.format(_dropped_lines_record(dropped)), "WARNING")
                )
            try:
                # On a shared pipe only short writes are atomic, so write line by line.
                for text in lines if self._shared or not lines else ["\n".join(lines)]:
                    self._stream.write(text + "\n")
                    self._stream.flush()
            except OSError, ValueError:  # the reader went away, or the stream was closed at exit
                return
            if closing:
                return


def configure_logging(format: str, level: str, stream: IO[str] | None = None) -> ThreadedHandler:
    """Send every log event of the process to `stream` (standard error).

    `format` is json or human, `level` debug, info, warning or error. Replaces an earlier configuration;
    the returned handler's close() writes what still waits.
    """
    root = logging.getLogger()
    for old in list(root.handlers):
        if isinstance(old, ThreadedHandler):
            root.removeHandler(old)
            old.close()
    handler = ThreadedHandler(stream if stream is not None else sys.stderr)
    handler.setFormatter(JsonFormatter() if format == "json" else HumanFormatter())
    # The root's level does not bind a library that sets its own.
    handler.addFilter(lambda record: record.levelno >= LIBRARY_LEVEL_MIN or is_rivven_record(record))
    root.addHandler(handler)
    LEVELS.configure(_LEVELS[level])
    return handler


def recent_log() -> str:
    """Returns the newest lines of this process's log, without texts that could quote a secret, so that they
    may be shared.
    """
    handlers = logging.getLogger().handlers
    return "".join(each.recent.text() for each in handlers if isinstance(each, ThreadedHandler))


def _repair_hint(record: logging.LogRecord) -> str:
    """Returns advice on repairing a file error that caused a log record, or "" if there is none.

    It comes from the record's exceptions, never from its text, which could be a user's.
    """
    errors = (*(record.args or ()), record.exc_info and record.exc_info[1], sys.exception())
    return next(
        filter(None, (ownership_hint(each) for each in errors if isinstance(each, BaseException))), ""
    )


def _utc(seconds: float) -> str:
    moment = time.gmtime(seconds)
    return f"{time.strftime('%Y-%m-%dT%H:%M:%S', moment)}.{int(seconds * 1000) % 1000:03d}Z"


def _dropped_lines_record(count: int) -> logging.LogRecord:
    message = f"{count} log lines were dropped: standard error was not read"
    return logging.makeLogRecord(
        {"name": __name__, "levelno": logging.WARNING, "levelname": "WARNING", "msg": message}
    )
