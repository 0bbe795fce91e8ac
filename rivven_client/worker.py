"""One thread for a client that only one thread may use, and for what it calls back while it works."""

from __future__ import annotations

import asyncio
import queue
import threading
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from typing import Any, TypeVar

Result = TypeVar("Result")

_Call = Callable[[], None]


def in_thread(function: Callable[[], Result]) -> Future[Result]:
    """What the function gives, some time: it runs on a thread of its own, which holds up no end of a
    program."""
    answer: Future[Result] = Future()

    def call() -> None:
        try:
            answer.set_result(function())
        except BaseException as error:  # noqa: BLE001 - it is raised where the result is asked for
            answer.set_exception(error)

    threading.Thread(target=call, daemon=True).start()
    return answer


class Worker:
    """Runs functions in order, and lets the event loop wait for them."""

    def __init__(self, name: str) -> None:
        self._calls: queue.SimpleQueue[_Call | None] = queue.SimpleQueue()
        self._thread = threading.Thread(target=self._serve, name=name, daemon=True)
        self._thread.start()

    def run(self, function: Callable[[], Result]) -> asyncio.Future[Result]:
        """The function's result. Where the caller is cancelled, the function still runs to its end."""
        loop = asyncio.get_running_loop()
        answer: asyncio.Future[Result] = loop.create_future()

        def call() -> None:
            try:
                result = function()
            except BaseException as error:  # noqa: BLE001 - it is raised where the function was asked for
                loop.call_soon_threadsafe(_fail, answer, error)
            else:
                loop.call_soon_threadsafe(_finish, answer, result)

        self._calls.put(call)
        return answer

    def wait_for(self, hook: Coroutine[Any, Any, Any], loop: asyncio.AbstractEventLoop) -> None:
        """Called by a function that runs here: have the loop run `hook`, and meanwhile serve what it asks
        for."""
        done = asyncio.run_coroutine_threadsafe(hook, loop)
        done.add_done_callback(lambda _: self._calls.put(None))
        self._serve()
        done.result()

    def stop(self) -> None:
        """End the thread after what was asked for."""
        self._calls.put(None)

    def _serve(self) -> None:
        while (call := self._calls.get()) is not None:
            call()


def _finish(answer: asyncio.Future[Any], result: Any) -> None:
    if not answer.done():
        answer.set_result(result)


def _fail(answer: asyncio.Future[Any], error: BaseException) -> None:
    if not answer.done():
        answer.set_exception(error)
