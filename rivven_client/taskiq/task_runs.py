"""Follows one delivery of a job through Taskiq, and collects its outcome.

Taskiq can only acknowledge a message, and does so even if its task has failed or is unknown. So the worker's
handler passes each job to Taskiq as a `TaskRun`, and the middleware `TaskOutcomes` passes the outcome back.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any

from rivven_client.jobs import Job, Reject, WorkerOptions
from rivven_client.jobs.worker_control import WorkerControl
from rivven_shared.extras import CLIENT_PACKAGES, importing

with importing("taskiq", CLIENT_PACKAGES):
    import taskiq
    from taskiq import AckableMessage, TaskiqMessage, TaskiqResult
    from taskiq.exceptions import NoResultError, ResultSetError, TaskRejectedError


class QueueBroker(taskiq.AsyncBroker):
    """What the worker and the store of results know of a `RivvenBroker`."""

    queue: str
    group: str
    options: WorkerOptions


class UnknownTask(LookupError):
    """The failure of a job whose task this worker lacks. It is retried, as a newer worker may have it."""

    __module__ = "rivven_client.taskiq"  # A stored result names it so, also for older readers.


class NotAcknowledged(Exception):
    """The failure of a job whose task has the `ack_type` manual, and has returned without `context.ack()`."""

    __module__ = "rivven_client.taskiq"


class TaskRun:
    """One delivery of a job, on its way through Taskiq."""

    def __init__(
        self, job: Job[bytes], task_id: str, control: WorkerControl, is_last: Callable[[], bool]
    ) -> None:
        self.ackable = AckableMessage(data=job.value, ack=self._ack)
        self.job, self.task_id, self.is_last = job, task_id, is_last
        self._control = control
        self.task: asyncio.Task[Any] | None = None
        """The asyncio task in which Taskiq runs its hooks and the task's function."""
        self.ended = asyncio.Event()
        self.error: BaseException | None = None
        self.executed = self.saved = self.acknowledged = self.accepted = self.cancelled = False
        self.is_pool_failure: Callable[[BaseException], bool] = lambda _: False
        """Whether an error comes from a process pool that another task may have broken."""

    def new_run(self) -> TaskRun:
        """Returns a new run within the same delivery, with the whole time limit."""
        self._control.restart_clock(self.job)
        return TaskRun(self.job, self.task_id, self._control, self.is_last)

    @contextmanager
    def pause_time_limit(self) -> Iterator[None]:
        """Wraps a wait that is not the task's work. The job's time limit counts anew from its end."""
        self._control.stop_clock(self.job)
        try:
            yield
        finally:
            self._control.restart_clock(self.job)

    def is_final(self, error: BaseException) -> bool:
        """Whether the job will not run again after this failure."""
        if self.accepted:
            return True
        if self.is_pool_failure(error):
            return False
        return self.is_last() or isinstance(error, (Reject, TaskRejectedError))

    def _ack(self) -> None:
        """Accepts the job if Taskiq acknowledges it before the task has run, as its `ack_type` may ask."""
        self.acknowledged = True
        if not self.executed and self.error is None and not self.cancelled:
            self.accepted = True
            self.ended.set()

    def finish(self, task: asyncio.Task[Any]) -> None:
        if self.accepted:
            return
        if broken := asyncio.CancelledError() if task.cancelled() else task.exception():
            self.error = self.error or broken
        elif self.error is None and not self.saved:  # Taskiq only logs this, and callers would wait forever.
            self.error = ResultSetError()
        elif self.error is None and not self.acknowledged:  # With every other type, Taskiq has acknowledged.
            self.error = NotAcknowledged("the task's ack_type is manual, and it has not called context.ack()")
        self.ended.set()


CURRENT_RUN: ContextVar[TaskRun | None] = ContextVar("rivven_task_run", default=None)


class TaskOutcomes(taskiq.TaskiqMiddleware):
    """The Taskiq middleware that passes each task's outcome back to its job.

    It is installed first, so that it is the first to see a message and the last to see its result.
    """

    def __init__(self) -> None:
        super().__init__()
        self.in_use = False
        self.expected: dict[str, deque[TaskRun]] = {}
        """The deliveries that Taskiq has not begun yet, by task id. An id may repeat, and Taskiq begins
        messages in the order in which it gets them.
        """

    def expect(self, run: TaskRun) -> None:
        self.expected.setdefault(run.task_id, deque()).append(run)

    def pre_execute(self, message: TaskiqMessage) -> TaskiqMessage:
        if (run := CURRENT_RUN.get()) is None and (runs := self.expected.get(message.task_id)):
            CURRENT_RUN.set(run := runs.popleft())
            if not runs:
                del self.expected[message.task_id]
        if run is not None:
            if run.cancelled:
                raise asyncio.CancelledError
            if run.task is None and (task := asyncio.current_task()) is not None:
                run.task = task
                task.add_done_callback(run.finish)
        return message

    def on_error(self, message: TaskiqMessage, result: TaskiqResult[Any], exception: BaseException) -> None:
        if (run := CURRENT_RUN.get()) is not None and not isinstance(result.error, NoResultError):
            run.error = result.error

    def post_execute(self, message: TaskiqMessage, result: TaskiqResult[Any]) -> None:
        if (run := CURRENT_RUN.get()) is None:
            return
        run.executed = True
        if isinstance(result.error, NoResultError):
            run.error, run.saved = None, True
            return
        run.error = result.error
        if run.cancelled or (result.error is not None and not run.is_final(result.error)):
            result.error = NoResultError()  # `wait_result` would return it, although a retry may succeed.

    def post_save(self, message: TaskiqMessage, result: TaskiqResult[Any]) -> None:
        if (run := CURRENT_RUN.get()) is not None:
            run.saved = True
