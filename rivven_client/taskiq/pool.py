"""Stands between Taskiq and the pool in which it runs plain functions.

`GuardedPool` sees to it that each failure reaches the event loop. `WatchedPool` also tells whether a process
pool is broken, and ends the processes that it leaves behind.

A `ProcessPoolExecutor` publishes neither its state nor its processes. But it starts them inside `submit`, so
they are the children that appear during that call. And it is broken once one of them has died, or once it
has failed a call with `BrokenProcessPool`.
"""

from __future__ import annotations

import asyncio
import multiprocessing
from collections.abc import Callable
from concurrent.futures import Executor, Future
from concurrent.futures.process import BrokenProcessPool
from contextlib import suppress
from functools import partial
from multiprocessing.process import BaseProcess
from typing import Any, cast
from weakref import WeakKeyDictionary

_RAISED_BY_THE_TASK = "This comes from the task itself, and not from Taskiq's pool."

_processes_by_pool: WeakKeyDictionary[Executor, set[BaseProcess]] = WeakKeyDictionary()
"""A pool may outlive its worker: `run_receiver_task` gives the same one to each new receiver."""


class GuardedPool(Executor):
    """Passes calls on to a pool, which its owner still shuts down. None is the running event loop's pool."""

    def __init__(self, pool: Executor | None) -> None:
        self.pool = pool

    def submit[Result](self, function: Callable[..., Result], /, *args: Any, **kwargs: Any) -> Future[Result]:
        call = partial(function, *args, **kwargs)
        if self.pool is None:
            # Taskiq's `run_in_executor` takes the loop's own kind of future too. An asyncio task in between
            # would end the event loop when the function calls `sys.exit`.
            return cast("Future[Result]", asyncio.get_running_loop().run_in_executor(None, _call, call))
        return self.pool.submit(_call, call)


def unguarded(pool: Executor | None) -> Executor | None:
    """Returns a receiver's own pool. An earlier worker of the same receiver has left its guard in place."""
    return pool.pool if isinstance(pool, GuardedPool) else pool


class WatchedPool(GuardedPool):
    """Guards and watches a process pool. Use it from one thread."""

    def __init__(self, pool: Executor) -> None:
        super().__init__(pool)
        self._processes = _processes_by_pool.setdefault(pool, set())
        self._has_failed_a_call = False

    @property
    def is_broken(self) -> bool:
        return self._has_failed_a_call or any(each.exitcode not in (None, 0) for each in self._processes)

    def submit[Result](self, function: Callable[..., Result], /, *args: Any, **kwargs: Any) -> Future[Result]:
        # Since Python 3.12, a broken pool's `submit` blocks until all its processes have ended.
        if self.is_broken:
            raise BrokenProcessPool("a process of Taskiq's pool has died")
        earlier = set(multiprocessing.active_children())
        try:
            future = super().submit(function, *args, **kwargs)
        except BrokenProcessPool:
            self._has_failed_a_call = True
            raise
        if self._note_processes(earlier) and multiprocessing.get_start_method() != "fork":
            self._wake_watcher()
            self._note_processes(earlier)
        future.add_done_callback(self._note_outcome)  # It is the first, so it runs before Taskiq's.
        return future

    def _wake_watcher(self) -> None:
        """Unless it forks, the pool starts a process after it has woken the thread that watches them. That
        thread would miss the new one's death until the next call, or until another process ends.
        """
        if self.is_broken:
            self.kill_processes()
            return
        with suppress(BrokenProcessPool):
            cast(Executor, self.pool).submit(int)

    def _note_processes(self, earlier: set[BaseProcess]) -> bool:
        """Takes the children that are not in `earlier` for the pool's. Returns whether there are any."""
        started = set(multiprocessing.active_children()) - earlier
        self._processes.update(started)
        return bool(started)

    def kill_processes(self) -> None:
        """A broken pool only sends them SIGTERM, which a forked one ignores with Taskiq's handler."""
        for process in self._processes:
            process.kill()

    def _note_outcome(self, future: Future[Any]) -> None:
        error = None if future.cancelled() else future.exception()
        if isinstance(error, BrokenProcessPool) and _RAISED_BY_THE_TASK not in getattr(
            error, "__notes__", ()
        ):
            self._has_failed_a_call = True


def _call[Result](function: Callable[[], Result]) -> Result:
    """Runs a task in the pool's thread or process."""
    try:
        return function()
    except StopIteration as error:
        # An asyncio future cannot carry it: the wait would never end, or take a subclass for a return.
        raise RuntimeError("the task raised StopIteration") from error
    except BrokenProcessPool as error:  # of a pool that the task itself has made
        error.add_note(_RAISED_BY_THE_TASK)
        raise
