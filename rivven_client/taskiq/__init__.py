"""Taskiq on a work queue. Taskiq has the decorators, schedules and commands, and a `Worker` has the jobs.

This module has the broker object. `taskiq.sender` queues tasks, `taskiq.worker` runs them, `taskiq.task_runs`
collects their outcomes, and `taskiq.results` stores their results. `taskiq.receiver` and `taskiq.pool` tell
the worker about Taskiq's limits and pools. Needs the extra `taskiq`.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import AsyncGenerator, Mapping
from typing import Any, Self, Unpack, cast

from rivven_client.arguments import check, check_options
from rivven_client.client_thread import on_loop
from rivven_client.credentials import Login
from rivven_client.failures import FailureKind, Refused, WrongArgument
from rivven_client.jobs import WorkerOptions, check_worker_arguments
from rivven_client.taskiq.receiver import find_receiver
from rivven_client.taskiq.results import CachedResults
from rivven_client.taskiq.sender import TaskSender, with_remedy
from rivven_client.taskiq.task_runs import (
    CURRENT_RUN,
    NotAcknowledged,
    QueueBroker,
    TaskOutcomes,
    TaskRun,
    UnknownTask,
)
from rivven_client.taskiq.worker import TaskWorker
from rivven_shared.extras import CLIENT_PACKAGES, importing

with importing("taskiq", CLIENT_PACKAGES):
    import taskiq
    from taskiq import AckableMessage, BrokerMessage

__all__ = ["NotAcknowledged", "RivvenBroker", "UnknownTask"]

SERIES = "0.13."
"""The Taskiq releases that this module supports, because it knows the order of their hooks.

