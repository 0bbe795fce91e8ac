"""Decides when a cached key is checked with its provider again, and who waits for that.

A key is checked only while it is used. What a use does depends on the time since the key's last check:

- Less than the interval: nothing.
- Up to two intervals: it starts a check in the background, and goes on. So a busy program never waits.
- More: it starts a check and waits for it. So the first record after a pause does not use a destroyed key.

An outage must not stop a program that has its keys. A check therefore counts whatever its result, a wait is
limited, and after a wait in vain nobody waits for some time.
"""

from __future__ import annotations

import math
import threading
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final, NamedTuple

from rivven_client.fork_and_exit import notice_fork, register_after_fork
from rivven_shared.clock import Clock
from rivven_shared.per_process import ProcessLock

CHECK_SECONDS: Final = 30.0
"""The default interval between two checks of a key that is in use."""
WAIT_SECONDS: Final = 5.0
"""How long a record waits for the check of a cached key."""
_NO_WAITING_SECONDS: Final = 60.0


@dataclass(eq=False)
class CheckedKey:
    """A cached key, with the monotonic time at which its last check ended."""

    checked_at: float


class _RunningCheck(NamedTuple):
    thread: threading.Thread
    is_awaited: bool


class KeyChecks:
    """Runs the checks of cached keys on threads, at most one for each key. Threads may share it."""

    def __init__(self, clock: Clock, interval_secs: float) -> None:
        self._clock = clock
        self._interval_secs = interval_secs
        self._running: dict[CheckedKey, _RunningCheck] = {}
        self._no_waiting_until = -math.inf
        self._lock = ProcessLock()
        register_after_fork(self)

    def after_fork(self) -> None:
        """Forgets the parent's checks, whose threads are gone. They would prevent all of the child's."""
        self._running = {}

    def start_if_due[Key: CheckedKey](
        self, key: Key, check: Callable[[Key], None], due_at: float = math.inf
    ) -> threading.Thread | None:
        """Starts the key's check if its interval is over, or `due_at` has come.

        Returns the check's thread if the key must not be used before that has ended.
        """
        now = self._clock.monotonic()
        if now < due_at and now - key.checked_at < self._interval_secs:
            return None
        notice_fork()
        with self._lock:
            running = self._running.get(key) or self._start(key, check, now)
        if running is None:
            self._run(key, check)
            return None
        return running.thread if running.is_awaited and now >= self._no_waiting_until else None

    def check_before_use[Key: CheckedKey](
        self, key: Key, check: Callable[[Key], None], due_at: float = math.inf
    ) -> None:
        """Like `start_if_due`, but waits for the check where that is needed."""
        thread = self.start_if_due(key, check, due_at)
        if thread is None:
            return
        thread.join(WAIT_SECONDS)
        if thread.is_alive():
            self._no_waiting_until = self._clock.monotonic() + _NO_WAITING_SECONDS

    def _start[Key: CheckedKey](
        self, key: Key, check: Callable[[Key], None], now: float
    ) -> _RunningCheck | None:
        """Returns None if Python starts no thread, as in an exit handler."""
        is_awaited = now - key.checked_at >= 2 * self._interval_secs
        thread = threading.Thread(target=self._run, args=(key, check), name="payload-key", daemon=True)
        try:
            thread.start()
        except RuntimeError:
            return None
        running = self._running[key] = _RunningCheck(thread, is_awaited)
        return running

    def _run[Key: CheckedKey](self, key: Key, check: Callable[[Key], None]) -> None:
        try:
            check(key)
        finally:
            with self._lock:
                key.checked_at = self._clock.monotonic()
                self._running.pop(key, None)  # Under gevent, a check goes on in a forked child.

    def close(self) -> None:
        """Waits for the running checks."""
        notice_fork()
        with self._lock:
            running = list(self._running.values())
        for check in running:
            check.thread.join()
