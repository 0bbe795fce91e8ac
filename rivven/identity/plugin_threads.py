"""Threads for the code of plug-ins, which may hang for ever.

They are bounded, the broker's own work never waits for them, and they do not keep the process from exiting.
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial
from typing import Any


class PluginThreads(ThreadPoolExecutor):
    """Runs calls in order on at most `count` daemon threads, which start when they are needed.

    It inherits only the type, which asyncio demands of a default executor. Python would wait at its exit
    for the threads of the base class.
    """

    def __init__(self, count: int, name: str) -> None:
        super().__init__(count)
        self._unstarted = count
        self._idle = 0
        self._closed = False
        self._name = name
        self._changed = threading.Condition()
        self._calls: deque[tuple[Future[Any], Callable[[], Any]]] = deque()

    def submit[Result](self, fn: Callable[..., Result], /, *args: Any, **kwargs: Any) -> Future[Result]:
        future: Future[Result] = Future()
        with self._changed:
            # While all threads hang, cancelled calls would pile up here with their passwords.
            self._calls = deque(call for call in self._calls if not call[0].cancelled())
            self._calls.append((future, partial(fn, *args, **kwargs)))
            if self._unstarted and len(self._calls) > self._idle:
                threading.Thread(target=self._run_calls, name=self._name, daemon=True).start()
                self._unstarted -= 1
            self._changed.notify()
        return future

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """Lets each thread end once it has nothing to do. It never waits, because a call may hang."""
        with self._changed:
            self._closed = True
            self._changed.notify_all()

    def _run_calls(self) -> None:
        while self._run_next_call():
            pass

    def _run_next_call(self) -> bool:
        with self._changed:
            self._idle += 1
            self._changed.wait_for(lambda: self._calls or self._closed)
            self._idle -= 1
            if not self._calls:
                self._unstarted += 1
                return False
            future, call = self._calls.popleft()
        if future.set_running_or_notify_cancel():
            try:
                future.set_result(call())
            except BaseException as error:  # noqa: BLE001 - the caller gets it
                future.set_exception(error)
        return True
