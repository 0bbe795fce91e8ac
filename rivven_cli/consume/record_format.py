"""`rivven consume -f`: kcat's format strings, with its tokens and escapes."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import TYPE_CHECKING

import click

from rivven.text import visible

if TYPE_CHECKING:
    from rivven_client.consumer.record_reader import Received

Part = bytes | Callable[["Received"], bytes]

_FIELDS: dict[str, Callable[[Received], bytes]] = {
    "s": lambda record: record.value or b"",
    "S": lambda record: b"%d" % _size(record.value),
    "R": lambda record: _size(record.value).to_bytes(4, "big", signed=True),
    "k": lambda record: record.key or b"",
    "K": lambda record: b"%d" % _size(record.key),
    "T": lambda record: b"%d" % record.timestamp_ms,
    "h": lambda record: b",".join(
        name.encode() + b"=" + (b"NULL" if value is None else value) for name, value in record.headers
    ),
    "t": lambda record: record.topic.encode(),
    "p": lambda record: b"%d" % record.partition,
    "o": lambda record: b"%d" % record.offset,
}
_UNTRUSTED_FIELDS = "skht"
_TOKEN = re.compile(r"%(.?)|\\(?:x([0-9A-Fa-f]{1,2})|([0-9]{1,3})|(.))|([^%\\]+|\\)", re.DOTALL)
_ESCAPES = {"n": b"\n", "r": b"\r", "t": b"\t"}


class RecordFormat:
    """A parsed kcat format string. With `escaped`, control characters in records are escaped for a terminal.
    Raises UsageError."""

    def __init__(self, text: str, *, escaped: bool) -> None:
        self._parts = [self._compile_token(found, escaped) for found in _TOKEN.finditer(text)]

    def __call__(self, record: Received) -> bytes:
        return b"".join(part if isinstance(part, bytes) else part(record) for part in self._parts)

    def _compile_token(self, found: re.Match[str], escaped: bool) -> Part:
        field_name, hexadecimal, decimal, escape, text = found.groups()
        if field_name is None:
            if hexadecimal or decimal:
                return bytes([int(hexadecimal, 16) if hexadecimal else int(decimal) & 0xFF])
            return _ESCAPES.get(escape, (escape or text).encode())
        if field_name == "%":
            return b"%"
        field = _FIELDS.get(field_name)
        if field is None:
            raise click.UsageError(
                f"--format knows no %{field_name}; there are %{', %'.join(_FIELDS)} and %%."
            )
        return _with_escapes(field) if escaped and field_name in _UNTRUSTED_FIELDS else field


def _with_escapes(field: Callable[[Received], bytes]) -> Callable[[Received], bytes]:
    return lambda record: visible(field(record).decode(errors="backslashreplace")).encode()


def _size(value: bytes | None) -> int:
    return -1 if value is None else len(value)
