"""Reads from a function's bytecode where a value comes from, provided that nothing else can get it."""

from __future__ import annotations

import dis
from collections.abc import Iterator
from dataclasses import dataclass
from types import CodeType

_LOADS = frozenset({"LOAD_FAST", "LOAD_FAST_CHECK", "LOAD_FAST_BORROW"})
_ATTRIBUTES = frozenset({"LOAD_ATTR", "LOAD_METHOD"})
_CALLS = frozenset({"CALL", "CALL_KW"})
_CALL_PREFIXES = frozenset({"PRECALL", "KW_NAMES"})


@dataclass(slots=True)
class Parameter:
    name: str


@dataclass(slots=True)
class Result:
    """What a call returns. `path` is its function's dotted name, which begins with a global or `self`."""

    path: list[str]
    arguments: dict[int | str, Origins]
    """By their positions or keywords."""


Origins = list[Parameter | Result | None]
"""One for each branch of an expression. None stands for a value that is unknown or may have another user."""


class ValueOrigins:
    """Follows values backwards through calls, and through local variables that are used only once."""

    def __init__(self, code: CodeType) -> None:
        self._code = code
        self._instructions: list[dis.Instruction] = list(_single_instructions(code))
        self._parameters = code.co_varnames[: code.co_argcount + code.co_kwonlyargcount]

    def of_iterable(self, position: int) -> Origins:
        """Returns what the `for` statement reads that asks for an item at this position."""
        index = self._index_at(position)
        names = [each.opname for each in self._instructions[index - 1 : index + 1]]
        return self._before(index - 1) if names == ["GET_ITER", "FOR_ITER"] else [None]

    def callee_at(self, position: int) -> dis.Instruction | None:
        """Returns the last instruction before the arguments of the call at this position, if it is one."""
        index = self._index_at(position)
        call = self._instructions[index]
        if call.opname not in (*_CALLS, "CALL_FUNCTION_EX"):
            return None
        depth = dis.stack_effect(call.opcode, call.arg)
        # A call with its arguments replaces two values, the function and `self` or NULL, with one.
        while depth != -1 or self._instructions[index - 1].opname in _CALL_PREFIXES:
            branches = [source for source in self._jumps_to(index) if source < index]
            index = min(branches, default=index - 1)
            if index < 2:
                return None
            step = self._instructions[index]
            depth += dis.stack_effect(step.opcode, step.arg, jump=bool(branches))
        earlier = [each for each in self._instructions[:index] if each.opname != "PUSH_NULL"]
        return earlier[-1]

    def call_at(self, position: int) -> Result | None:
        return self._call(self._index_at(position))

    def _index_at(self, position: int) -> int:
        return sum(each.offset <= position for each in self._instructions) - 1

    def _before(self, index: int) -> Origins:
        """Returns what is on top of the stack before this instruction."""
        found = self._after(index - 1)
        for source in self._jumps_to(index):
            found += self._before(source) if self._instructions[source].opname == "JUMP_FORWARD" else [None]
        return found

    def _after(self, index: int) -> Origins:
        instruction = self._instructions[index]
        if instruction.opname not in _LOADS:
            return [self._call(index)]
        others = [each for each in self._uses(instruction.argval) if each != index]
        if instruction.argval in self._parameters:
            return [None if others else Parameter(instruction.argval)]
        match others:
            case [store] if store < index and self._instructions[store].opname == "STORE_FAST":
                return self._before(store)
        return [None]

    def _call(self, index: int) -> Result | None:
        call, start = self._instructions[index], self._start_of(index)
        if call.opname not in _CALLS or start is None:
            return None
        end, keywords = index - 1, ()
        if call.opname == "CALL_KW":
            end, keywords = end - 1, self._instructions[end].argval
        while (prefix := self._instructions[end]).opname in _CALL_PREFIXES:
            if prefix.opname == "KW_NAMES":
                keywords = self._code.co_consts[prefix.arg or 0]
            end -= 1
        keys: list[int | str] = [*range(call.argval - len(keywords)), *keywords]
        arguments = {}
        for key in reversed(keys):
            arguments[key] = self._after(end)
            if (first := self._start_of(end)) is None:
                return None
            end = first - 1
        path = self._dotted_name(self._instructions[start : end + 1])
        return Result(path, arguments) if path else None

    def _dotted_name(self, instructions: list[dis.Instruction]) -> list[str]:
        names = [each for each in instructions if each.opname != "PUSH_NULL"]
        if not names or any(each.opname not in _ATTRIBUTES for each in names[1:]):
            return []
        if names[0].argval == "self":
            is_constant = all(self._instructions[each].opname in _LOADS for each in self._uses("self"))
            is_known = is_constant and self._parameters[:1] == ("self",)
        else:
            is_known = names[0].opname == "LOAD_GLOBAL"
        return [each.argval for each in names] if is_known else []

    def _start_of(self, end: int) -> int | None:
        """Returns where the expression that ends at this index begins, or None if it has a branch."""
        depth = 0
        for index in range(end, 0, -1):
            instruction = self._instructions[index]
            depth += dis.stack_effect(instruction.opcode, instruction.arg)
            if depth == 1 and instruction.opname != "COPY":
                return index
            if self._jumps_to(index):
                break
        return None

    def _jumps_to(self, index: int) -> list[int]:
        # A jump may lead to an `EXTENDED_ARG`, which is left out.
        after, until = (each.offset for each in self._instructions[index - 1 : index + 1])
        jumps = ((at, each) for at, each in enumerate(self._instructions) if each.opcode in dis.hasjrel)
        return [at for at, each in jumps if after < each.argval <= until]

    def _uses(self, variable: str) -> list[int]:
        uses = ((at, each) for at, each in enumerate(self._instructions) if "_FAST" in each.opname)
        return [at for at, each in uses if each.argval == variable]


def _single_instructions(code: CodeType) -> Iterator[dis.Instruction]:
    """Splits those that do two things, such as `STORE_FAST_LOAD_FAST` of Python 3.13."""
    for each in dis.get_instructions(code):
        if each.opname.count("_FAST") == 2:
            names = [f"{word}_FAST" for word in each.opname.split("_") if word in ("LOAD", "STORE")]
            for name, variable in zip(names, each.argval, strict=True):
                yield each._replace(opname=name, opcode=dis.opmap[name], argval=variable)
        elif each.opname != "EXTENDED_ARG":
            yield each
