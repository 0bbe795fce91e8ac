"""The worker of a work queue whose handler lets Taskiq run each job.

Terms:

- Taskiq's receiver (see `receiver`) has a limit of tasks at once, and a *pool* of threads or processes for
  plain functions. Both may be smaller than the worker's concurrency. A job waits here for a slot within each,
  off the clock of its time limit, and so never waits inside Taskiq.
- A process pool is *broken* once one of its processes has died. That fails all its tasks, and does not tell
  which was at fault. So each runs again within the same delivery, in a process of its own, where only the
  culprit fails. Taskiq never renews its pool, so the worker then retires.
"""

from __future__ import annotations

import asyncio
import copy
import inspect
import logging
import math
import multiprocessing
import os
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor
from concurrent.futures.process import BrokenProcessPool
from contextlib import suppress

from rivven_client.failures import FailureKind, Refused
from rivven_client.job_worker import Worker
from rivven_client.jobs import Job, JobTimedOut, Reject
from rivven_client.jobs.worker_control import WorkerControl
from rivven_client.taskiq.pool import GuardedPool, WatchedPool, unguarded
from rivven_client.taskiq.receiver import ListeningReceiver, default_pool_size
from rivven_client.taskiq.results import CachedResults, failure_result
from rivven_client.taskiq.sender import with_remedy
from rivven_client.taskiq.task_runs import CURRENT_RUN, QueueBroker, TaskOutcomes, TaskRun, UnknownTask
from rivven_shared.extras import CLIENT_PACKAGES, importing

with importing("taskiq", CLIENT_PACKAGES):
    from taskiq import TaskiqMessage
    from taskiq.exceptions import TaskRejectedError
    from taskiq.receiver import Receiver

SHUTDOWN_S = 5.0
HANG_CHECK_S = 1.0
"""How often a job that waits for a receiver's slot checks whether hung tasks hold them all."""

_log = logging.getLogger("rivven_client")


def _forbids_retries(message: TaskiqMessage) -> bool:
    """Whether the label `retry_on_error` is false. Without the label, a queue retries."""
    label = message.labels.get("retry_on_error")
    if isinstance(label, str):
        return label.lower() not in ("true", "none")  # Taskiq sends None as a text.
    return label is not None and not label


class _ReceiverSlots:
    """The slots within one of the receiver's limits."""

    def __init__(self, size: int) -> None:
        self.size = size
        self.free = asyncio.Semaphore(size)
        self.holders: set[TaskRun] = set()

    def release(self, run: TaskRun) -> None:
        if run in self.holders:
            self.holders.remove(run)
            self.free.release()


