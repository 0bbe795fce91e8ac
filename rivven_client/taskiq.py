"""Taskiq on a work queue. Taskiq has the decorators, schedules and commands, and a `Worker` has the jobs.

This module has the broker object. `taskiq_sending` queues tasks, `taskiq_worker` runs them, `taskiq_runs`
collects their outcomes, and `taskiq_results` stores their results. Needs the extra `taskiq`.
"""

from __future__ import annotations

import asyncio
import logging
import math
import sys
from collections.abc import AsyncGenerator, Mapping
from typing import Any, Self, Unpack, cast

from rivven_client.arguments import check, check_options
from rivven_client.credentials import Login
from rivven_client.failures import FailureKind, Refused, WrongArgument
from rivven_client.jobs import WorkerOptions, check_worker_arguments
from rivven_client.taskiq_results import CachedResults
from rivven_client.taskiq_runs import NotAcknowledged, QueueBroker, TaskOutcomes, TaskRun, UnknownTask
from rivven_client.taskiq_sending import TaskSender, with_remedy
from rivven_client.taskiq_worker import TaskWorker
from rivven_shared.extras import CLIENT_PACKAGES, importing

with importing("taskiq", CLIENT_PACKAGES):
    import taskiq
    from taskiq import AckableMessage, BrokerMessage
    from taskiq.receiver import Receiver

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
        except (TypeError, ValueError):  # Taskiq has made a text of it, also of a timedelta.
            raise WrongArgument("the label delay must be a number of seconds") from None
        for label, advice in _IGNORED_LABELS.items():
            if label in message.labels:
                self._warn_once(f"the label {label} is ignored: {advice}")
        try:
            await self._sender.send(self.queue, message.message, delay, self.options)
        except Refused as refusal:
            if refusal.kind is FailureKind.NOT_FOUND:  # Taskiq's own error names no cause.
                self._warn_once(f"it does not exist: run `rivven queue create {self.queue}`")
            raise with_remedy(refusal, f"rivven queue create {self.queue}") from None

    def _warn_once(self, text: str) -> None:
        if text not in self._warned:
            self._warned.add(text)
            _log.warning("queue %s: %s", self.queue, text)

    async def shutdown(self) -> None:
        """Runs Taskiq's handlers, and closes the connections."""
        try:
            await super().shutdown()
        finally:
            if (closed := self._sender.disconnect()) is not None:
                await asyncio.wait([asyncio.wrap_future(closed)], timeout=CLOSE_S)

    def listen(self) -> AsyncGenerator[bytes | AckableMessage, None]:
        """Yields jobs to Taskiq's worker.

        When Taskiq stops, the running jobs get `stop_timeout_s` to end. When it only replaces a process that
        has had its `--max-tasks-per-child`, they get as long as they need.
        """
        # Taskiq tells a broker neither of its pool and limits, nor why it stops listening. Its caller,
        # `Receiver.prefetcher`, knows all that in the releases of `SERIES`.
        caller = sys._getframe(1).f_locals
        receiver, stopping = caller.get("self"), caller.get("finish_event")
        if isinstance(receiver, Receiver) and isinstance(stopping, asyncio.Event):
            return self._listen(receiver, stopping)
        return self._listen(None, asyncio.Event())

    async def _listen(
        self, receiver: Receiver | None, stopping: asyncio.Event
    ) -> AsyncGenerator[bytes | AckableMessage, None]:
        inbox: asyncio.Queue[TaskRun | None] = asyncio.Queue()
        worker = TaskWorker(self, self._outcomes, receiver, inbox.put_nowait)
        working = asyncio.create_task(worker.serve())
        working.add_done_callback(lambda _: inbox.put_nowait(None))
        stopped = asyncio.create_task(stopping.wait())
        stopped.add_done_callback(lambda _: worker.stop())
        tasks_left = math.inf
        if receiver is not None and receiver.max_tasks_to_execute:
            tasks_left = receiver.max_tasks_to_execute
        try:
            while (run := await inbox.get()) is not None:
                if not run.given_up:
                    self._outcomes.expect(run)
                    tasks_left -= 1
                    yield run.ackable
        finally:
            if tasks_left <= 0:
                worker.retire()
            else:
                worker.stop()
            worker.begin = worker.begin_here  # A release would cost the fetched jobs a delivery.
            while not inbox.empty():
                if (run := inbox.get_nowait()) is not None:
                    worker.begin_here(run)
            try:
                await working
            finally:
                stopped.cancel()

    async def run_until_empty(self) -> None:
        """For tests: runs tasks on this event loop, until every job is done or a dead letter."""
        await TaskWorker(self, self._outcomes).work(until_empty=True)
