"""Follows the paths through a function's bytecode, for `loop_ends`."""

from __future__ import annotations

import dis
from collections.abc import Iterator
from types import CodeType

_NEVER_GO_ON = ("RETURN_", "RAISE_", "RERAISE", "JUMP_FORWARD", "JUMP_BACKWARD")
_EXITS = ("RETURN_", "YIELD_VALUE")
_WITH_ENTRIES = (
    ["BEFORE_WITH"],
    ["COPY", "LOAD_SPECIAL", "SWAP", "SWAP", "LOAD_SPECIAL", "CALL"],  # From Python 3.14 on.
)


class ControlFlow:
    """The instructions of one function, and where each may lead."""

    def __init__(self, code: CodeType) -> None:
        bytecode = dis.Bytecode(code)
        self._instructions = list(bytecode)
        self._handlers = bytecode.exception_entries  # type: ignore[attr-defined]
        self.can_catch = any(each.opname == "PUSH_EXC_INFO" for each in self._instructions)
        """Whether the function has a `try` or a `with`."""
        ends = [each.offset for each in self._instructions[1:]] + [len(code.co_code)]
        self.steps = {each.offset: (each, end) for each, end in zip(self._instructions, ends, strict=True)}
        """Each instruction by its offset, with that of the next."""

    def offset_at(self, position: int) -> int:
        """Returns the instruction's offset for an `f_lasti`, which may point into the cache behind a call."""
        return max(offset for offset in self.steps if offset <= position)

    def reached_from(self, start: int, *, with_exceptions: bool = False) -> dict[int, str]:
        """Returns the names of the instructions that may run from `start` on, by their offsets."""
        reached: dict[int, str] = {}
        waiting = [start]
        while waiting:
            offset = waiting.pop()
            if offset in reached:
                continue
            instruction, following = self.steps[offset]
            reached[offset] = instruction.opname
            if not instruction.opname.startswith(_NEVER_GO_ON):
                waiting.append(following)
            if instruction.opcode in dis.hasjrel:
                waiting.append(instruction.argval)
            # An `async for` runs out through a handler.
            if with_exceptions or instruction.opname == "GET_ANEXT":
                waiting += self._handlers_at(offset)
        return reached

    def may_swallow(self, position: int, *, has_builtin_open: bool) -> bool:
        """Whether the function may return although an exception was raised at or after this position."""
        reached = self.reached_from(self.offset_at(position), with_exceptions=True)
        handlers = {offset for offset, name in reached.items() if name == "PUSH_EXC_INFO"}
        if has_builtin_open:  # Any other context manager may be like `suppress`.
            handlers.difference_update(self._handlers_of_files())
        return any(name.startswith(_EXITS) for each in handlers for name in self.reached_from(each).values())

    def _handlers_at(self, offset: int) -> list[int]:
        return [entry.target for entry in self._handlers if entry.start <= offset < entry.end]

    def _handlers_of_files(self) -> Iterator[int]:
        """Yields the handler of each `with open(...)`."""
        for index, instruction in enumerate(self._instructions):
            if (instruction.opname, instruction.argval) != ("LOAD_GLOBAL", "open"):
                continue
            rest = self._after_expression(index)
            for entry in _WITH_ENTRIES:
                is_entered = [each.opname for each in rest[: len(entry)]] == entry
                # A jump could bring another context manager.
                if is_entered and not rest[0].is_jump_target:
                    yield from self._handlers_at(rest[len(entry)].offset)

    def _after_expression(self, start: int) -> list[dis.Instruction]:
        """Returns what follows the shortest expression at this index, or nothing if that has a branch."""
        depth = 0
        for index, instruction in enumerate(self._instructions[start:], start):
            if instruction.opcode in dis.hasjrel:
                break
            depth += dis.stack_effect(instruction.opcode, instruction.arg)
            if depth == 1:
                return self._instructions[index + 1 :]
        return []