class TaskWorker(Worker[bytes]):
    """A work queue's worker whose handler lets Taskiq run each job.

    `listening` is the receiver that listens, if it is known. `begin` passes a job to it, without waiting.
    """

    def __init__(
        self,
        broker: QueueBroker,
        outcomes: TaskOutcomes,
        listening: ListeningReceiver | None = None,
        begin: Callable[[TaskRun], None] | None = None,
    ) -> None:
        super().__init__(broker.queue, group=broker.group, handler=self._handle, **broker.options)
        others = [each for each in broker.middlewares if each is not outcomes]
        broker.middlewares = []  # A program may have changed the list directly.
        broker.add_middlewares(outcomes, *others)
        self.begin = begin or self.start_task_directly
        self._broker, self._outcomes = broker, outcomes
        self._control = WorkerControl(self._slots)
        self._control.survive_exits()
        concurrency = self._control.concurrency
        if listening is not None:
            self._receiver = listening.receiver
            tasks, pool_size = listening.tasks, listening.pool_size
        else:
            self._receiver = Receiver(broker, max_async_tasks=concurrency)
            tasks = None
            pool_size = default_pool_size() if begin is None else None
        self._task_slots = _ReceiverSlots(tasks or concurrency)
        self._pool_slots = _ReceiverSlots(pool_size or concurrency)
        self._process_pool: WatchedPool | None = None
        pool = unguarded(self._receiver.executor)
        if self._receiver.is_process_pool and pool is not None:
            self._receiver.executor = self._process_pool = WatchedPool(pool)
        else:
            self._receiver.executor = GuardedPool(pool)
        self.has_ended = asyncio.Event()
        """Set once the worker has settled its last job."""
        self._begun_here: set[asyncio.Task[None]] = set()
        self._unfinished = 0

    def retire(self) -> None:
        """Takes no more jobs, and waits for the running ones until they end or `stop` is called."""
        self._control.retire()

    def start_task_directly(self, run: TaskRun, receiver: Receiver | None = None) -> None:
        """Starts a job's task directly, and not through Taskiq's listening."""

        async def call() -> None:
            CURRENT_RUN.set(run)
            await (receiver or self._receiver).callback(run.ackable)

        if not run.cancelled:
            run.task = task = asyncio.create_task(call())
            self._begun_here.add(task)
            task.add_done_callback(self._begun_here.discard)
            task.add_done_callback(run.finish)

    async def work(self, *, until_empty: bool = False) -> None:
        if self._outcomes.in_use:
            raise Refused("this Taskiq broker object has a worker already", FailureKind.INVALID)
        self._outcomes.in_use = True
        try:
            if isinstance(results := self._broker.result_backend, CachedResults):
                await results.check_writable()
            try:
                await self.run(until_empty=until_empty)
            except Refused as refusal:
                raise with_remedy(refusal, f"rivven queue create {self._broker.queue}") from None
        finally:
            self._outcomes.in_use = False
            self._outcomes.expected.clear()
            self.has_ended.set()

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
            if self._begun_here and not self._unfinished:
                # These have acknowledged early. Taskiq waits only for the tasks that it has begun.
                await asyncio.wait(self._begun_here, timeout=self._receiver.wait_tasks_timeout)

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
        is_last_attempt = job.deliveries >= self._attempts_of(message)
        if is_last_attempt:
            self._control.forbid_retry(job)

        def is_last() -> bool:
            return is_last_attempt or self._control.is_last_delivery(job)

        run = TaskRun(job, message.task_id, self._control, is_last)
        if (task := self._broker.find_task(message.task_name)) is None:
            run.error = UnknownTask(f"this worker has no task {message.task_name!r}: is its module imported?")
        elif inspect.iscoroutinefunction(task.original_func):
            await self._run_through_taskiq(run, is_plain=False)
        else:
            await self._run_through_taskiq(run, is_plain=True)
            if run.error is not None and not run.accepted and run.is_pool_failure(run.error):
                run = run.new_run()
                await self._run_through_taskiq(run, is_plain=True)
        if run.error is None or run.accepted:
            return
        if self._control.delivery_limit == math.inf:
            self._control.warn(
                "failed tasks get no result", "the worker cannot read the group's limit of deliveries"
            )
        if run.is_final(run.error) and not run.saved:
            await self._save_failure(run, run.error)
        if isinstance(run.error, TaskRejectedError):
            raise Reject(str(run.error)) from run.error
        raise run.error

    def _attempts_of(self, message: TaskiqMessage) -> float:
        """Returns the most runs that the labels allow, read as Taskiq's own middlewares read them.

        There, `max_retries` counts the first run too.
        """
        if _forbids_retries(message):
            return 1
        if "max_retries" not in message.labels:
            return math.inf
        try:
            attempts = int(message.labels["max_retries"])
        except TypeError, ValueError, OverflowError:
            self._control.warn("a label max_retries is no whole number, and is ignored", message.task_name)
            return math.inf
        if attempts > self._control.delivery_limit:
            self._control.warn(
                "a label max_retries is above share.delivery.count.limit, which wins", message.task_name
            )
        return attempts

    async def _run_through_taskiq(self, run: TaskRun, *, is_plain: bool) -> None:
        """Passes a job to Taskiq and waits for its task to end, even after a cancellation.

        A task that hangs thus keeps counting against the worker's concurrency.
        """
        own_pool = None
        self._unfinished += 1
        try:
            if is_plain:
                await self._take_slot(self._pool_slots, run)
            await self._take_slot(self._task_slots, run)
            if is_plain and self._notice_broken_pool():
                alone = copy.copy(self._receiver)
                own_pool = ProcessPoolExecutor(1)
                alone.executor = GuardedPool(own_pool)
                self.start_task_directly(run, alone)
            else:
                if is_plain:
                    run.is_pool_failure = self._is_pool_failure
                self.begin(run)
            await run.ended.wait()
        except asyncio.CancelledError:
            run.cancelled = True
            if run.task is not None and not is_plain:  # Of a thread, this would only end the wait for it.
                run.task.cancel()
            with suppress(asyncio.CancelledError):
                if self._is_final_if_cancelled(run) and not run.saved:
                    why = "the task was given up for its time limit, a lost lock or a stop"
                    await self._save_failure(run, JobTimedOut(why))
            while run.task is not None and not run.ended.is_set():
                with suppress(asyncio.CancelledError):
                    await run.ended.wait()
            raise
        finally:
            self._unfinished -= 1
            self._release_when_done(run, own_pool)

    def _is_final_if_cancelled(self, run: TaskRun) -> bool:
        """Whether a cancelled job will not run again. After a stop or a lost lock it is delivered again,
        whatever its `max_retries` says, and a stored failure would hide or replace its true result."""
        if self._control.has_timed_out(run.job):
            return run.is_last()
        return self._control.ends_if_interrupted(run.job)

    async def _take_slot(self, slots: _ReceiverSlots, run: TaskRun) -> None:
        if not slots.free.locked():
            await slots.free.acquire()
            slots.holders.add(run)
            return
        with run.pause_time_limit():
            # A task of its own, so that the job keeps its turn between the checks.
            turn = asyncio.create_task(slots.free.acquire())
            try:
                while not turn.done():
                    await asyncio.wait([turn], timeout=HANG_CHECK_S)
                    if self._control.hung_jobs >= slots.size and all(
                        each.cancelled for each in slots.holders
                    ):
                        why = "tasks hang in all of Taskiq's threads, processes or tasks: restart the process"
                        self._control.fail(JobTimedOut(why))
            finally:
                if not turn.cancel():
                    slots.holders.add(run)

    def _release_when_done(self, run: TaskRun, own_pool: ProcessPoolExecutor | None) -> None:
        """Frees a job's slots at the end of its task, which runs on if it has acknowledged early."""
        end_background_work = self._control.begin_background_work()

        def release(_: object = None) -> None:
            end_background_work()
            self._task_slots.release(run)
            self._pool_slots.release(run)
            if own_pool is not None:
                own_pool.shutdown(wait=False)

        if run.task is None or run.task.done():
            release()
        else:
            run.task.add_done_callback(release)

    def _is_pool_failure(self, error: BaseException) -> bool:
        # A task may also raise this for a pool of its own.
        return isinstance(error, BrokenProcessPool) and self._notice_broken_pool()

    def _notice_broken_pool(self) -> bool:
        """Returns whether Taskiq's process pool is broken, and if so makes the worker retire and fail."""
        if self._process_pool is None or not self._process_pool.is_broken:
            return False
        self._process_pool.kill_processes()  # Otherwise their tasks would run on beside their next runs.
        failure = BrokenProcessPool(
            "a process of Taskiq's pool has died: the worker ends once its tasks have run"
        )
        if not self._control.has_failed:
            _log.error("%s", failure)
        self._control.retire(failure)
        return True

    async def _save_failure(self, run: TaskRun, error: BaseException) -> None:
        try:
            await self._broker.result_backend.set_result(run.task_id, failure_result(error))
        except Exception as failure:  # noqa: BLE001 - the dead letter must name the task's own failure
            self._control.warn("the result of a failed task is lost", failure)