With another release, jobs might be lost.
"""
CONCURRENCY = 10
CLOSE_S = 30.0
"""How long a shutdown waits for the answers to tasks that are being queued."""

_IGNORED_LABELS = {
    "priority": "a queue has no priorities, so give urgent tasks a queue and workers of their own",
    "queue_name": "a RivvenBroker has one queue, so make one for each queue",
    "types_of_exceptions": "a queue retries after every exception, so raise Reject where it should not",
}

_log = logging.getLogger("rivven_client")


class RivvenBroker(QueueBroker):
    """A Taskiq broker on the work queue `queue`. It takes the options of a `Worker`.

    `results` names a cache for results and progress. `producer_settings` are librdkafka's, for sending.
    """

    def __init__(
        self,
        queue: str,
        *,
        group: str | None = None,
        results: str | None = None,
        producer_settings: Mapping[str, Any] | None = None,
        **options: Unpack[WorkerOptions],
    ) -> None:
        super().__init__()
        if not taskiq.__version__.startswith(SERIES):
            reason = f"Taskiq {taskiq.__version__} is not supported: install taskiq=={SERIES}*"
            raise Refused(reason, FailureKind.SETTINGS)
        self.queue, self.group = queue, queue if group is None else group
        self.options: WorkerOptions = {"concurrency": CONCURRENCY, **options}
        check_worker_arguments([queue], self.group, self.kick, self.options)
        check("results", results, str | None)
        check("producer_settings", producer_settings, Mapping[str, Any] | None)
        if results is not None and options.get("payloads") is not None:
            raise WrongArgument("results are not encrypted end to end: give either payloads or results")
        self._sender = TaskSender(producer_settings or {})
        self._warned: set[str] = set()
        self._outcomes = TaskOutcomes()
        self._last_worker: TaskWorker | None = None
        """The worker of the last `listen` that was closed."""
        self.result_backend = CachedResults(self, results)
        self.add_middlewares(self._outcomes)

    def with_login(self, **login: Unpack[Login]) -> Self:
        """Replaces the whole login, as a test does. Call it before the startup, or after the shutdown."""
        check_options(login, Login)
        kept = {name: value for name, value in self.options.items() if name not in Login.__annotations__}
        self.options = cast(WorkerOptions, kept | login)
        self._sender.disconnect()  # A view may have queued a task without a startup or a shutdown.
        return self

    def add_middlewares(self, *middlewares: taskiq.TaskiqMiddleware) -> None:
        """Adds middlewares.

        Raises WrongArgument for Taskiq's retry middlewares, since the queue retries by itself.
        """
        for each in middlewares:
            if isinstance(each, (taskiq.SimpleRetryMiddleware, taskiq.SmartRetryMiddleware)):
                raise WrongArgument(
                    f"leave out {type(each).__name__}: the queue retries failed tasks by itself, and a task "
                    "that is sent again would keep its masked values and get no dead letter"
                )
        super().add_middlewares(*middlewares)

    def with_middlewares(self, *middlewares: taskiq.TaskiqMiddleware) -> Self:
        """Adds middlewares and returns the broker. Raises WrongArgument for Taskiq's retry middlewares."""
        self.add_middlewares(*middlewares)
        return self

    async def kick(self, message: BrokerMessage) -> None:
        """Queues a task, and waits until the broker has stored it. The label `delay` is in seconds."""
        if "X-Taskiq-requeue" in message.labels:
            raise Refused("requeue is not supported: a task that raises is retried", FailureKind.INVALID)
        try:
            delay = float(message.labels["delay"]) if "delay" in message.labels else None
        except TypeError, ValueError:  # Taskiq has made a text of it, also of a timedelta.
            raise WrongArgument("the label delay must be a number of seconds") from None
        self._warn_of_ignored_labels(message)
        try:
            await self._sender.send(self.queue, message.message, delay, self.options)
        except Refused as refusal:
            if refusal.kind is FailureKind.NOT_FOUND:  # Taskiq's own error names no cause.
                self._warn_once(f"it does not exist: run `rivven queue create {self.queue}`")
            raise with_remedy(refusal, f"rivven queue create {self.queue}") from None

    def _warn_of_ignored_labels(self, message: BrokerMessage) -> None:
        labels = set(message.labels)
        if (task := self.find_task(message.task_name)) is not None:
            labels.update(task.labels)  # Taskiq leaves `types_of_exceptions` out of the message.
        for label, advice in _IGNORED_LABELS.items():
            if label in labels:
                self._warn_once(f"the label {label} is ignored: {advice}")

    def _warn_once(self, text: str) -> None:
        if text not in self._warned:
            self._warned.add(text)
            _log.warning("queue %s: %s", self.queue, text)

    async def shutdown(self) -> None:
        """Runs Taskiq's handlers, and closes the connections."""
        try:
            await self._wait_for_last_worker()
            await super().shutdown()
        finally:
            if (closed := self._sender.disconnect()) is not None:
                await asyncio.wait([on_loop(closed)], timeout=CLOSE_S)

    async def _wait_for_last_worker(self) -> None:
        """Taskiq waits for the worker when it closes `listen`, unless a wrapper leaves that to the garbage
        collector."""
        worker = self._last_worker
        is_inside_a_task = CURRENT_RUN.get() is not None  # It would wait for itself.
        if worker is None or worker.has_ended.is_set() or is_inside_a_task:
            return
        self._warn_once(
            "the shutdown has begun before the worker's end, so jobs may run again. A subclass that wraps "
            "listen() must close it, as contextlib.aclosing does"
        )
        await worker.has_ended.wait()

    async def listen(self) -> AsyncGenerator[bytes | AckableMessage]:
        """Yields jobs to Taskiq's worker.

        When Taskiq stops, the running jobs get `stop_timeout_s` to end. When it only replaces a process that
        has had its `--max-tasks-per-child`, they get as long as they need.
        """
        listening = await find_receiver(self)
        stopping = asyncio.Event() if listening is None else listening.stopping
        inbox: asyncio.Queue[TaskRun | None] = asyncio.Queue()
        worker = TaskWorker(self, self._outcomes, listening, inbox.put_nowait)
        working = asyncio.create_task(worker.serve())
        working.add_done_callback(lambda _: inbox.put_nowait(None))
        working.add_done_callback(lambda _: worker.has_ended.set())  # also if it has never begun
        stopped = asyncio.create_task(stopping.wait())
        stopped.add_done_callback(lambda _: worker.stop())
        tasks_left = math.inf
        if listening is not None and listening.receiver.max_tasks_to_execute:
            tasks_left = listening.receiver.max_tasks_to_execute
        try:
            while (run := await inbox.get()) is not None:
                if not run.cancelled:
                    self._outcomes.expect(run)
                    tasks_left -= 1
                    yield run.ackable
        finally:
            self._last_worker = worker
            if tasks_left <= 0:
                worker.retire()
            else:
                worker.stop()
            worker.begin = worker.start_task_directly  # A release would cost the fetched jobs a delivery.
            while not inbox.empty():
                if (run := inbox.get_nowait()) is not None:
                    worker.start_task_directly(run)
            try:
                await working
            finally:
                stopped.cancel()

    async def run_until_empty(self) -> None:
        """For tests: runs tasks on this event loop, until every job is done or a dead letter."""
        await TaskWorker(self, self._outcomes).work(until_empty=True)
