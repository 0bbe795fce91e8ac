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
   are gone by then, so this counts only if none of them can have swallowed an exception, and nothing but
   that loop can have read the generator.

A shape that is missing here only repeats a record. So do not add ways to fail: `commit="on_next"` needs none.

Two ends commit although they prove nothing, because programs rely on them. They are *assumed* to be clean,
and the close warns: shape 3 if no `for` loop reads the generator, and an unproven shape 4 in a function
without `try` or `with`.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from enum import Enum, auto
from functools import lru_cache
from itertools import islice
from types import CodeType, FrameType
from typing import TypeVar

from rivven_client.consumer.buffer import RecordBuffer
from rivven_client.consumer.control_flow import ControlFlow
from rivven_client.consumer.sole_reader import Call, is_called_directly, is_sole_reader

Item = TypeVar("Item")

_BEFORE_HEAD = ("LOAD_", "PUSH_NULL", "KW_NAMES", "PRECALL", "CALL", "EXTENDED_ARG", "GET_ITER", "GET_AITER")
"""How the names of the instructions begin that wrap an iterator in a `for` statement."""
_HEADS = frozenset({"FOR_ITER", "GET_ANEXT"})
_DROPS = frozenset({"POP_TOP", "POP_ITER", "END_FOR"})
_YIELDS = frozenset({"YIELD_VALUE", "RESUME"})
_GENERATORS = inspect.CO_GENERATOR | inspect.CO_ASYNC_GENERATOR
_CALLERS_NOTED = 8


class LoopEnd(Enum):
    CLEAN = auto()
    ASSUMED_CLEAN = auto()
    IN_DOUBT = auto()


@dataclass(slots=True)
class Loop:
    """One `for` statement, as values of its frame's `f_lasti`."""

    code: CodeType
    asking: range
    exits: frozenset[int]
    yields: frozenset[int]


@dataclass(slots=True)
class RunningLoop:
    """A loop, with its own frame and then the nearest callers."""

    loop: Loop
    stack: list[Call]
    generators: list[Call]
    """Those through which it reads the consumer, from the innermost."""


class LoopWatch:
    """Lives as long as the iterator of a `for` statement, and then calls `on_end`."""

    def __init__(
        self, loops: list[RunningLoop], buffer: RecordBuffer, on_end: Callable[[LoopEnd], None]
    ) -> None:
        self._loops = loops
        self._buffer = buffer
        self._on_end = on_end
        self._took_at: int | None = None
        """How many records had been delivered when this loop's generator last took any."""

    def track(self, take: Callable[[], Item]) -> Callable[[], Item]:
        """A generator may outlive its loop, whose end says nothing of the records that others have taken."""
        if not self._loops[-1].generators:
            return take

        def take_and_note() -> Item:
            item = take()
            self._took_at = self._buffer.count
            return item

        return take_and_note

    def __del__(self) -> None:
        end = LoopEnd.IN_DOUBT
        try:
            end = self._judge_end()
        finally:  # Python ignores a finalizer's exception, even Ctrl-C.
            self._on_end(end)

    def _judge_end(self) -> LoopEnd:
        frames = {id(frame): frame for frame in callers(inspect.currentframe())}
        # What stops a generator at its `yield` is a loop further out, or else a reader that nothing watches.
        at_yield = LoopEnd.ASSUMED_CLEAN
        for running in reversed(self._loops):
            frame, loop = frames.get(running.stack[0].frame_id), running.loop
            if frame is None or frame.f_code != loop.code:
                if loop.code.co_flags & _GENERATORS:
                    return at_yield  # From Python 3.13 on, closing a generator there need not run it.
                return _judge_left_loop(running, frames, took_last=self._took_at == self._buffer.count)
            if frame.f_lasti in loop.asking:
                at_yield = LoopEnd.CLEAN
            elif frame.f_lasti in loop.yields:
                return at_yield
            else:
                return LoopEnd.CLEAN if frame.f_lasti in loop.exits else LoopEnd.IN_DOUBT
        return LoopEnd.CLEAN


def _judge_left_loop(running: RunningLoop, frames: dict[int, FrameType], *, took_last: bool) -> LoopEnd:
    """Judges a loop whose function does not run. `frames` has those that do, from the innermost."""
    for frame in frames.values():
        for depth, call in enumerate(running.stack):
            if (call.frame_id, call.code) == (id(frame), frame.f_code):
                # After an exception, its traceback keeps the frames until the caller has gone on.
                has_returned = frame.f_lasti == call.position
                return (
                    _judge_return(running, depth, took_last=took_last) if has_returned else LoopEnd.IN_DOUBT
                )
        is_finalizer = frame.f_code.co_flags & _GENERATORS or frame.f_code.co_name == "__del__"
        if not is_finalizer:  # Another function drops the generator, perhaps to clean up after a failure.
            break
    return LoopEnd.IN_DOUBT


def _judge_return(running: RunningLoop, depth: int, *, took_last: bool) -> LoopEnd:
    """Judges a loop after the first `depth` functions of its stack have returned."""
    if _is_clean_return(running, depth, took_last=took_last):
        return LoopEnd.CLEAN
    if depth == 1 and not _flow_of(running.loop.code).can_catch:
        return LoopEnd.ASSUMED_CLEAN
    return LoopEnd.IN_DOUBT


def _is_clean_return(running: RunningLoop, depth: int, *, took_last: bool) -> bool:
    if not all(map(is_called_directly, running.stack[:depth], running.stack[1:])):
        return False  # `map` swallows a StopIteration, and `hasattr` an AttributeError.
    for call in (*running.generators[1:], *running.stack[:depth]):
        if _flow_of(call.code).may_swallow(call.position, has_builtin_open="open" not in call.global_names):
            return False
    return took_last and is_sole_reader(running.stack, running.generators)


def is_generator(frame: FrameType) -> bool:
    return bool(frame.f_code.co_flags & _GENERATORS)


def _call_in(frame: FrameType) -> Call:
    return Call(id(frame), frame.f_code, frame.f_lasti, frame.f_globals)


def callers(frame: FrameType | None) -> Iterator[FrameType]:
    """Yields the frames above this one, from the innermost."""
    frame = None if frame is None else frame.f_back
    while frame is not None:
        yield frame
        frame = frame.f_back


def loops_of(frames: Iterator[FrameType]) -> list[RunningLoop]:
    """Returns the loop of the first frame, and those that read it if it is a generator."""
    loops = []
    generators: list[Call] = []
    for frame in frames:
        if (loop := _loop_at(frame.f_code, frame.f_lasti)) is not None:
            stack = frame, *islice(callers(frame), _CALLERS_NOTED)
            loops.append(RunningLoop(loop, list(map(_call_in, stack)), generators.copy()))
        # The event loop closes an async generator later, when its reader's frame no longer shows why.
        if not frame.f_code.co_flags & inspect.CO_GENERATOR:
            break
        generators.append(_call_in(frame))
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
    reached = flow.reached_from(head.offset)
    exits = frozenset(offset for offset, name in reached.items() if name in _DROPS)
    yields = frozenset(offset for offset, name in reached.items() if name in _YIELDS)
    return Loop(code, range(start, body), exits, yields if code.co_flags & _GENERATORS else frozenset())
