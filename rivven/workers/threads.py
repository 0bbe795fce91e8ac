"""The interface to threads. The log decides on the event loop and blocks on workers; tests run both in one
thread.

A single-threaded worker runs its jobs in order, and a larger one schedules principals round-robin. A job ends
by posting its result to the loop. Nothing here knows what a job does.
"""

from __future__ import annotations

import asyncio
import logging
import queue
import resource
import threading
from collections.abc import Callable
from functools import partial
from typing import Any, Protocol

from rivven.core.fair_queue import FairQueue
from rivven.core.time_slices import time_slice_owner

Job = Callable[[], None]

_log = logging.getLogger("rivven.log")


class Cancellable(Protocol):
    """A timer that can be stopped."""

    def cancel(self) -> None: ...


class Worker(Protocol):
    """Runs jobs off the loop, in order of submission when it has one thread."""

    def submit(self, job: Job) -> None: ...

    def close(self) -> None:
        """Run the submitted jobs, then stop the threads and wait for them."""
        ...


class Threads(Protocol):
    """Provides threads and timers to the objects of the event loop."""

    def worker(self, name: str, size: int = 1) -> Worker:
        """A new worker that runs `size` jobs of a principal at once; threads start when they are needed."""
        ...

    def post(self, callback: Job) -> None:
        """Run a callback on the loop; callable from any thread."""
        ...

    def soon(self, callback: Job) -> None:
        """Run a callback on the loop after the current one; callable on the loop only."""
        ...

    def later(self, seconds: float, callback: Job) -> Cancellable:
        """Run a callback on the loop after a time; callable on the loop only."""
        ...


class LoopThreads:
    """Real threads beside one running event loop."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop

    def worker(self, name: str, size: int = 1) -> Worker:
        return ThreadWorker(name) if size == 1 else SharedThreads(name, size)

    def post(self, callback: Job) -> None:
        try:
            self._loop.call_soon_threadsafe(callback)
        except RuntimeError:
            # The loop is closed, so no callback can run. Only an interrupted shutdown gets here.
            _log.warning("a result arrived after the event loop had closed")

    def soon(self, callback: Job) -> None:
        self._loop.call_soon(callback)

    def later(self, seconds: float, callback: Job) -> Cancellable:
        return self._loop.call_later(seconds, callback)


class ThreadWorker:
    """One daemon thread with a queue. Requests in flight and open partitions bound its length."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._jobs: queue.SimpleQueue[Job | None] = queue.SimpleQueue()
        self._thread: threading.Thread | None = None
        self._closed = False
        self._starting = threading.Lock()

    def submit(self, job: Job) -> None:
        if self._closed:
            raise RuntimeError(f"the worker thread {self._name} is closed, and accepts no more jobs")
        if self._thread is None:
            with self._starting:
                self._thread = self._thread or _start_thread(f"{self._name}-0", self._run)
        self._jobs.put(job)

    def close(self) -> None:
        self._closed = True
        if self._thread is not None:
            self._jobs.put(None)
            self._thread.join()

    def _run(self) -> None:
        while (job := self._jobs.get()) is not None:
            _run_job(self._name, job)
            del job  # do not keep buffers and files alive while waiting


class SharedThreads:
    """A pool of daemon threads that serves principals round-robin. One principal may use `size` threads; the
    pool has one more, so that another principal need not wait."""

    def __init__(self, name: str, size: int) -> None:
        self._name = name
        self._threads_max = size + 1
        self._jobs = FairQueue[Job](size)
        self._threads: list[threading.Thread] = []
        self._closed = False
        self._changed = threading.Condition(threading.Lock())

    def submit(self, job: Job) -> None:
        with self._changed:
            if self._closed:
                raise RuntimeError(f"the worker thread {self._name} is closed, and accepts no more jobs")
            self._jobs.put(time_slice_owner(), job)
            if len(self._threads) < min(self._jobs.demand, self._threads_max):
                self._threads.append(_start_thread(f"{self._name}-{len(self._threads)}", self._run))
            self._changed.notify()

    def close(self) -> None:
        with self._changed:
            self._closed = True
            self._changed.notify_all()
        for thread in self._threads:
            thread.join()

    def _run(self) -> None:
        with self._changed:
            while True:
                if self._run_next():
                    continue
                if self._closed:
                    return
                self._changed.wait()

    def _run_next(self) -> bool:
        """Run one job without the lock. Returns False if none may run now."""
        if (taken := self._jobs.take()) is None:
            return False
        who, job = taken
        self._changed.release()
        try:
            _run_job(self._name, job)
            del job, taken  # Freeing buffers and closing files must not keep the loop from submitting.
        finally:
            self._changed.acquire()
            self._jobs.done(who)
        return True


def times_blocked() -> int | None:
    """How often the calling thread has slept so far, without preemptions. None if the system cannot tell."""
    who = getattr(resource, "RUSAGE_THREAD", None)
    return None if who is None else resource.getrusage(who).ru_nvcsw


def _start_thread(name: str, run: Job) -> threading.Thread:
    thread = threading.Thread(target=run, name=name, daemon=True)
    thread.start()
    return thread


def _run_job(worker: str, job: Job) -> None:
    try:
        job()
    except Exception:  # noqa: BLE001 - a job that fails must not end the thread others depend on
        _log.exception("a job of worker %s failed", worker)


async def run_on_worker[T](threads: Threads, worker: Worker, function: Callable[[], T]) -> T:
    """Run a blocking function on a worker; its exception is raised here. It runs even if the waiter is
    cancelled."""
    # An error comes in a list, so that the waiter can take it out of the future. The frames of its traceback
    # refer to the future, and that cycle would keep the caller's objects, such as a log that was deleted
    # meanwhile, until the garbage collector finds it.
    future: asyncio.Future[tuple[T, list[Exception]]] = asyncio.get_running_loop().create_future()

    def job() -> None:
        try:
            result = function()
        except Exception as error:  # noqa: BLE001 - it is raised in the waiter
            threads.post(partial(resolve_future, future, None, (None, [error])))
        else:
            threads.post(partial(resolve_future, future, None, (result, [])))

    worker.submit(job)
    result, raised = await future
    if raised:
        raise raised.pop()
    return result


def resolve_future(future: asyncio.Future[Any], error: Exception | None, result: object = None) -> None:
    """Set a future's result or exception, unless the future is already done or cancelled."""
    if future.done():
        return
    if error is None:
        future.set_result(result)
    else:
        future.set_exception(error)
