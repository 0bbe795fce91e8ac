"""A small builder for generated Python source: indentation, fresh names, bound constants.

Only text is handled here; what it does is the business of the two compilers. Every name that reaches the
source comes from our own declarations, never from foreign bytes.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from struct import Struct
from typing import Any, Final

PIECE_ELEMENTS: Final = 200
"""Array elements that a generated generator reads or writes between two yields: a tenth of a millisecond."""


class Source:
    """Collects the source lines of one generated function, and the objects that they refer to."""

    def __init__(self, head: str, scope: dict[str, Any]) -> None:
        self._lines = [head]
        self._depth = 1
        self._counter = 0
        self.scope = scope

    def line(self, text: str) -> None:
        """Emit one statement at the current indentation."""
        self._lines.append("    " * self._depth + text)

    @contextmanager
    def block(self, head: str) -> Iterator[None]:
        """A compound statement; what is emitted inside is indented below it."""
        self.line(head)
        self._depth += 1
        yield
        self._depth -= 1

    def begin_pieces(self) -> None:
        """Emit the element counter that makes the generated function a generator."""
        self.line(f"todo = {PIECE_ELEMENTS}")
        self.line("if not todo: yield")  # a generator also where the message has no array

    def end_of_piece(self) -> None:
        """Emit, inside a loop over an array, a yield after every `PIECE_ELEMENTS` elements."""
        self.line("todo -= 1")
        self.line(f"if not todo: todo = {PIECE_ELEMENTS}; yield")

    def new_local_name(self, prefix: str) -> str:
        """A local name not used before in this function."""
        self._counter += 1
        return f"{prefix}{self._counter}"

    def constant(self, prefix: str, value: Any) -> str:
        """A name bound to `value` in the function's globals."""
        name = f"{prefix}_{len(self.scope)}"
        self.scope[name] = value
        return name

    def packer(self, codes: str) -> str:
        """Returns the name by which generated code calls `Struct(">codes").pack`."""
        return self._struct_method("pack", codes)

    def unpacker(self, codes: str) -> str:
        """Returns the name by which generated code calls `Struct(">codes").unpack_from`."""
        return self._struct_method("unpack_from", codes)

    def _struct_method(self, method: str, codes: str) -> str:
        name = f"{method}_{codes.replace('?', 'z')}"
        if name not in self.scope:
            self.scope[name] = getattr(Struct(f">{codes}"), method)
        return name

    def compile(self, name: str) -> Any:
        """Execute the text and return the function it defines."""
        exec("\n".join(self._lines), self.scope)  # noqa: S102
        return self.scope[name]

    def text(self) -> str:
        """The source so far, for tests and debugging."""
        return "\n".join(self._lines)
