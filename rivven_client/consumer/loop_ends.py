"""Recognises the clean ends of a `for` loop over a consumer. Every other end repeats what is in hand.

Python tells an iterator nothing of its loop's end, and a caught exception leaves no trace for `close`. But
the iterator is dropped at once, while the frame still shows the instruction that leaves the loop. That is
clean in four shapes:

1. The loop is *left*: by a `break`, a `return` or the end of its items, at an instruction that the loop's
   head reaches without any exception. Nothing in an `except` block is reached so, however it is compiled.
2. The loop is *asking* for an item, and a wrapper such as `islice` has run out. If that wrapper is a
   generator with a loop of its own, that loop's end must be clean too.
3. The loop is in a generator, which is closed at its `yield`.
4. The loop's function, or a caller, has just returned, and drops a generator that it has kept. Their frames
   are gone by then, so this counts only if none of them can have swallowed an exception, or passed the
   generator on to a function that did.

A shape that is missing here only repeats a record. So do not add ways to fail: `commit="on_next"` needs none.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import lru_cache
from itertools import islice
from types import CodeType, FrameType

from rivven_client.consumer.control_flow import ControlFlow

_BEFORE_HEAD = ("LOAD_", "PUSH_NULL", "KW_NAMES", "PRECALL", "CALL", "EXTENDED_ARG", "GET_ITER", "GET_AITER")
"""How the names of the instructions begin that wrap an iterator in a `for` statement."""
_HEADS = frozenset({"FOR_ITER", "GET_ANEXT"})
_DROPS = frozenset({"POP_TOP", "POP_ITER", "END_FOR"})
_YIELDS = frozenset({"YIELD_VALUE", "RESUME"})
_GENERATORS = inspect.CO_GENERATOR | inspect.CO_ASYNC_GENERATOR
_CALLERS_NOTED = 8


@dataclass(slots=True)
class Loop:
    """One `for` statement, as values of its frame's `f_lasti`."""

    code: CodeType
    asking: range
    clean_ends: frozenset[int]


@dataclass(slots=True)
class Call:
    """Where a frame was when a loop began. It has the id, because the frame would keep the iterator alive."""

    frame_id: int
    code: CodeType
    position: int
    has_builtin_open: bool


@dataclass(slots=True)
class RunningLoop:
    """A loop, with its own frame and then the nearest callers."""

    loop: Loop
    stack: list[Call]


class LoopWatch:
    """Lives as long as the iterator of a `for` statement, and calls `on_doubt` unless its end is clean."""

    def __init__(self, loops: list[RunningLoop], on_doubt: Callable[[], None]) -> None:
        self._loops = loops
        self._on_doubt = on_doubt

    def __del__(self) -> None:
        if not self._has_ended_cleanly():
            self._on_doubt()

    def _has_ended_cleanly(self) -> bool:
        frames = {id(frame): frame for frame in callers(inspect.currentframe())}
        for running in reversed(self._loops):
            frame, loop = frames.get(running.stack[0].frame_id), running.loop
            if frame is None or frame.f_code != loop.code:
                return _has_left_cleanly(running, frames)
            if frame.f_lasti not in loop.asking:
                return frame.f_lasti in loop.clean_ends
        return True


def _has_left_cleanly(running: RunningLoop, frames: dict[int, FrameType]) -> bool:
    """Judges a loop whose frame does not run. `frames` has those that do, from the innermost."""
    if running.loop.code.co_flags & _GENERATORS:
        return True  # From Python 3.13 on, closing a generator at its `yield` need not run it.
    for frame in frames.values():
        for depth, call in enumerate(running.stack):
            if (call.frame_id, call.code) == (id(frame), frame.f_code):
                # After an exception, its traceback keeps the frames until the caller has gone on.
                has_returned = frame.f_lasti == call.position
                return has_returned and not _may_hide_failure(running.stack[:depth])
        is_finalizer = frame.f_code.co_flags & _GENERATORS or frame.f_code.co_name == "__del__"
        if not is_finalizer:  # Another function drops the generator, perhaps to clean up after a failure.
            break
    return False


def _may_hide_failure(returned: list[Call]) -> bool:
    if len(returned) == 1 and not _flow_of(returned[0].code).can_catch:
        return False  # Every release commits here, and `may_pass_on` also doubts harmless programs.
    for call in returned:
        flow = _flow_of(call.code)
        if flow.may_swallow(call.position, has_builtin_open=call.has_builtin_open):
            return True
        if flow.may_pass_on(call.position):  # Only the first loop over a generator is watched.
            return True
    return False


def _call_in(frame: FrameType) -> Call:
    return Call(id(frame), frame.f_code, frame.f_lasti, "open" not in frame.f_globals)


def callers(frame: FrameType | None) -> Iterator[FrameType]:
    """Yields the frames above this one, from the innermost."""
    frame = None if frame is None else frame.f_back
    while frame is not None:
        yield frame
        frame = frame.f_back


def loops_of(frames: Iterator[FrameType]) -> list[RunningLoop]:
    """Returns the loop of the first frame, and those that read it if it is a generator."""
    loops = []
    for frame in frames:
        if (loop := _loop_at(frame.f_code, frame.f_lasti)) is not None:
            stack = frame, *islice(callers(frame), _CALLERS_NOTED)
            loops.append(RunningLoop(loop, list(map(_call_in, stack))))
        # The event loop closes an async generator later, when its reader's frame no longer shows why.
        if not frame.f_code.co_flags & inspect.CO_GENERATOR:
            break
    return loops


_flow_of = lru_cache(maxsize=32)(ControlFlow)


@lru_cache(maxsize=256)
def _loop_at(code: CodeType, position: int) -> Loop | None:
    """Returns the `for` statement that gets its iterator at this position, if there is one."""
    flow = _flow_of(code)
    start = flow.offset_at(position)
    head, body = flow.steps[start]
    while head.opname.startswith(_BEFORE_HEAD):
        head, body = flow.steps[body]
    if head.opname not in _HEADS:
        return None
    clean = _DROPS | _YIELDS if code.co_flags & _GENERATORS else _DROPS
    reached = flow.reached_from(head.offset)
    clean_ends = frozenset(offset for offset, name in reached.items() if name in clean)
    return Loop(code, range(start, body), clean_ends)
