"""Threads for the code of plug-ins, which may hang for ever.

They are bounded, the broker's own work never waits for them, and they do not keep the process from exiting.
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial
from typing import Any, TypeVar

Result = TypeVar("Result")


class PluginThreads(ThreadPoolExecutor):
    """Runs calls in order on at most `count` daemon threads, which end when nothing waits.

    It inherits only the type, which asyncio demands of a default executor. Python would wait at its exit
    for the threads of the base class.
    """

    def __init__(self, count: int, name: str) -> None:
        super().__init__(count)
        self._free = count
        self._name = name
        self._lock = threading.Lock()
        self._calls: deque[tuple[Future[Any], Callable[[], Any]]] = deque()

    def submit(self, fn: Callable[..., Result], /, *args: Any, **kwargs: Any) -> Future[Result]:
        future: Future[Result] = Future()
        with self._lock:
            # While all threads hang, cancelled calls would pile up here with their passwords.
            self._calls = deque(call for call in self._calls if not call[0].cancelled())
            self._calls.append((future, partial(fn, *args, **kwargs)))
            if self._free:
                threading.Thread(target=self._run_calls, name=self._name, daemon=True).start()
                self._free -= 1
        return future

    def _run_calls(self) -> None:
        while True:
            with self._lock:
                if not self._calls:
                    self._free += 1
                    return
                future, call = self._calls.popleft()
            if future.set_running_or_notify_cancel():
                try:
                    future.set_result(call())
                except BaseException as error:  # noqa: BLE001 - the caller gets it
                    future.set_exception(error)
