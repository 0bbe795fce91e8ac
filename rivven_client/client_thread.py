"""A worker thread for a client that is not thread-safe, which also serves calls from the client's hooks."""

from __future__ import annotations

import asyncio
import queue
import threading
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from typing import Any

from rivven_client.failures import FailureKind, Refused

_Call = Callable[[], None]


def in_thread[Result](function: Callable[[], Result]) -> Future[Result]:
    """Run a function on a thread of its own, which does not delay the program's exit, and return its
    future."""
    answer: Future[Result] = Future()
    threading.Thread(target=_run_into_future, args=(answer, function), daemon=True).start()
    return answer


def on_loop[Result](future: Future[Result]) -> asyncio.Future[Result]:
    """Like `asyncio.wrap_future`, but also under gevent.

    There, a thread is a greenlet. Newer versions of Python take it for the loop's own thread, and do not wake
    the loop for its result.
    """
    loop, wrapped = asyncio.get_running_loop(), asyncio.wrap_future(future)

    def wake(_: object) -> None:
        with suppress(RuntimeError):  # The loop has been closed meanwhile.
            loop.call_soon_threadsafe(lambda: None)

    future.add_done_callback(wake)
    return wrapped


def _run_into_future[Result](answer: Future[Result], function: Callable[[], Result]) -> None:
    try:
        answer.set_result(function())
    except BaseException as error:  # noqa: BLE001 - it is raised where the result is asked for
        answer.set_exception(error)


class ClientWorker:
    """Runs functions in order, and lets the event loop wait for them."""

    def __init__(self, name: str) -> None:
        self._calls: queue.SimpleQueue[_Call | None] = queue.SimpleQueue()
        self._stopping, self._stopped = threading.Lock(), False
        self._thread = threading.Thread(target=self._serve, name=name, daemon=True)
        self._thread.start()

    def run[Result](self, function: Callable[[], Result]) -> asyncio.Future[Result]:
        """Queues `function` on the worker, and returns its future. Cancellation does not stop it."""
        loop = asyncio.get_running_loop()
        answer: asyncio.Future[Result] = loop.create_future()

        def call() -> None:
            try:
                tell = partial(_finish, answer, function())
            except BaseException as error:  # noqa: BLE001 - it is raised where the function was asked for
                tell = partial(_fail, answer, error)
            with suppress(RuntimeError):  # The loop has been closed meanwhile.
                loop.call_soon_threadsafe(tell)

        self._calls.put(call)
        return answer

    def call[Result](self, function: Callable[[], Result]) -> Result:
        """Runs `function` on the worker and blocks for its result. Not for the event loop's thread."""
        answer: Future[Result] = Future()
        with self._stopping:
            if self._stopped:
                raise Refused("the client is closed", FailureKind.INVALID)
            self._calls.put(partial(_run_into_future, answer, function))
        return answer.result()

    def wait_for(self, hook: Coroutine[Any, Any, Any], loop: asyncio.AbstractEventLoop) -> None:
        """Runs a callback (`hook`) on the event loop and waits for it, while still serving the calls that it
        makes to this worker.

        Call it on the worker thread.
        """
        done = asyncio.run_coroutine_threadsafe(hook, loop)
        done.add_done_callback(lambda _: self._calls.put(None))
        self._serve()
        done.result()

    def stop(self) -> None:
        """Ends the worker thread once the queued calls have run."""
        with self._stopping:
            self._stopped = True
            self._calls.put(None)

    def _serve(self) -> None:
        while (call := self._calls.get()) is not None:
            call()
            del call  # An idle thread must not keep the client alive.


def _finish(answer: asyncio.Future[Any], result: Any) -> None:
    if not answer.done():
        answer.set_result(result)


def _fail(answer: asyncio.Future[Any], error: BaseException) -> None:
    if not answer.done():
        answer.set_exception(error)
