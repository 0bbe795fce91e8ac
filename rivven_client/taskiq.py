"""Taskiq on a work queue. Taskiq has the decorators, schedules and commands, and a `Worker` has the jobs.

Taskiq can only acknowledge a message, and does so even if its task has failed or is unknown. So the worker's
handler passes each job to Taskiq, and a middleware passes the outcome back. Needs the extra `taskiq`.
"""

from __future__ import annotations

import asyncio
import inspect
import logging
import math
import multiprocessing
import os
from collections import deque
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping
from contextlib import suppress
from contextvars import ContextVar
from functools import partial
from typing import Any, Self, TypeVar, Unpack, cast

from rivven_client.arguments import check, check_options
from rivven_client.cache_client import Cache
from rivven_client.credentials import Login
from rivven_client.failures import FailureKind, OutcomeUnknown, Refused, Unavailable, WrongArgument
from rivven_client.job_worker import Worker
from rivven_client.jobs import Job, JobTimedOut, Reject, WorkerOptions, check_worker_arguments
from rivven_client.producer import Producer
from rivven_client.sending import SendingOptions
from rivven_shared.extras import CLIENT_PACKAGES, importing

with importing("taskiq", CLIENT_PACKAGES):
    import taskiq
    from taskiq import AckableMessage, BrokerMessage, TaskiqMessage, TaskiqResult
    from taskiq.depends.progress_tracker import TaskProgress
    from taskiq.exceptions import NoResultError, ResultGetError, ResultSetError, TaskRejectedError
    from taskiq.receiver import Receiver

SERIES = "0.13."
"""The Taskiq releases that this module supports, because it knows the order of their hooks.

With another release, jobs might be lost.
"""
CONCURRENCY = 10
PAUSES_S = (0.5, 1, 2, 4, 8)
"""The pauses between attempts to reach the cache of task results.

Together they outlast a change of leader.
"""
SHUTDOWN_S = 5.0

_SENDING = {
    "allow.auto.create.topics": False,  # Such a topic would be no queue, and drop the jobs that fail.
    "topic.metadata.propagation.max.ms": 5000,
}

Answer = TypeVar("Answer")

_log = logging.getLogger("rivven_client")


class UnknownTask(LookupError):
    """The failure of a job whose task this worker lacks. It is retried, as a newer worker may have it."""


class RivvenBroker(taskiq.AsyncBroker):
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
        self._producer_settings = {**_SENDING, **(producer_settings or {})}
        self._producers: dict[asyncio.AbstractEventLoop, Producer[bytes | str]] = {}
        self._outcomes = _Outcomes()
        self.result_backend = _CachedResults(self, results)
        self.add_middlewares(self._outcomes)

    def with_login(self, **login: Unpack[Login]) -> Self:
        """Replaces the whole login, as a test does. Call it before the startup, or after the shutdown."""
        check_options(login, Login)
        kept = {name: value for name, value in self.options.items() if name not in Login.__annotations__}
        self.options = cast(WorkerOptions, kept | login)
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
        try:
            await self._producer().send(self.queue, message.message, delay=delay)
        except Refused as refusal:
            raise _with_remedy(refusal, f"rivven queue create {self.queue}") from None

    async def shutdown(self) -> None:
        """Runs Taskiq's handlers, and closes the connections."""
        try:
            await super().shutdown()
        finally:
            if (producer := self._producers.pop(asyncio.get_running_loop(), None)) is not None:
                await producer.close()

    async def listen(self) -> AsyncGenerator[bytes | AckableMessage, None]:
        """Yields jobs to Taskiq's worker.

        When Taskiq stops listening, the running jobs get `stop_timeout_s` to end.
        """
        inbox: asyncio.Queue[_TaskRun | None] = asyncio.Queue()
        worker = _TaskWorker(self, self._outcomes, inbox.put_nowait)
        working = asyncio.create_task(worker.serve())
        working.add_done_callback(lambda _: inbox.put_nowait(None))
        try:
            while (run := await inbox.get()) is not None:
                if not run.given_up:
                    self._outcomes.expect(run)
                    yield run.ackable
        finally:
            worker.stop()
            worker.begin = worker.begin_here  # A release would cost the fetched jobs a delivery.
            while not inbox.empty():
                if (run := inbox.get_nowait()) is not None:
                    worker.begin_here(run)
            await working

    async def run_until_empty(self) -> None:
        """For tests: runs tasks on this event loop, until every job is done or a dead letter."""
        await _TaskWorker(self, self._outcomes).work(until_empty=True)

    def _producer(self) -> Producer[bytes | str]:
        """Returns the producer for the running event loop.

        A producer belongs to one loop, while a Taskiq broker is a global that any loop may use.
        """
        if (found := self._producers.get(loop := asyncio.get_running_loop())) is None:
            for ended in [each for each in list(self._producers) if each.is_closed()]:
                self._producers.pop(ended, None)
            options = cast(SendingOptions, {**_login_of(self.options), "settings": self._producer_settings})
            if "payloads" in self.options:
                options["payloads"] = self.options["payloads"]
            found = self._producers[loop] = Producer(**options)
        return found


