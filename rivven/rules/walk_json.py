"""Walks JSON as RFC 8259 spells it, splices masks in, and leaves every other byte as it is."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from rivven.rules.hook import TextHook
from rivven.rules.selection import Spot
from rivven.rules.walker import LOOSE_PARTS, NESTING_MAX, NotUnderstood, Walker, fold, is_utf8, shown_name

if TYPE_CHECKING:
    from mypy_extensions import i64

_QUOTE: Final = 34
_PLUS: Final = 43
_COMMA: Final = 44
_MINUS: Final = 45
_POINT: Final = 46
_ZERO: Final = 48
_NINE: Final = 57
_COLON: Final = 58
_ARRAY: Final = 91
_BACKSLASH: Final = 92
_ARRAY_END: Final = 93
_LOWER_E: Final = 101
_LOWER_F: Final = 102
_LOWER_N: Final = 110
_LOWER_T: Final = 116
_LOWER_U: Final = 117
_OBJECT: Final = 123
_OBJECT_END: Final = 125

_ESCAPE: Final = re.compile(
    rb'\\u[dD][89abAB][0-9a-fA-F]{2}\\u[dD][c-fC-F][0-9a-fA-F]{2}|\\u[0-9a-fA-F]{4}|\\["\\/bfnrt]'
)
_MEANINGS: Final = {b"b": b"\b", b"f": b"\f", b"n": b"\n", b"r": b"\r", b"t": b"\t"}
_NEEDS_ESCAPE: Final = re.compile(rb'["\\\x00-\x1f]')
_PLAIN: Final = bytes([32 <= byte < 128 and byte not in (_QUOTE, _BACKSLASH) for byte in range(256)])
"""One for each byte that needs no second look inside a text."""


def _replaced(pattern: re.Pattern[bytes], new: Callable[[re.Match[bytes]], bytes], text: bytes) -> bytes:
    if len(text) <= LOOSE_PARTS:
        return pattern.sub(new, text)
    # `sub` keeps every part until its end.
    result, copied = bytearray(), 0
    for found in pattern.finditer(text):
        result.extend(text[copied : found.start()] + new(found))
        copied = found.end()
    return bytes(result) + text[copied:]


def _meaning(found: re.Match[bytes]) -> bytes:
    escape = found.group()
    if len(escape) == 2:
        return _MEANINGS.get(escape[1:], escape[1:])
    # Half a surrogate pair is valid JSON, but no character.
    return bytes.fromhex(escape.replace(b"\\u", b"").decode()).decode("utf-16-be", "replace").encode()


def unescaped(raw: bytes) -> bytes:
    """The bytes with each escape of JSON replaced by its character in UTF-8."""
    return _replaced(_ESCAPE, _meaning, raw)


def _escape(found: re.Match[bytes]) -> bytes:
    return ("\\u%04x" % found.group()[0]).encode()  # noqa: UP031


def _escaped(text: bytes) -> bytes:
    at: i64 = 0
    size: i64 = len(text)
    while at < size:
        byte: i64 = text[at]
        if byte < 32 or byte in (_QUOTE, _BACKSLASH):
            return _replaced(_NEEDS_ESCAPE, _escape, text)
        at += 1
    return text


def _not_json() -> NotUnderstood:
    return NotUnderstood("it is not JSON")


def _after_space(data: bytes, at: i64) -> i64:
    while True:
        byte: i64 = data[at]
        if byte > 32 or not (byte == 32 or byte == 10 or byte == 13 or byte == 9):
            return at
        at += 1


def _after_digits(data: bytes, start: i64, end: i64) -> i64:
    at = start
    while at < end:
        byte: i64 = data[at]
        if byte < _ZERO or byte > _NINE:
            break
        at += 1
    if at == start:
        raise _not_json()
    return at


def _after_number(data: bytes, at: i64, end: i64) -> i64:
    if data[at] == _MINUS:
        at += 1
    at = at + 1 if data[at] == _ZERO else _after_digits(data, at, end)
    if at < end and data[at] == _POINT:
        at = _after_digits(data, at + 1, end)
    if at < end and data[at] | 32 == _LOWER_E:
        at += 1
        sign: i64 = data[at]
        if sign in (_PLUS, _MINUS):
            at += 1
        at = _after_digits(data, at, end)
    return at


def _after_word(data: bytes, at: i64, word: bytes) -> i64:
    index: i64 = 1
    size: i64 = len(word)
    while index < size:
        if data[at + index] != word[index]:
            raise _not_json()
        index += 1
    return at + size


def _after_escape(data: bytes, at: i64) -> i64:
    letter: i64 = data[at + 1]
    if letter != _LOWER_U:
        if letter in (_QUOTE, _BACKSLASH, 47, 98, _LOWER_F, _LOWER_N, 114, _LOWER_T):
            return at + 2
        raise _not_json()
    end = at + 6
    at += 2
    while at < end:
        digit: i64 = data[at]
        if not (_ZERO <= digit <= _NINE or 97 <= digit | 32 <= _LOWER_F):
            raise _not_json()
        at += 1
    return end


class JsonWalker(Walker):
    """It needs no schema. Every duplicate of a name is a field of its own."""

    def __init__(self, root: Spot) -> None:
        self._root = root
        self._hook: TextHook | None = None
        self._parts: list[bytes] = []
        self._folded: i64 = 0
        self._copied: i64 = 0
        self._end: i64 = 0
        self._escapes = False
        """Whether the last text had any."""

    def walk(
        self, data: bytes, start: i64, end: i64, indexes: tuple[int, ...], hook: TextHook | None
    ) -> bytes | None:
        # With a copy, the end of the bytes is the end of the value, and no loop has to look for it.
        data = data[start:end]
        size = self._end = end - start
        self._hook = hook
        self._copied = self._folded = 0
        parts: list[bytes] = []
        self._parts = parts
        try:
            at = _after_space(data, 0)
            first: i64 = data[at]
            spot = self._root if first in (_OBJECT, _ARRAY) else self._root.lone()
            at = self._value(data, at, spot, 0, "")
        except IndexError:
            raise _not_json() from None
        if at < size and data[at:].strip(b" \n\r\t"):
            raise _not_json()
        if not parts:
            return None
        parts.append(data[self._copied :])
        return b"".join(parts)

    def _value(self, data: bytes, start: i64, spot: Spot, depth: i64, field: str) -> i64:
        first: i64 = data[start]
        if first == _QUOTE:
            end = self._after_text(data, start)
            if spot.mask is not None or self._hook is not None:
                self._text(data, start, end, spot, field)
            return end
        if first in (_OBJECT, _ARRAY):
            if depth >= NESTING_MAX:
                raise NotUnderstood(f"it is nested more than {NESTING_MAX} levels deep")
            if first == _OBJECT:
                return self._object(data, start, spot, depth + 1, field)
            return self._array(data, start, spot, depth + 1, field)
        if first == _LOWER_N:
            if spot.mask is not None:
                spot.mask.count()
            return _after_word(data, start, b"null")
        truth = first in (_LOWER_T, _LOWER_F)
        if truth:
            end = _after_word(data, start, b"true" if first == _LOWER_T else b"false")
        else:
            end = _after_number(data, start, self._end)
        if spot.mask is not None:
            spot.mask.zero()
            self._splice(data, start, end, b"false" if truth else b"0")
        elif self._hook is not None and not truth and self._hook.number(data[start:end], field):
            self._splice(data, start, end, b"0")
        return end

    def _object(self, data: bytes, at: i64, spot: Spot, depth: i64, field: str) -> i64:
        at = _after_space(data, at + 1)
        if data[at] == _OBJECT_END:
            return at + 1
        below = field
        while True:
            if data[at] != _QUOTE:
                raise _not_json()
            end = self._after_text(data, at)
            if self._escapes or self._hook is not None:
                name = self._content(data, at, end)
                member = spot.member(name, 0, len(name))
                below = self._name(data, at, end, name, field)
            else:
                member = spot.member(data, at + 1, end - 1)
            at = _after_space(data, end)
            if data[at] != _COLON:
                raise _not_json()
            at = _after_space(data, self._value(data, _after_space(data, at + 1), member, depth, below))
            byte: i64 = data[at]
            if byte == _OBJECT_END:
                return at + 1
            if byte != _COMMA:
                raise _not_json()
            at = _after_space(data, at + 1)

    def _array(self, data: bytes, at: i64, spot: Spot, depth: i64, field: str) -> i64:
        at = _after_space(data, at + 1)
        if data[at] == _ARRAY_END:
            return at + 1
        item = spot.item()
        if self._hook is not None:
            field += "/*"
        while True:
            at = _after_space(data, self._value(data, at, item, depth, field))
            byte: i64 = data[at]
            if byte == _ARRAY_END:
                return at + 1
            if byte != _COMMA:
                raise _not_json()
            at = _after_space(data, at + 1)

    def _after_text(self, data: bytes, start: i64) -> i64:
        plain = _PLAIN
        self._escapes = False
        ascii_only = True
        at = start + 1
        while True:
            byte: i64 = data[at]
            if plain[byte]:
                at += 1
            elif byte == _QUOTE:
                break
            elif byte == _BACKSLASH:
                self._escapes = True
                at = _after_escape(data, at)
            elif byte < 32:
                raise _not_json()
            else:
                ascii_only = False
                at += 1
        if not ascii_only and not is_utf8(data, start, at):
            raise NotUnderstood("a text is not UTF-8")
        return at + 1

    def _content(self, data: bytes, start: i64, end: i64) -> bytes:
        """What the last text means."""
        raw = data[start + 1 : end - 1]
        return unescaped(raw) if self._escapes else raw

    def _text(self, data: bytes, start: i64, end: i64, spot: Spot, field: str) -> None:
        replacement: bytes | None = None
        if spot.mask is not None:
            replacement = spot.mask.text(self._content(data, start, end))
        elif self._hook is not None:
            replacement = self._hook.text(self._content(data, start, end), field)
        if replacement is not None:
            self._splice(data, start + 1, end - 1, _escaped(replacement))

    def _name(self, data: bytes, start: i64, end: i64, name: bytes, field: str) -> str:
        """Shows a member's name to the hook, since objects also serve as maps. Returns its pointer."""
        if self._hook is None:
            return field
        unnamed = field + "/*"
        replacement = self._hook.text(name, unnamed)
        if replacement is not None:
            self._splice(data, start + 1, end - 1, _escaped(replacement))
        return unnamed if self._hook.matched else field + "/" + shown_name(name)

    def _splice(self, data: bytes, start: i64, end: i64, replacement: bytes) -> None:
        self._parts.append(data[self._copied : start])
        self._parts.append(replacement)
        self._copied = end
        if len(self._parts) > self._folded + LOOSE_PARTS:
            self._folded = fold(self._parts, self._folded)
