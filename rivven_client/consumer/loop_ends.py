"""Recognises the clean ends of a `for` loop over a consumer. Every other end repeats what is in hand.

Python tells an iterator nothing of its loop's end, and a caught exception leaves no trace for `close`. But
the iterator is dropped at once, while the frame still shows the instruction that leaves the loop. That is
clean in four shapes:

1. The loop is *left*: by a `break`, a `return` or the end of its items, at an instruction that the loop's
   head reaches without any exception. Nothing in an `except` block is reached so, however it is compiled.
2. The loop is *asking* for an item, and a wrapper such as `islice` has run out. If that wrapper is a
   generator with a loop of its own, that loop's end must be clean too.
3. The loop is in a generator, which is closed at its `yield`.
4. The loop's function has just returned, and drops a generator that it has kept. Its frame is gone by then,
   so this counts only for a function that can catch no exception.

A shape that is missing here only repeats a record. So do not add ways to fail: `commit="on_next"` needs none.
"""

from __future__ import annotations

import dis
import inspect
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import lru_cache
from types import CodeType, FrameType

_BEFORE_HEAD = ("LOAD_", "PUSH_NULL", "KW_NAMES", "PRECALL", "CALL", "EXTENDED_ARG", "GET_ITER", "GET_AITER")
"""How the names of the instructions begin that wrap an iterator in a `for` statement."""
_HEADS = frozenset({"FOR_ITER", "GET_ANEXT"})
_DROPS = frozenset({"POP_TOP", "POP_ITER", "END_FOR"})
_YIELDS = frozenset({"YIELD_VALUE", "RESUME"})
_NEVER_GO_ON = ("RETURN_", "RAISE_", "RERAISE", "JUMP_FORWARD", "JUMP_BACKWARD")
_GENERATORS = inspect.CO_GENERATOR | inspect.CO_ASYNC_GENERATOR


@dataclass(slots=True)
class Loop:
    """One `for` statement, as values of its frame's `f_lasti`."""

    code: CodeType
    asking: range
    clean_ends: frozenset[int]
    can_catch: bool
    """Whether its function has a `try` or a `with`."""


@dataclass(slots=True)
class RunningLoop:
    """A loop in one frame. Frames are named by their ids, because a frame would keep the iterator alive."""

    loop: Loop
    frame_id: int
    caller_id: int
    called_at: int | None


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
            frame, loop = frames.get(running.frame_id), running.loop
            if frame is None or frame.f_code != loop.code:
                return _has_left_cleanly(running, frames.get(running.caller_id))
            if frame.f_lasti not in loop.asking:
                return frame.f_lasti in loop.clean_ends
        return True


def _has_left_cleanly(running: RunningLoop, caller: FrameType | None) -> bool:
    """Judges a loop whose frame does not run."""
    if running.loop.code.co_flags & _GENERATORS:
        return True  # From Python 3.13 on, closing a generator at its `yield` need not run it.
    # After an exception, its traceback keeps the frame until the caller has gone on.
    has_returned = caller is not None and caller.f_lasti == running.called_at
    return has_returned and not running.loop.can_catch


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
            caller = frame.f_back
            called_at = None if caller is None else caller.f_lasti
            loops.append(RunningLoop(loop, id(frame), id(caller), called_at))
        # The event loop closes an async generator later, when its reader's frame no longer shows why.
        if not frame.f_code.co_flags & inspect.CO_GENERATOR:
            break
    return loops


@lru_cache(maxsize=256)
def _loop_at(code: CodeType, position: int) -> Loop | None:
    """Returns the `for` statement that gets its iterator at this position, if there is one."""
    instructions = list(dis.get_instructions(code))
    # During a call, `f_lasti` may point into the cache behind its instruction.
    ends = [instruction.offset for instruction in instructions[1:]] + [len(code.co_code)]
    steps = {each.offset: (each, end) for each, end in zip(instructions, ends, strict=True)}
    start = max(offset for offset in steps if offset <= position)
    head, body = steps[start]
    while head.opname.startswith(_BEFORE_HEAD):
        head, body = steps[body]
    if head.opname not in _HEADS:
        return None
    clean = _DROPS | _YIELDS if code.co_flags & _GENERATORS else _DROPS
    reached = _reached_without_exception(code, steps, head.offset)
    clean_ends = frozenset(offset for offset in reached if steps[offset][0].opname in clean)
    can_catch = any(instruction.opname == "PUSH_EXC_INFO" for instruction in instructions)
    return Loop(code, range(start, body), clean_ends, can_catch)


def _reached_without_exception(
    code: CodeType, steps: dict[int, tuple[dis.Instruction, int]], start: int
) -> set[int]:
    """Follows the flow from `start`. `steps` has each instruction by its offset, with that of the next."""
    handlers = dis.Bytecode(code).exception_entries  # type: ignore[attr-defined]
    reached: set[int] = set()
    waiting = [start]
    while waiting:
        offset = waiting.pop()
        if offset in reached:
            continue
        reached.add(offset)
        instruction, following = steps[offset]
        if not instruction.opname.startswith(_NEVER_GO_ON):
            waiting.append(following)
        if instruction.opcode in dis.hasjrel:
            waiting.append(instruction.argval)
        if instruction.opname == "GET_ANEXT":  # An `async for` runs out through a handler.
            waiting += [entry.target for entry in handlers if entry.start <= offset < entry.end]
    return reached