class _TaskRun:
    """One delivery of a job, on its way through Taskiq."""

    def __init__(self, data: bytes, task_id: str, is_last: Callable[[], bool]) -> None:
        self.ackable = AckableMessage(data=data, ack=self._ack)
        self.task_id, self.is_last = task_id, is_last
        self.task: asyncio.Task[Any] | None = None
        """The asyncio task in which Taskiq runs its hooks and the task's function."""
        self.ended = asyncio.Event()
        self.error: BaseException | None = None
        self.executed = self.saved = self.accepted = self.given_up = False

    def is_final(self, error: BaseException) -> bool:
        """Whether the job will not be delivered again after this failure."""
        return self.is_last() or self.accepted or isinstance(error, (Reject, TaskRejectedError))

    def _ack(self) -> None:
        """Accepts the job if Taskiq acknowledges it before the task has run, as its `ack_type` may ask."""
        if not self.executed and self.error is None and not self.given_up:
            self.accepted = True
            self.ended.set()

    def finish(self, task: asyncio.Task[Any]) -> None:
        if self.accepted:
            return
        if broken := asyncio.CancelledError() if task.cancelled() else task.exception():
            self.error = self.error or broken
        elif self.error is None and not self.saved:  # Taskiq only logs this, and callers would wait forever.
            self.error = ResultSetError()
        self.ended.set()


_RUN: ContextVar[_TaskRun | None] = ContextVar("rivven_task_run", default=None)


class _Outcomes(taskiq.TaskiqMiddleware):
    """The Taskiq middleware that passes each task's outcome back to its job.

    It is installed first, so that it is the first to see a message and the last to see its result.
    """

    def __init__(self) -> None:
        super().__init__()
        self.in_use = False
        self.expected: dict[str, deque[_TaskRun]] = {}
        """The deliveries that Taskiq has not begun yet, by task id. An id may repeat, and Taskiq begins
        messages in the order in which it gets them.
        """

    def expect(self, run: _TaskRun) -> None:
        self.expected.setdefault(run.task_id, deque()).append(run)

    def pre_execute(self, message: TaskiqMessage) -> TaskiqMessage:
        if (run := _RUN.get()) is None and (runs := self.expected.get(message.task_id)):
            _RUN.set(run := runs.popleft())
            if not runs:
                del self.expected[message.task_id]
        if run is not None:
            if run.given_up:
                raise asyncio.CancelledError
            if run.task is None and (task := asyncio.current_task()) is not None:
                run.task = task
                task.add_done_callback(run.finish)
        return message

    def on_error(self, message: TaskiqMessage, result: TaskiqResult[Any], exception: BaseException) -> None:
        if (run := _RUN.get()) is not None and not isinstance(result.error, NoResultError):
            run.error = result.error

    def post_execute(self, message: TaskiqMessage, result: TaskiqResult[Any]) -> None:
        if (run := _RUN.get()) is None:
            return
        run.executed = True
        if isinstance(result.error, NoResultError):
            run.error, run.saved = None, True
            return
        run.error = result.error
        if run.given_up or (result.error is not None and not run.is_final(result.error)):
            result.error = NoResultError()  # `wait_result` would return it, although a retry may succeed.

    def post_save(self, message: TaskiqMessage, result: TaskiqResult[Any]) -> None:
        if (run := _RUN.get()) is not None:
            run.saved = True


