"""How jobs, their results and their failures cross the pipe between the broker and a worker process.

Both ends import this module, so it stays small: the worker imports a job's own module when first asked.
Values are plain (numbers, text, bytes, tuples, None); marshal carries them because it can carry nothing else.
"""

from __future__ import annotations

import marshal
from struct import Struct
from typing import Any

from rivven.errors import CorruptMessage, ErrorCode, InvalidRecord, RivvenError
from rivven.records.decode_errors import RecordsUnreadable
from rivven.workers.registry import JOBS

FRAME_BYTES_MAX = 256 * 1024 * 1024
"""Largest frame either side accepts: a batch inflated to its limit and recompressed badly still fits."""

length_prefix = Struct("<I")


class WorkerFailed(RivvenError):
    """A job failed for a reason that is not the data's fault; clients may try again."""

    code = ErrorCode.KAFKA_STORAGE_ERROR


class WorkerLost(WorkerFailed):
    """The worker process ended before it answered."""


class JobTooLong(WorkerLost):
    """A job was aborted because it exceeded its time limit."""


class WorkersBusy(WorkerFailed):
    """The job is refused, because its principal already has its full share of the queue."""


SYNC_FAILED = "sync"
"""The kind of failure that is reported for a job in which a sync has failed, even if the job caught that
error.
"""

failed_syncs: list[OSError] = []
"""The fsync failures of the job that is running in this worker process."""


def answer_ready() -> None:
    """The first job of every process: its answer shows that the process has started."""


def frame(value: Any) -> bytes:
    """Encodes a value for the pipe to or from a worker process: a length prefix, then its marshalled bytes.
    Raises WorkerFailed if the value is too large or marshal cannot encode it.
    """
    try:
        body = marshal.dumps(value)
    except ValueError as error:
        raise WorkerFailed(f"a value cannot be sent to a worker: {error}") from None
    if len(body) > FRAME_BYTES_MAX:
        raise WorkerFailed(f"a job or result of {len(body)} bytes is above the limit of {FRAME_BYTES_MAX}")
    return length_prefix.pack(len(body)) + body


def unframe(body: bytes) -> Any:
    """Decode a frame without its prefix. Use it only on data that our own process has written."""
    return marshal.loads(body)  # noqa: S302 - a private pipe between two processes of this program


def job_request(name: str, arguments: tuple[Any, ...]) -> bytes:
    """The framed request for a registered job. It names the module, which a new worker does not know yet."""
    return frame((JOBS[name], name, arguments))


def encode_exception(error: Exception) -> tuple[str, Any]:
    """Convert a job's exception to plain values that can cross the pipe. `decode_exception` converts them
    back.
    """
    if isinstance(error, InvalidRecord):
        return "invalid-record", (error.message, error.record_errors, int(error.code))
    if isinstance(error, CorruptMessage):
        return "corrupt", error.message
    if isinstance(error, RecordsUnreadable):
        return "unreadable", (error.message, int(error.code))
    if isinstance(error, JobTooLong):
        return "too-long", error.message
    if isinstance(error, RivvenError):
        return "rivven", (error.message, int(error.code))
    if isinstance(error, OSError):
        return "os", (error.errno or 0, error.strerror or str(error), error.filename)
    return "unexpected", f"{type(error).__name__}: {error}"


def decode_exception(kind: str, detail: Any) -> Exception:
    """Rebuilds the exception from the plain values (`encode_exception`) that a worker process has sent."""
    if kind == "invalid-record":
        message, record_errors, code = detail
        refusal = InvalidRecord(message, record_errors)
        refusal.code = ErrorCode(code)
        return refusal
    if kind == "corrupt":
        return CorruptMessage(detail)
    if kind == "unreadable":
        message, code = detail
        return RecordsUnreadable(message, ErrorCode(code))
    if kind == "too-long":
        return JobTooLong(detail)
    if kind == "rivven":
        message, code = detail
        return RivvenError(message, ErrorCode(code))
    if kind in ("os", SYNC_FAILED):
        return OSError(*detail)
    return WorkerFailed(f"a job failed unexpectedly: {detail}")
