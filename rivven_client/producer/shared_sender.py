"""Lets the threads of one process share a `Sender`, with their records in flight together.

A thread holds `lock` to queue a record or to change the sender in any other way, which takes microseconds.
Then it waits for its answer, in one of two roles:

- The *poller* waits in librdkafka, without the lock, and serves the delivery reports of all threads. There is
  one at a time, because a second could take the first one's report and leave it waiting for nothing.
- A *sleeper* waits on an alarm of its own. The poller wakes it when its wait is over. A thread that stops
  waiting wakes one sleeper, which becomes the next poller.

So no background thread is needed, and a lone sender gets its answer without a switch of threads.

Nothing can deadlock: nobody waits for the poller's role, the role is given up before the lock is taken, and a
sleeper looks again after `SLICE_S` even if nobody wakes it.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext, suppress

from rivven_client.producer.core import Sender

SLICE_S = 0.1
"""How long a call waits at a time, so that Ctrl-C ends it."""

HELD_BACK_SLICE_S = 0.005
"""The same while the sender holds records back, as for a look-up, whose end does not end a poll."""


class _Alarm:
    """Wakes one sleeper. It is a bare lock, which costs a fraction of a `threading.Event`."""

    def __init__(self) -> None:
        self._silent = threading.Lock()
        self._silent.acquire()

    def sleep(self) -> None:
        self._silent.acquire(timeout=SLICE_S)

    def ring(self) -> None:
        with suppress(RuntimeError):  # It has been rung already.
            self._silent.release()


class SharedSender:
    """The lock of a sender, and the threads that wait for its delivery reports.

    With `locked_callbacks` the poller keeps the lock, for delivery callbacks that are not thread-safe.
    """

    def __init__(self, sender: Sender, *, locked_callbacks: bool) -> None:
        self._sender = sender
        self.lock = threading.RLock()
        self._callback_lock: AbstractContextManager[object] = self.lock if locked_callbacks else nullcontext()
        self._poller = threading.RLock()  # A callback may send.
        self._waiting: dict[_Alarm, Callable[[], bool]] = {}
        """What each waiting thread waits for."""

    def serve(self, wait_s: float) -> None:
        """Serves delivery reports for up to `wait_s`, unless another thread does."""
        if not self._poll(wait_s) and wait_s:
            time.sleep(wait_s)
        self._advance()

    def wait(self, enough: Callable[[], bool]) -> None:
        """Returns when `enough()` is true. Other threads call `enough` too."""
        alarm = _Alarm()
        try:
            self._waiting[alarm] = enough
            while not enough():
                if self._poll(HELD_BACK_SLICE_S if self._sender.holds_back else SLICE_S, unless=enough):
                    self._advance()
                else:
                    alarm.sleep()
        finally:
            self._waiting.pop(alarm, None)
            self._wake_next_poller()

    def flush(self) -> None:
        """Returns when the records so far are answered, whatever other threads send meanwhile."""
        with self.lock:
            flush = self._sender.begin_flush()

        def is_over() -> bool:
            # Without the lock, a record on its way to librdkafka might be counted nowhere. The poller calls
            # this too, and must not wait for the lock.
            if not flush.is_over and self.lock.acquire(blocking=False):
                try:
                    flush.note_unanswered(len(self._sender))
                finally:
                    self.lock.release()
            return flush.is_over

        try:
            with self.lock:
                is_over()
            self.wait(is_over)
        finally:
            with self.lock:
                self._sender.flushes.remove(flush)

    def _poll(self, wait_s: float, unless: Callable[[], bool] | None = None) -> bool:
        """Polls once, and wakes the threads whose wait is over. Returns False if another thread polls."""
        with self._callback_lock:
            if not self._poller.acquire(blocking=False):
                return False
            try:
                if unless is None or not unless():  # The last poller may just have served this thread.
                    self._sender.poll(wait_s)
            finally:
                self._poller.release()
        for alarm, enough in self._waiting.copy().items():
            if enough():
                alarm.ring()
        return True

    def _advance(self) -> None:
        with self.lock:
            self._sender.advance()

    def _wake_next_poller(self) -> None:
        if not self._poller.acquire(blocking=False):
            return  # There is one, which does this when it stops waiting.
        self._poller.release()
        for alarm, enough in self._waiting.copy().items():
            if not enough():
                alarm.ring()
                return
