"""The base class and helpers of the JSON, Avro and Protobuf walkers.

mypyc compiles `i64` to a machine integer. Only annotations use the name, so nothing imports it at run time.
"""

from __future__ import annotations

import re
from abc import abstractmethod
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from rivven.rules.text_hook import TextHook

if TYPE_CHECKING:
    from mypy_extensions import i64

NESTING_MAX: Final = 64
"""The deepest nesting of objects, arrays, records or messages in one key or value.

Limit (Data rules): levels of nesting in a key or value. Refusal: `INVALID_RECORD` (87); on read the record is
withheld.
"""

LOOSE_PARTS: Final = 4_096
"""How many fragments of masked output a walker collects before it joins them (`join_fragments`), to bound
their memory.
"""

_HARMLESS_NAME: Final = re.compile(rb"(?=.{1,64}\Z)[A-Za-z_$][A-Za-z_.-]*(?:[0-9][A-Za-z_.-]*){0,3}")


class NotUnderstood(Exception):
    """A payload violates its format or its schema. Neither `problem` nor `field` may quote any part of a
    value.
    """

    def __init__(self, problem: str, field: str = "", malformed: bool = False) -> None:
        super().__init__(problem)
        self.problem = problem
        self.field = field
        self.malformed = malformed
        """Whether the JSON walker could not parse the bytes, as opposed to a mask that has failed."""


class Walker:
    """The base class of walkers. A walker parses the payloads of one schema, and masks the fields that the
    data rules select.
    """

    @abstractmethod
    def walk(
        self, data: bytes, start: i64, end: i64, indexes: tuple[int, ...], hook: TextHook | None
    ) -> bytes | None:
        """Returns the replacement for the payload `data[start:end]`, or None if it is unchanged. Raises
        NotUnderstood.

        The schema id lies before `start`. `indexes` selects the message type in Protobuf.
        """


def join_fragments(parts: list[bytes], folded: i64) -> i64:
    """Join all fragments after the first `folded` into one, and return the new length of `parts`.

    A short fragment takes a hundred times its size in memory during a join, so millions must not pile up.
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


def display_name(name: bytes) -> str:
    """Returns a field name from a record for use in error messages, or `*` if the name looks like data."""
    return name.decode() if _HARMLESS_NAME.fullmatch(name) else "*"


def substitute(pattern: re.Pattern[bytes], new: Callable[[re.Match[bytes]], bytes], text: bytes) -> bytes:
    if len(text) <= LOOSE_PARTS:
        return pattern.sub(new, text)
    # `re.sub` would keep every fragment in memory until it returns.
    result, copied = bytearray(), 0
    for found in pattern.finditer(text):
        result.extend(text[copied : found.start()] + new(found))
        copied = found.end()
    return bytes(result) + text[copied:]
