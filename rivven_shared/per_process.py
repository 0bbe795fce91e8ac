"""Locks and other values that a forked child must not take over from its parent.

A parent's lock may be held for ever in the child, and on a parent's connection both would read each other's
answers. The child makes its own on first use, and not at the fork, because `gunicorn --preload` lets gevent
patch `threading` in between. A lock from before that patch would stop all greenlets.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Callable


class PerProcess[Value]:
    """A value that each process makes on first use.

    Threads that come at once may each call `make`, and all get the same value. The parent's value stays
    referenced in the child, so that no destructor touches what the parent still uses.
    """

    def __init__(self, make: Callable[[], Value]) -> None:
        self._make = make
        self._by_process: dict[int, Value] = {}

    def get(self) -> Value:
        process = os.getpid()
        try:
            return self._by_process[process]
        except KeyError:
            return self._by_process.setdefault(process, self._make())


class ProcessLock(PerProcess["threading.Lock"]):
    """A lock that each process makes on first use."""

    def __init__(self) -> None:
        super().__init__(_new_lock)

    def __enter__(self) -> None:
        self.get().acquire()

    def __exit__(self, *_: object) -> None:
        self.get().release()


def _new_lock() -> threading.Lock:
    return threading.Lock()  # It is looked up now, because gevent may have replaced it since the import.