class _TaskWorker(Worker[bytes]):
    """A work queue's worker whose handler lets Taskiq run each job.

    `begin` passes a job to Taskiq, without waiting.
    """

    def __init__(
        self, broker: RivvenBroker, outcomes: _Outcomes, begin: Callable[[_TaskRun], None] | None = None
    ) -> None:
        super().__init__(broker.queue, group=broker.group, handler=self._handle, **broker.options)
        others = [each for each in broker.middlewares if each is not outcomes]
        broker.middlewares = []  # A program may have changed the list directly.
        broker.add_middlewares(outcomes, *others)
        self.begin = begin or self.begin_here
        self._broker, self._outcomes = broker, outcomes
        self._receiver = Receiver(broker, max_async_tasks=self._slots.concurrency)
        self._unfinished = 0

    def begin_here(self, run: _TaskRun) -> None:
        async def call() -> None:
            _RUN.set(run)
            await self._receiver.callback(run.ackable)

        if not run.given_up:
            run.task = asyncio.create_task(call())
            run.task.add_done_callback(run.finish)

    async def work(self, *, until_empty: bool = False) -> None:
        if self._outcomes.in_use:
            raise Refused("this Taskiq broker object has a worker already", FailureKind.INVALID)
        self._outcomes.in_use = True
        try:
            if isinstance(results := self._broker.result_backend, _CachedResults):
                await results.check_writable()
            try:
                await self.run(until_empty=until_empty)
            except Refused as refusal:
                raise _with_remedy(refusal, f"rivven queue create {self._broker.queue}") from None
        finally:
            self._outcomes.in_use = False
            self._outcomes.expected.clear()

    async def serve(self) -> None:
        """Runs the worker on behalf of the command `taskiq worker`, or of a program that calls
        `taskiq.api.run_receiver_task`."""
        supervised = multiprocessing.current_process().name.startswith("worker-")
        try:
            await self.work()
        except Exception:
            if not supervised:
                await asyncio.sleep(1)  # `run_receiver_task` listens again at once.
            raise
        finally:
            if self._unfinished and supervised:
                await self._exit()

    async def _exit(self) -> None:
        """Ends the process because some tasks cannot be stopped.

        Otherwise Taskiq and Python would wait for the hung threads forever, while the worker takes no jobs.
        """
        _log.error("the worker's process exits, because %d of its tasks cannot be stopped", self._unfinished)
        try:
            await asyncio.wait([asyncio.create_task(self._broker.shutdown())], timeout=SHUTDOWN_S)
            for child in multiprocessing.active_children():  # as of --use-process-pool
                child.kill()
            logging.shutdown()
        finally:
            os._exit(1)

    async def _handle(self, job: Job[bytes]) -> None:
        try:
            message = self._broker.formatter.loads(job.value)
            message.parse_labels()
        except Exception as error:  # noqa: BLE001 - formats are plug-ins, and their errors quote the value
            raise Reject(f"the job is not a Taskiq message ({type(error).__name__})") from None
        state = self._slots.state
        run = _TaskRun(job.value, message.task_id, partial(state.is_last, job._message))
        if (task := self._broker.find_task(message.task_name)) is None:
            run.error = UnknownTask(f"this worker has no task {message.task_name!r}: is its module imported?")
        else:
            await self._follow(run, cancellable=inspect.iscoroutinefunction(task.original_func))
        if run.error is None or run.accepted:
            return
        if state.terms.deliveries_max == math.inf:
            state.warn("failed tasks get no result", "the worker cannot read the group's limit of deliveries")
        if run.is_final(run.error) and not run.saved:
            await self._save_failure(run, run.error)
        if isinstance(run.error, TaskRejectedError):
            raise Reject(str(run.error)) from run.error
        raise run.error

    async def _follow(self, run: _TaskRun, *, cancellable: bool) -> None:
        """Passes a job to Taskiq and waits for its task to end, even after a cancellation.

        A task that hangs thus keeps counting against the worker's concurrency.
        """
        self._unfinished += 1
        try:
            self.begin(run)
            await run.ended.wait()
        except asyncio.CancelledError:
            run.given_up = True
            if run.task is not None and cancellable:  # Of a thread, this would only end the wait for it.
                run.task.cancel()
            with suppress(asyncio.CancelledError):
                if run.is_last() and not run.saved:
                    why = "the task was given up for its time limit, a lost lock or a stop"
                    await self._save_failure(run, JobTimedOut(why))
            while run.task is not None and not run.ended.is_set():
                with suppress(asyncio.CancelledError):
                    await run.ended.wait()
            raise
        finally:
            self._unfinished -= 1

    async def _save_failure(self, run: _TaskRun, error: BaseException) -> None:
        try:
            await self._broker.result_backend.set_result(run.task_id, _failure(error))
        except Exception as failure:  # noqa: BLE001 - the dead letter must name the task's own failure
            self._slots.state.warn("the result of a failed task is lost", failure)


