"""Pools of worker processes for jobs that loop over records, as the event loop uses them.

A pool starts a process with the first job and ends it after an idle time, to free its memory. A failed job, a
dead process and a full queue raise typed errors; nothing is retried. Jobs that clients wait for need another
pool than jobs that run for minutes, or clients would wait for those. Principals are served round-robin
(`core.fair_queue`). A job belongs to the principal whose request asks for it.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import sys
from collections.abc import Callable, Hashable, Iterable
from contextvars import Context
from typing import Any, NamedTuple

from rivven.core.fair_queue import FairQueue
from rivven.core.tasks import Tasks
from rivven.core.time_slices import time_slice_owner
from rivven.workers.jobs import (
    FRAME_BYTES_MAX,
    SYNC_FAILED,
    JobTooLong,
    WorkerFailed,
    WorkerLost,
    WorkersBusy,
    decode_exception,
    job_request,
    length_prefix,
    unframe,
)
from rivven.workers.registry import JOBS
from rivven.workers.threads import LoopThreads, Worker, run_on_worker

_log = logging.getLogger("rivven.log")

JOBS_WAITING_MAX = 4096
"""Most waiting jobs. The broker already limits the memory of their requests; this limits the list itself.

Pool (Workers): jobs that wait for a worker process. Refusal: `KAFKA_STORAGE_ERROR` (56). Share: nine tenths.
Kept in: core.fair_queue, workers.pool.
"""

CLIENT_PROCESSES_MAX = 4
"""The most worker processes for jobs that clients wait for. A second one starts only while another principal
has a job.

Pool (Workers): worker processes that validate batches and look up timestamps. Refusal: the job waits.
Share: one process, round robin. Kept in: workers.pool, app.broker.
"""

IDLE_SECONDS = 30.0
"""A process ends after this idle time.

It outlasts gaps in a slow stream of jobs, yet an idle broker has no worker.
"""

JOB_SECONDS_MAX = 60.0
"""Time limit of a job. A batch opens in milliseconds, so a slower process is stuck.

Compaction has its own limit.

Pool (Workers): time of one batch validation or timestamp lookup in a worker, in seconds.
Refusal: `KAFKA_STORAGE_ERROR` (56). Share: round robin. Kept in: workers.pool.
"""

OPENER_THREADS = 2
"""The number of threads that open large record batches. With two, one batch need not wait for another, and
the event loop keeps its share of two cores.

Pool (Workers): threads that decompress batches and metrics. Refusal: the job waits. Share: all, round robin;
an extra thread serves other principals. Kept in: workers.threads.
"""

_KEPT_ENVIRONMENT = (
    "PATH",
    "LD_LIBRARY_PATH",
    "TMPDIR",
    "LANG",
    "LC_ALL",
    "PYTHONDONTWRITEBYTECODE",
    "PYTHONPYCACHEPREFIX",
)
"""The only environment variables that a worker inherits, because the others may hold secrets."""


def worker_environment(more: Iterable[str] = ()) -> dict[str, str]:
    """Returns a worker's environment: the variables in `_KEPT_ENVIRONMENT` and `more`, and PYTHONPATH."""
    environment = {name: os.environ[name] for name in (*_KEPT_ENVIRONMENT, *more) if name in os.environ}
    return environment | {"PYTHONPATH": os.pathsep.join(path for path in sys.path if path)}


class _Job(NamedTuple):
    name: str
    args: tuple[Any, ...]
    future: asyncio.Future[Any]


