"""Runs Django's tasks as the jobs of a `Worker`.

Each delivery of a job is an *attempt*. Its result is RUNNING, and then SUCCESSFUL, READY if the queue will
try again, or FAILED if it will not. Once a task has returned, nothing that follows may fail its job, because
that would repeat the task.
"""

from __future__ import annotations

import logging
import os
import socket
import threading
from inspect import iscoroutinefunction
from traceback import format_exception
from typing import Any

from django import db
from django.tasks import Task, TaskContext
from django.tasks.signals import task_finished, task_started
from django.utils import timezone
from django.utils.json import normalize_json
from msgspec.structs import replace

from rivven_client.django.backend import RivvenBackend
from rivven_client.django.declared import UndeclaredTask
from rivven_client.django.result_writer import ResultWriter
from rivven_client.django.stored import StoredError, StoredResult, TaskCall, decode, encode
from rivven_client.jobs import Job, Reject, WorkerOptions
from rivven_client.sync import Worker

ERRORS_KEPT = 10
TRACEBACK_KEPT = 16_000
"""The characters at the end of a traceback that a result keeps."""
UNKNOWN_WORKER = "unknown"

_log = logging.getLogger("rivven_client")


class DjangoWorker(Worker[bytes]):
    """The worker of one of a backend's queues."""

    def __init__(
        self, backend: RivvenBackend, queue_name: str, results: ResultWriter | None, options: WorkerOptions
    ) -> None:
        queue = backend.work_queue(queue_name)
        super().__init__(queue, group=queue, handler=self._handle, **options)
        self._backend = backend
        self._queue_name = queue_name
        self._results = results
        self._id = f"{socket.gethostname()}:{os.getpid()}"
        self._in_async_task: set[int] = set()

    @property
    def runs_an_async_task(self) -> bool:
        """Whether an `async def` task runs, even one that the worker has given up."""
        return bool(self._in_async_task)

    def _handle(self, job: Job[bytes]) -> None:
        call = decode(job.value, TaskCall)
        if call is None:
            raise Reject("the job is not a Django task")
        call = replace(call, queue_name=self._queue_name)
        earlier = self._results.latest(call.id) if self._results is not None else None
        if earlier is not None and earlier.status == "SUCCESSFUL":
            return  # Only the acknowledgement was lost.
        running = self._next_attempt(call, earlier, job.deliveries)
        try:
            self._reject_unless_json(running)
            _refresh_database_connections()
            self._attempt(job, running)
        finally:
            _refresh_database_connections()
            if self._results is not None:
                self._results.wait_for(call.id)

    def _reject_unless_json(self, running: StoredResult) -> None:
        """Another program may have queued what `enqueue` refuses, such as NaN. No result could hold it."""
        try:
            encode(running.call)
        except ValueError as error:
            rejection = Reject(f"the task's arguments are not valid JSON: {error}")
            failed = replace(running, call=replace(running.call, args=[], kwargs={}), status="FAILED")
            self._finish(None, _with_error(failed, rejection))
            raise rejection from None

    def _next_attempt(self, call: TaskCall, earlier: StoredResult | None, deliveries: int) -> StoredResult:
        earlier = earlier or StoredResult(call=call)
        unrecorded = max(0, deliveries - 1 - len(earlier.worker_ids))  # Django counts attempts by these ids.
        now = timezone.now()
        return StoredResult(
            call=call,
            status="RUNNING",
            started_at=earlier.started_at or now,
            last_attempted_at=now,
            worker_ids=(*earlier.worker_ids, *[UNKNOWN_WORKER] * unrecorded, self._id),
            errors=earlier.errors,
        )

    def _attempt(self, job: Job[bytes], running: StoredResult) -> None:
        task = None
        try:
            task = self._backend.task_of(running.call)
            if task is None:
                raise UndeclaredTask(
                    f"this worker has no task {running.call.task!r}: is its module imported?"
                )
            returned = self._call(task, running)
        except BaseException as error:
            if isinstance(error, Reject) or self._slots.state.is_last_delivery(job):
                self._finish(task, replace(_with_error(running, error), status="FAILED"))
            else:
                self._save(replace(_with_error(running, error), status="READY"))
            raise
        try:
            succeeded = replace(running, status="SUCCESSFUL", return_value=normalize_json(returned))
            encode(succeeded)
        except Exception as error:  # noqa: BLE001 - the task has run, and would return the same again
            self._finish(task, replace(_with_error(running, error), status="FAILED"))
        else:
            self._finish(task, succeeded)

    def _call(self, task: Task, running: StoredResult) -> Any:
        result = running.for_django(task)
        self._save(running)
        task_started.send_robust(type(self._backend), task_result=result)
        context = [TaskContext(task_result=result)] if task.takes_context else []
        if iscoroutinefunction(task.func):
            self._in_async_task.add(threading.get_ident())
        try:
            return task.call(*context, *result.args, **result.kwargs)
        finally:
            self._in_async_task.discard(threading.get_ident())

    def _finish(self, task: Task | None, result: StoredResult) -> None:
        """For a failure, call it while the exception is handled: Django's receiver logs that."""
        result = replace(result, finished_at=timezone.now())
        self._save(result)
        if task is not None:
            task_finished.send_robust(type(self._backend), task_result=result.for_django(task))

    def _save(self, result: StoredResult) -> None:
        if self._results is not None:
            self._results.save(result)


def _with_error(result: StoredResult, error: BaseException) -> StoredResult:
    path = f"{type(error).__module__}.{type(error).__qualname__}"
    traceback = "".join(format_exception(error))[-TRACEBACK_KEPT:]
    return replace(result, errors=(*result.errors, StoredError(path, traceback))[-ERRORS_KEPT:])


def _refresh_database_connections() -> None:
    """Does for this thread what Django does around a request: closes the old and the broken connections."""
    db.reset_queries()
    try:
        db.close_old_connections()
    except db.Error as error:
        _log.warning("a database connection cannot be closed: %s", error)
