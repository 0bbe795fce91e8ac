"""What the walkers of all formats have in common.

The compiler turns `i64` into a machine integer. Only annotations name it, so nothing imports it at run time.
"""

from __future__ import annotations

import re
from abc import abstractmethod
from typing import TYPE_CHECKING, Final

from rivven.rules.hook import TextHook

if TYPE_CHECKING:
    from mypy_extensions import i64

NESTING_MAX: Final = 64
"""Objects, arrays, records or messages inside each other in one key or value."""

LOOSE_PARTS: Final = 4_096
"""The parts of a result that a walker collects before it calls `fold`."""

_HARMLESS_NAME: Final = re.compile(rb"(?=.{1,64}\Z)[A-Za-z_$][A-Za-z_.-]*(?:[0-9][A-Za-z_.-]*){0,3}")


class NotUnderstood(Exception):
    """Bytes that break their format or their schema. Neither text may hold any part of a value."""

    def __init__(self, problem: str, field: str = "", malformed: bool = False) -> None:
        super().__init__(problem)
        self.problem = problem
        self.field = field
        self.malformed = malformed
        """Whether the JSON walker could not parse the bytes, as opposed to a mask that has failed."""


class Walker:
    """Walks the values of one schema under one selection."""

    @abstractmethod
    def walk(
        self, data: bytes, start: i64, end: i64, indexes: tuple[int, ...], hook: TextHook | None
    ) -> bytes | None:
        """What replaces the payload `data[start:end]`, or None if it stays. Raises NotUnderstood.

        The schema id lies before `start`. `indexes` chooses the message in Protobuf.
        """


def fold(parts: list[bytes], folded: i64) -> i64:
    """Joins the parts behind the first `folded` into one, and returns how many there are then.

    A short part takes a hundred times its size while it is joined, so millions must not pile up.
    """
    parts[folded:] = [b"".join(parts[folded:])]
    return len(parts)


def is_utf8(data: bytes, start: i64, end: i64) -> bool:
    at = start
    while at < end:
        byte: i64 = data[at]
        if byte > 127:
            try:
                data[at:end].decode()
            except UnicodeDecodeError:
                return False
            return True
        at += 1
    return True


def shown_name(name: bytes) -> str:
    """A name from a record as messages may show it. One that looks like data is shown as `*`."""
    return name.decode() if _HARMLESS_NAME.fullmatch(name) else "*"
