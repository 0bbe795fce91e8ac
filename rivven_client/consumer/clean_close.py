"""Decides whether a `close` shows that the record or batch in hand was processed.

It does only if the reader itself closes, in its ordinary course. Programs also close in `finally`, after
`except KeyboardInterrupt: pass`, in a signal's handler, from another thread or task, and at exit. The call is
the same each time, so the difference is read from the interpreter. A wrong "no" only repeats records.
"""

from __future__ import annotations

import asyncio
import inspect
import logging
import signal
import sys
import threading
from itertools import islice
from typing import Any

from rivven_client.consumer.buffer import RecordBuffer
from rivven_client.consumer.loop_ends import LoopEnd, LoopWatch, callers, is_generator, loops_of
from rivven_client.consumer.reader_watch import ReaderWatch


class FrameWatch(ReaderWatch):
    """Knows who reads a consumer, and whether their loop has ended cleanly."""

    observes = True

    def __init__(self, buffer: RecordBuffer) -> None:
        self._buffer = buffer
        self._thread: object = None
        self._task: asyncio.Task[Any] | None = None
        self._cancellations = 0
        self._handled: BaseException | None = None
        """The exception in whose `except` block the program reads. It is no failure of the reading."""
        self._failed_at: int | None = None
        """How many records had been delivered when a loop or block last ended in doubt."""
        self._clean_at: int | None = None
        """How many had been delivered when a loop was last seen to end cleanly."""
        self._reads_in_loop = False
        self._generator_has_read = False
        self._owner = _current_task()

    def note_owner(self) -> None:
        """Notes the task that enters `async with`."""
        self._owner = _current_task()

    def note_reader(self) -> None:
        """Notes that the caller reads."""
        self._thread = threading.current_thread()
        self._task = _current_task()
        self._cancellations = 0 if self._task is None else self._task.cancelling()
        self._handled = sys.exception()
        self._generator_has_read |= _reader_is_generator()

    def note_task(self) -> None:
        """Like `note_reader`, but fast enough for each record while the same task reads."""
        task = self._task
        if task is None or asyncio.current_task(task.get_loop()) is not task:
            self.note_reader()

    def note_failure(self) -> None:
        """Notes that the program has failed on what it has in hand."""
        self._failed_at = self._buffer.count

    def watch_loop(self) -> LoopWatch | None:
        """For `__iter__` and `__aiter__`: returns a watch if a `for` statement has called them."""
        self.note_reader()
        loops = loops_of(islice(callers(inspect.currentframe()), 1, None))  # The first is `__iter__`.
        self._reads_in_loop = bool(loops)
        return LoopWatch(loops, self._buffer, self._note_loop_end) if loops else None

    def _note_loop_end(self, end: LoopEnd) -> None:
        if end is LoopEnd.IN_DOUBT:
            self.note_failure()
        elif end is LoopEnd.CLEAN:
            self._clean_at = self._buffer.count

    def generator_may_hide_failure(self) -> bool:
        """Whether a generator may have taken what is in hand, and no loop was seen to end cleanly since."""
        return self._generator_has_read and self._clean_at != self._buffer.count

    def close_is_clean(self) -> bool:
        """Whether a close by the caller shows success."""
        # The traceback of a BadValue keeps the iterator, so `LoopWatch` does not see that loop end.
        if self._reads_in_loop and self._buffer.bad_value_at == self._buffer.count:
            return False
        if sys.exception() is not None and sys.exception() is not self._handled:
            return False
        if self._failed_at == self._buffer.count:
            self.doubts_generator = self._generator_has_read
            return False
        thread = threading.current_thread()
        if thread is not self._thread:
            return False
        if not thread.is_alive():  # The main thread counts as ended while `atexit` runs.
            return False
        return not _in_signal_handler() and self._task_has_succeeded()

    def _task_has_succeeded(self) -> bool:
        reader, closer = self._task, _current_task()
        if reader is None:
            return closer is None
        if reader.cancelled() or reader.cancelling() > self._cancellations:
            return False
        if reader is closer:
            return True
        # The owner may have awaited its reading in a task, as `wait_for` and `gather` do.
        if closer is not self._owner or not reader.done():
            return False
        if (error := reader.exception()) is not None:  # Once asked, asyncio no longer logs it.
            logging.getLogger("rivven_client").warning("a consumer's reader has failed", exc_info=error)
        return error is None


def _current_task() -> asyncio.Task[Any] | None:
    try:
        return asyncio.current_task()
    except RuntimeError:
        return None


def _reader_is_generator() -> bool:
    """Whether the code that has called the client is a generator."""
    for frame in callers(inspect.currentframe()):
        if not str(frame.f_globals.get("__name__")).startswith("rivven_client."):
            return is_generator(frame)
    return False


def _in_signal_handler() -> bool:
    """Whether a caller is an installed handler, or has the frame that it interrupted as an argument."""
    handlers = [getattr(signal.getsignal(number), "__code__", None) for number in signal.valid_signals()]
    for frame in callers(inspect.currentframe()):
        if frame.f_back is None:
            break
        names, rest, _, values = inspect.getargvalues(frame)
        arguments = [values.get(name) for name in names]
        if rest is not None and isinstance(values.get(rest), tuple):
            arguments += values[rest]
        if frame.f_code in handlers or any(argument is frame.f_back for argument in arguments):
            return True
    return False
