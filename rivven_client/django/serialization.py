"""The JSON of a task in its queue, and of its result in the cache.

Fields may be added, because readers skip those that they do not know.
"""

from __future__ import annotations

import json
from datetime import datetime
from traceback import format_exception
from typing import Annotated, Any, Literal

import msgspec
from django.tasks import Task, TaskResult, TaskResultStatus
from django.tasks.base import TaskError

ERRORS_KEPT = 10
TRACEBACK_KEPT = 16_000
"""The characters at the end of a traceback that a result keeps."""

TaskId = Annotated[str, msgspec.Meta(pattern=r"\A[0-9a-f]{32}\Z")]


class TaskCall(msgspec.Struct, frozen=True, kw_only=True):
    """The value of a job: a task with its arguments."""

    id: TaskId
    task: str
    queue_name: str
    args: list[Any]
    kwargs: dict[str, Any]
    run_after: datetime | None = None
    enqueued_at: datetime | None = None


class StoredError(msgspec.Struct, frozen=True):
    exception_class_path: str
    traceback: str


class StoredResult(msgspec.Struct, frozen=True, kw_only=True):
    """What has become of a call so far."""

    call: TaskCall
    status: Literal["READY", "RUNNING", "FAILED", "SUCCESSFUL"] = "READY"
    started_at: datetime | None = None
    last_attempted_at: datetime | None = None
    finished_at: datetime | None = None
    worker_ids: tuple[str, ...] = ()
    """One for each attempt."""
    errors: tuple[StoredError, ...] = ()
    return_value: Any = None

    def outdates(self, other: StoredResult) -> bool:
        """Whether `other` must not replace this. An attempt that was cancelled may end after its retry."""
        if other.status == "SUCCESSFUL":
            return False
        return self.status == "SUCCESSFUL" or len(self.worker_ids) > len(other.worker_ids)

    def with_error(self, error: BaseException) -> StoredResult:
        path = f"{type(error).__module__}.{type(error).__qualname__}"
        traceback = "".join(format_exception(error))[-TRACEBACK_KEPT:]
        errors = (*self.errors, StoredError(path, traceback))
        return msgspec.structs.replace(self, errors=errors[-ERRORS_KEPT:])

    def for_django(self, task: Task) -> TaskResult:
        result = TaskResult(
            task=task,
            id=self.call.id,
            status=TaskResultStatus(self.status),
            enqueued_at=self.call.enqueued_at,
            started_at=self.started_at,
            last_attempted_at=self.last_attempted_at,
            finished_at=self.finished_at,
            args=self.call.args,
            kwargs=self.call.kwargs,
            backend=task.backend,
            errors=[
                TaskError(exception_class_path=each.exception_class_path, traceback=each.traceback)
                for each in self.errors
            ],
            worker_ids=list(self.worker_ids),
        )
        object.__setattr__(result, "_return_value", self.return_value)  # as Django's own backends do
        return result


def encode(stored: TaskCall | StoredResult) -> bytes:
    """Raises TypeError or ValueError for what JSON cannot hold.

    msgspec would turn NaN into null, and refuse subclasses that Django takes, such as its SafeString.
    """
    try:
        text = json.dumps(
            stored, default=_to_json_value, allow_nan=False, ensure_ascii=False, separators=(",", ":")
        )
    except RecursionError:
        raise ValueError("the value is nested too deeply for JSON") from None
    return text.encode(errors="backslashreplace")  # UTF-8 lacks lone surrogates, and this is JSON's escape.


def _to_json_value(value: object) -> object:
    if isinstance(value, msgspec.Struct):
        return msgspec.structs.asdict(value)
    if isinstance(value, datetime):
        return value.isoformat().replace("+00:00", "Z")
    raise TypeError(f"JSON cannot hold a {type(value).__name__}")


def decode[Stored: (TaskCall, StoredResult)](content: bytes, kind: type[Stored]) -> Stored | None:
    """Returns None if the content is something else."""
    try:
        return msgspec.convert(json.loads(content), kind)
    except ValueError, RecursionError, msgspec.ValidationError:
        return None
