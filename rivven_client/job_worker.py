"""The asyncio worker of a work queue."""

from __future__ import annotations

import asyncio
import contextvars
import inspect
import signal
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Unpack, overload

from rivven_client.client_thread import in_thread
from rivven_client.failures import WrongArgument
from rivven_client.formats import BYTES, Format
from rivven_client.jobs import Job, WorkerOptions
from rivven_client.jobs.share_consumer import POLL_S, Report
from rivven_client.jobs.slots import CLOSE_S, JobSlots


class Worker[Value]:
    """Awaits `handler` for each job of a share group, in up to `concurrency` tasks.

    Returning accepts the job, an exception releases it after a pause, and `Reject` rejects it.
    """

    @overload
    def __init__(
        self: Worker[bytes],
        *topics: str,
        group: str,
        handler: Callable[[Job[bytes]], Awaitable[object]],
        **options: Unpack[WorkerOptions],
    ) -> None: ...

    @overload
    def __init__(
        self,
        *topics: str,
        group: str,
        handler: Callable[[Job[Value]], Awaitable[object]],
        values: Format[Value],
        **options: Unpack[WorkerOptions],
    ) -> None: ...

    def __init__(
        self,
        *topics: str,
        group: str,
        handler: Callable[[Job[Any]], Awaitable[object]],
        values: Format[Any] = BYTES,
        **options: Unpack[WorkerOptions],
    ) -> None:
        self._slots = JobSlots(topics, group, handler, values, options)
        self._handler = handler
        self._tasks: dict[int, asyncio.Task[None]] = {}
        """The running jobs' tasks, by the `id` of the job.

        Each job has its own task, which keeps their context variables apart.
        """

    async def run(self, *, until_empty: bool = False) -> None:
        """Works until `stop`, SIGTERM, or with `until_empty` until every job is done or a dead letter.

        Cancelling it cancels and releases the jobs. Raises ClientFailed and JobTimedOut.
        """
        loop, state = asyncio.get_running_loop(), self._slots.state
        context = contextvars.copy_context()

        def start(jobs: list[Job[Any]], report: Report) -> None:
            loop.call_soon_threadsafe(self._start, jobs, report, context=context)

        def cancel(job: Job[Any]) -> None:
            loop.call_soon_threadsafe(self._cancel, job)

        with self._slots.running(signal.SIGTERM):
            work = partial(self._slots.run, start, cancel, until_empty=until_empty)
            ended = asyncio.wrap_future(in_thread(work))
            ended.add_done_callback(asyncio.Future.exception)  # Nobody asks for it after a cancellation.
            try:
                while not ended.done() and not state.abandoned:
                    await asyncio.wait([ended], timeout=POLL_S)
            finally:
                self._slots.abandon()
                for task in self._tasks.values():
                    task.cancel()
                await asyncio.wait([ended, *self._tasks.values()], timeout=CLOSE_S)
            await asyncio.shield(ended)

    def stop(self) -> None:
        """Makes `run` finish its jobs and return. Any thread, job or signal handler may call it."""
        self._slots.state.stop()

    def _start(self, jobs: list[Job[Any]], report: Report) -> None:
        if not self._slots.state.abandoned:
            loop = asyncio.get_running_loop()
            for job in jobs:
                if not (task := loop.create_task(self._work(job, report))).done():  # Tasks may be eager.
                    self._tasks[id(job)] = task

    def _cancel(self, job: Job[Any]) -> None:
        if (task := self._tasks.get(id(job))) is not None:
            # A task that is cancelled before its first step would never report.
            task.get_loop().call_soon(task.cancel)

    async def _work(self, job: Job[Any], report: Report) -> None:
        try:
            result: Any = self._handler(job)
            if not inspect.isawaitable(result):
                self._slots.state.fail(WrongArgument("handler must be async: or use sync.Worker"))
            await result
        except BaseException as error:  # noqa: BLE001 - the member logs it, and releases the job
            report((job, error))
        else:
            report((job, None))
        self._tasks.pop(id(job), None)
