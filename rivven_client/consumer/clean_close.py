"""Decides whether a `close` shows that the record or batch in hand was processed.

It does only if the reader itself closes, in its ordinary course. Programs also close in `finally`, after
`except KeyboardInterrupt: pass`, in a signal's handler, from another thread or task, and at exit. The call is
the same each time, so the difference is read from the interpreter. A wrong "no" only repeats records.
"""

from __future__ import annotations

import asyncio
import dis
import inspect
import logging
import signal
import sys
import threading
from types import FrameType
from typing import Any

from rivven_client.consumer.buffer import RecordBuffer
from rivven_client.consumer.reader_watch import ReaderWatch

_BEFORE_LOOP = frozenset({"CACHE", "PRECALL", "CALL", "CALL_KW", "EXTENDED_ARG", "GET_ITER", "GET_AITER"})
_LOOP_HEADS = frozenset({"FOR_ITER", "GET_ANEXT"})
_LOOP_EXITS = frozenset({"POP_TOP", "POP_ITER", "END_FOR"})
"""The instructions with which `break`, `return` and the last item drop a loop's iterator."""
_HANDLER_CLEANUP = ("SWAP", "EXTENDED_ARG", "LOAD_CONST", "STORE_", "DELETE_")
"""The instructions between the end of an `except` block and such a drop. They unbind the error's name."""


class FrameWatch(ReaderWatch):
    """Knows who reads a consumer, and whether an exception has ended their loop."""

    def __init__(self, buffer: RecordBuffer) -> None:
        self._buffer = buffer
        self._thread: object = None
        self._task: asyncio.Task[Any] | None = None
        self._cancellations = 0
        self._handled: BaseException | None = None
        """The exception in whose `except` block the program reads. It is no failure of the reading."""
        self._failed_at: int | None = None
        """How many records had been delivered when an exception last ended a loop."""
        self._reads_in_loop = False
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
        frame = _skip_generator_frames(_outer_frame(2))
        # The event loop closes an async generator later, when no frame shows why.
        if frame is None or frame.f_code.co_flags & inspect.CO_ASYNC_GENERATOR:
            return None
        head = _position(frame)
        while _instruction(frame, head) in _BEFORE_LOOP:
            head += 2
        self._reads_in_loop = _instruction(frame, head) in _LOOP_HEADS
        return LoopWatch(self, frame, head) if self._reads_in_loop else None

    def close_is_clean(self) -> bool:
        """Whether a close by the caller shows success."""
        if self._failed_at == self._buffer.count:
            return False
        # The traceback of a BadValue keeps the iterator, so `LoopWatch` does not see that loop end.
        if self._reads_in_loop and self._buffer.bad_value_at == self._buffer.count:
            return False
        if sys.exception() is not None and sys.exception() is not self._handled:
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


class LoopWatch:
    """Lives as long as the iterator of one `for` statement, and reports if an exception ends that.

    Python tells an iterator nothing of its loop's end, and a caught exception leaves no trace for `close`.
    But the iterator is dropped at once, while the frame still shows the instruction that has left the loop.
    """

    def __init__(self, reader: FrameWatch, frame: FrameType, head: int) -> None:
        self._reader, self._code, self._head = reader, frame.f_code, head

    def __del__(self) -> None:
        frame = _skip_generator_frames(_outer_frame(1))
        if frame is None or frame.f_code is not self._code or _position(frame) <= self._head:
            return
        if _instruction(frame, frame.f_lasti) not in _LOOP_EXITS or _leaves_handler(frame):
            self._reader.note_failure()


def _skip_generator_frames(frame: FrameType | None) -> FrameType | None:
    """Returns the frame that reads this generator's frame. A generator's own loop ends with GeneratorExit,
    whether its reader has failed or not."""
    while frame is not None and frame.f_code.co_flags & inspect.CO_GENERATOR:
        frame = frame.f_back
    return frame


def _leaves_handler(frame: FrameType) -> bool:
    """Whether the frame's `break` or `return` stands in an `except` block inside the loop."""
    index = frame.f_lasti - 2
    while _instruction(frame, index).startswith(_HANDLER_CLEANUP):
        index -= 2
    return _instruction(frame, index) == "POP_EXCEPT"


def _position(frame: FrameType) -> int:
    """Returns the index of the running instruction. During a call, `f_lasti` may point into its cache."""
    index = frame.f_lasti
    while _instruction(frame, index) == "CACHE":
        index -= 2
    return index


def _instruction(frame: FrameType, index: int) -> str:
    return dis.opname[frame.f_code.co_code[index]]


def _outer_frame(steps: int) -> FrameType | None:
    """Returns the frame that is `steps` calls above the caller's."""
    frame = inspect.currentframe()
    for _ in range(steps + 1):
        frame = None if frame is None else frame.f_back
    return frame


def _current_task() -> asyncio.Task[Any] | None:
    try:
        return asyncio.current_task()
    except RuntimeError:
        return None


def _in_signal_handler() -> bool:
    """Whether a caller is an installed handler, or has the frame that it interrupted as an argument."""
    handlers = [getattr(signal.getsignal(number), "__code__", None) for number in signal.valid_signals()]
    frame = _outer_frame(1)
    while frame is not None and frame.f_back is not None:
        names, rest, _, values = inspect.getargvalues(frame)
        arguments = [values.get(name) for name in names]
        if rest is not None and isinstance(values.get(rest), tuple):
            arguments += values[rest]
        if frame.f_code in handlers or any(argument is frame.f_back for argument in arguments):
            return True
        frame = frame.f_back
    return False