class WorkerPool:
    """At most `max_workers` processes; belongs to the event loop it is used on.

    One principal has at most `at_once` of them.
    `niceness` 0-19 lowers the priority of the processes. `job_seconds_max` is the time one job may take.
    `start_failed` is called for each process that could not be started, and `sync_failed` for each job in
    which a sync has failed, even if nobody waits for the job any more.
    """

    def __init__(
        self,
        max_workers: int = 1,
        *,
        at_once: int = 1,
        idle_seconds: float = IDLE_SECONDS,
        job_seconds_max: float = JOB_SECONDS_MAX,
        niceness: int = 0,
        start_failed: Callable[[], None] = lambda: None,
        sync_failed: Callable[[str, OSError], None] = lambda _path, _error: None,
    ) -> None:
        self._sync_failed = sync_failed
        self._start_failed = start_failed
        self._max_workers = max_workers
        self._idle_seconds = idle_seconds
        self._job_seconds_max = job_seconds_max
        self._niceness = niceness
        self._tasks = Tasks()
        self._jobs = FairQueue[_Job](at_once)
        self._serving = 0
        self._idle: list[asyncio.Event] = []
        """The workers that wait for a job. The one that became idle last is woken first, so that unneeded
        ones time out and stop.
        """
        self._closed = False
        self._trial = asyncio.Lock()
        self._threads: Worker | None = None

    @property
    def processes(self) -> int:
        """The number of worker processes, including those that are starting."""
        return self._serving

    async def run(self, name: str, *args: Any) -> Any:
        """Run a job of `registry.JOBS` on plain values in a worker and return what it returns.

        Raises what the function raised (RivvenError and OSError as such), WorkerLost, WorkersBusy or
        WorkerFailed. Bytes among the arguments may be any buffer; they must stay as they are until it is
        done.
        """
        if self._closed:
            raise WorkerFailed("the broker's worker processes are stopped")
        if name not in JOBS:
            raise KeyError(name)
        who = time_slice_owner()
        if not self._jobs.waiting.fits(who, 1, JOBS_WAITING_MAX):
            raise WorkersBusy("too many jobs are waiting for a worker")
        future: asyncio.Future[Any] = asyncio.get_running_loop().create_future()
        self._jobs.put(who, _Job(name, args, future))
        if self._idle and self._serving - len(self._idle) < self._jobs.demand:
            self._idle.pop().set()
        elif self._serving < min(self._jobs.demand, self._max_workers):
            self._serving += 1
            # A worker serves everybody. It must not keep this request's context, and so its namespace.
            Context().run(self._tasks.spawn, self._serve(), f"worker {self._serving}")
        try:
            return await future
        finally:
            del future  # It holds an error whose traceback has this frame. See `run_on_worker`.

    async def run_on_thread[T](self, function: Callable[[], T]) -> T:
        """Run a function that rarely holds the interpreter lock on a thread of this process. It finishes even
        if the waiter is cancelled."""
        if self._closed:
            raise WorkerFailed("the broker's worker processes are stopped")
        threads = LoopThreads(asyncio.get_running_loop())
        if self._threads is None:
            self._threads = threads.worker("opener", OPENER_THREADS)
        return await run_on_worker(threads, self._threads, function)

    async def can_start_process(self) -> bool:
        """Starts and ends one extra process, for one caller at a time."""
        async with self._trial:
            try:
                process = await self._start_process()
            except WorkerLost:
                return False
            await process.end()
            return True

    async def close(self) -> None:
        """End every process; jobs under way or waiting fail with WorkerLost."""
        self._closed = True
        await self._tasks.cancel_all()
        if self._threads is not None:
            self._threads.close()
        while (taken := self._jobs.take()) is not None:
            _fail(taken[1], WorkerLost("the broker's worker processes are stopped"))
            self._jobs.done(taken[0])

    async def _serve(self) -> None:
        """Run jobs, replace the process if it dies, and stop after an idle time."""
        process: _Process | None = None
        try:
            while (taken := await self._next_job()) is not None:
                who, job = taken
                try:
                    process = await self._run_in_process(process, job)
                finally:
                    self._jobs.done(who)
                del job, taken  # An idle worker must not keep the arguments, the result or the error alive.
        finally:
            self._serving -= 1  # before the wait below, so that a job arriving meanwhile starts a new worker
            if process is not None:
                await process.end()

    async def _run_in_process(self, process: _Process | None, job: _Job) -> _Process | None:
        """Run one job, in a new process if there is none. Returns the process if it is still alive."""
        if job.future.done():  # The caller was cancelled, and its buffers may be in use again.
            return process
        try:
            # Copy only now, because copying every job on arrival blocked the loop for 50 ms.
            request = job_request(job.name, job.args)
            process = process or await self._start_process()
            async with asyncio.timeout(self._job_seconds_max):
                succeeded, value = await process.ask(request)
        except WorkerFailed as error:
            _fail(job, error)
            return process
        except TimeoutError:
            failure: WorkerLost = JobTooLong(f"{job.name} took more than {self._job_seconds_max:g} s")
            _log.warning("a worker process was ended: %s", failure)
        except (OSError, EOFError) as error:
            failure = WorkerLost(f"the worker process was lost in {job.name}")
            _log.error("%s: %s", failure, error or type(error).__name__)
        except asyncio.CancelledError:
            _fail(job, WorkerLost("the broker's worker processes are stopped"))
            if process is not None:
                await process.end()
            raise
        else:
            if not succeeded and value[0] == SYNC_FAILED:
                error_of_sync = OSError(*value[1])
                self._sync_failed(error_of_sync.filename, error_of_sync)
            _finish(job, succeeded, value)
            return process
        try:
            if process is not None:
                await process.end()
        finally:
            _fail(job, failure)  # Only now may the caller remove the files that the job was writing.
        return None

    async def _start_process(self) -> _Process:
        """Start a process. A failure is logged, counted and raised as WorkerLost."""
        try:
            return await _Process.start(self._niceness)
        except OSError as error:
            _log.error(
                "a worker process cannot start: %s. Compaction, look-ups by time and the checks of large "
                "batches fail until one does (docs/reference/alerts.md, RivvenWorkerCannotStart)",
                error,
            )
            self._start_failed()
            raise WorkerLost("a worker process cannot start") from None

    async def _next_job(self) -> tuple[Hashable, _Job] | None:
        while (taken := self._jobs.take()) is None:
            self._idle.append(woken := asyncio.Event())
            try:
                async with asyncio.timeout(self._idle_seconds):
                    await woken.wait()
            except TimeoutError:
                return self._jobs.take()
            finally:
                if not woken.is_set():
                    self._idle.remove(woken)
        return taken