class _CachedResults(taskiq.AsyncResultBackend[Any]):
    """Taskiq's result backend, which stores task results and progress in a Rivven cache.

    If no cache is configured, reads fail, because Taskiq's default backend would report a success.
    """

    def __init__(self, broker: RivvenBroker, name: str | None) -> None:
        self._broker, self._name = broker, name
        self._cache: Cache[bytes] | None = None

    async def shutdown(self) -> None:
        cache, self._cache = self._cache, None
        if cache is not None:
            await cache.close()

    async def check_writable(self) -> None:
        """Raises if results cannot be written to the cache.

        Without this check, a wrong name or a missing right would make every task run again and again.
        """
        if self._name is not None:
            await self._ask(lambda cache: cache.delete("check"))

    async def set_result(self, task_id: str, result: TaskiqResult[Any]) -> None:
        if self._name is None:
            return
        try:
            await self._put(f"result:{task_id}", result)
        except (Refused, TypeError, ValueError) as error:  # Another run would return the same.
            _log.warning("the result of task %s cannot be stored: %s", task_id, error)
            why = ValueError(f"the task has run, but its result cannot be stored: {error}")
            await self._put(f"result:{task_id}", _failure(why))

    async def is_result_ready(self, task_id: str) -> bool:
        return await self._get(f"result:{task_id}") is not None

    async def get_result(self, task_id: str, with_logs: bool = False) -> TaskiqResult[Any]:
        if (found := await self._get(f"result:{task_id}")) is None:
            raise ResultGetError
        return TaskiqResult.model_validate(found)

    async def set_progress(self, task_id: str, progress: TaskProgress[Any]) -> None:
        await self._put(f"progress:{task_id}", progress)

    async def get_progress(self, task_id: str) -> TaskProgress[Any] | None:
        found = await self._get(f"progress:{task_id}")
        return None if found is None else TaskProgress.model_validate(found)

    async def _put(self, key: str, model: TaskiqResult[Any] | TaskProgress[Any]) -> None:
        content = self._broker.serializer.dumpb(model.model_dump(mode="json"))
        await self._ask(partial(Cache.put, key=key, value=content))

    async def _get(self, key: str) -> Any:
        content = await self._ask(lambda cache: cache.get(key))
        return None if content is None else self._broker.serializer.loadb(content)

    async def _ask(self, call: Callable[[Cache[bytes]], Awaitable[Answer]]) -> Answer:
        if self._name is None:
            raise Refused(
                "this Taskiq broker stores no results: name a cache with results=", FailureKind.SETTINGS
            )
        cache = self._cache = self._cache or Cache(self._name, **_login_of(self._broker.options))
        try:
            for pause_s in PAUSES_S:
                with suppress(Unavailable, OutcomeUnknown):
                    return await call(cache)
                await asyncio.sleep(pause_s)
            return await call(cache)
        except Refused as refusal:
            raise _with_remedy(refusal, f"rivven cache create {self._name} --ttl 1d") from None


def _login_of(options: WorkerOptions) -> Login:
    return cast(Login, {name: value for name, value in options.items() if name in Login.__annotations__})


def _failure(error: BaseException) -> TaskiqResult[Any]:
    return TaskiqResult(is_err=True, return_value=None, execution_time=0, error=error)


def _with_remedy(refusal: Refused, command: str) -> Refused:
    if refusal.kind is not FailureKind.NOT_FOUND:
        return refusal
    return Refused(f"{refusal.reason}: run `{command}`", refusal.kind)