def _finish(job: _Job, succeeded: bool, value: Any) -> None:
    if job.future.done():  # The caller was cancelled.
        return
    if succeeded:
        job.future.set_result(value)
    else:
        job.future.set_exception(decode_exception(*value))


def _fail(job: _Job, error: Exception) -> None:
    if not job.future.done():
        job.future.set_exception(error)


class _Process:
    """One worker process and its pipes."""

    def __init__(self, process: asyncio.subprocess.Process) -> None:
        self._process = process

    @classmethod
    async def start(cls, niceness: int) -> _Process:
        """Start a process and wait for its first answer, so that a later death can be blamed on a job.

        Raises OSError.
        """
        process = await cls._spawn(niceness)
        try:
            await process._wait_until_ready()
        except BaseException:
            await process.end()
            raise
        return process

    async def _wait_until_ready(self) -> None:
        try:
            async with asyncio.timeout(JOB_SECONDS_MAX):
                with contextlib.suppress(ConnectionError, EOFError):
                    await self.ask(job_request("answer_ready", ()))
                    return
                code = await self._process.wait()
        except TimeoutError:
            raise OSError(f"the worker process did not answer within {JOB_SECONDS_MAX:.0f} s") from None
        raise OSError(f"it ended by signal {-code}" if code < 0 else f"it ended with exit code {code}")

    @classmethod
    async def _spawn(cls, niceness: int) -> _Process:
        """A fresh interpreter that finds the modules this one finds and inherits no file but stderr."""
        return cls(
            await asyncio.create_subprocess_exec(
                sys.executable,
                "-P",  # the modules of this process only, never those of the current directory
                "-m",
                "rivven.workers.process",
                str(niceness),
                stdin=asyncio.subprocess.PIPE,
                stdout=asyncio.subprocess.PIPE,
                env=worker_environment(),
                start_new_session=True,
            )
        )

    async def ask(self, request: bytes) -> tuple[bool, Any]:
        """Send one framed request, return the answer. Raises OSError or EOFError when the process is gone."""
        writer, reader = self._process.stdin, self._process.stdout
        if writer is None or reader is None:
            raise EOFError("the worker process has no pipes for its input and output")
        writer.write(request)
        await writer.drain()
        (length,) = length_prefix.unpack(await reader.readexactly(length_prefix.size))
        if length > FRAME_BYTES_MAX:
            raise OSError(f"the worker process sent an oversized answer of {length} bytes")
        succeeded, value = unframe(await reader.readexactly(length))
        return succeeded, value

    async def end(self) -> None:
        """Kill the process and wait for its end; safe when it has ended, or when this is cancelled."""
        try:
            self._process.kill()
        except ProcessLookupError:
            pass
        try:
            await asyncio.shield(self._process.wait())
        except asyncio.CancelledError:
            await self._process.wait()  # or the loop might close while the pipes are open
            raise
