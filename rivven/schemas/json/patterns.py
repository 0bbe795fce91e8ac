"""Rewrites a pattern of ECMA-262, the dialect of JSON Schema, into one that jsonschema-rs reads alike.

The library refuses some valid patterns, and beside lookaround it reads `\\d` and `\\w` as Unicode's classes.
What is not valid ECMA-262 stays as it is, so that the library refuses it.
"""

from __future__ import annotations

import re
from typing import Final

_UNROLLED_MAX: Final = 10_000
"""The largest repetition count that the linear engine may unroll. A larger one forces backtracking."""

_LAST: Final = 0x10FFFF
_ANY: Final = rf"\x00-\u{{{_LAST:x}}}"
_CLASSES: Final = {
    r"\d": "0-9",
    r"\D": rf"\x00-\x2f\x3a-\u{{{_LAST:x}}}",
    r"\w": "0-9A-Z_a-z",
    r"\W": rf"\x00-\x2f\x3a-\x40\x5b-\x5e\x60\x7b-\u{{{_LAST:x}}}",
}
_CONTROLS: Final = {"b": 8, "t": 9, "n": 10, "v": 11, "f": 12, "r": 13}
_ESCAPE: Final = (
    r"\\u[dD][89abAB][0-9a-fA-F]{2}\\u[dD][c-fC-F][0-9a-fA-F]{2}|\\u[0-9a-fA-F]{4}|\\x[0-9a-fA-F]{2}"
    r"|\\[uxpP]\{[\w= ^-]{1,80}\}|\\c[A-Za-z]|\\0[0-7]{0,2}|\\."
)
_COUNT: Final = re.compile(r"\{(?:[0-9]+,)?([0-9]+),?\}")
_TOKEN: Final = re.compile(
    r"\[(?:[^\]\\]|\\.)*+\]?|\(\?<[\w$]++>|\\k<[\w$]++>|\(\?|\\[1-9][0-9]*|\{[0-9]++(?:,[0-9]*+)?\}|"
    rf"{_ESCAPE}|.",
    re.DOTALL,
)
_MEMBER: Final = re.compile(rf"\\[1-3][0-7]{{0,2}}|\\[4-7][0-7]?|{_ESCAPE}|.", re.DOTALL)


def translate_pattern(pattern: str) -> str:
    """Rewrite a JSON Schema pattern, which has JavaScript's syntax, for the validator's regex engine."""
    tokens = _TOKEN.findall(pattern)
    groups = [token for token in tokens if token == "(" or token.startswith("(?<")]  # noqa: S105
    numbers = {group[3:]: number for number, group in enumerate(groups, 1)}
    parts: list[str] = []
    for text in tokens:
        if text.startswith("["):
            text = _translate_character_class(text)
        elif text in _CLASSES:
            # In JavaScript, \d and \w match only ASCII.
            text = f"[{_CLASSES[text]}]"
        elif text.startswith("(?<"):
            # Named groups become numbered ones, and so do the references to them.
            text = "("
        elif text.startswith(r"\k<") and text[3:] in numbers:
            text = rf"(?:\{numbers[text[3:]]})"
        elif count := _COUNT.fullmatch(text):
            if parts and int(count[1][:12]) > _UNROLLED_MAX and parts[-1][0] in "[.\\":
                # The lookahead changes no match, but selects the backtracking engine.
                parts[-1] = f"(?:(?={parts[-1]}){parts[-1]})"
        elif text in ("{", "}", "]") or re.match(r"\\[^b1-9]", text):
            code = _code_point(text)
            text = text if code is None else _format_range(code, code, alone=True)
        parts.append(text)
    return "".join(parts)


def _translate_character_class(text: str) -> str:
    negated = text.startswith("[^")
    members = _MEMBER.findall(text[1 + negated :])
    if members[-1:] != ["]"]:
        return text
    codes, parts, at = [*map(_code_point, members[:-1]), None, None], [], 0
    while at < len(members) - 1:
        first, last = codes[at], codes[at + 2]
        if first is None:
            parts.append(_CLASSES.get(members[at], members[at]))
        elif members[at + 1] == "-" and last is not None:
            parts.append(_format_range(first, last))
            at += 2
        else:  # A hyphen beside a class, as in `[\w-.]`, is a literal hyphen.
            parts.append(_format_range(first, first))
        at += 1
    inner = "".join(parts)
    return f"[{'^' * negated}{inner}]" if inner else f"[{'^' * (not negated)}{_ANY}]"


def _code_point(text: str) -> int | None:
    """Returns the code point that a character or an escape in a regex stands for. None for the escape of a
    character class, or of an unknown letter.
    """
    if len(text) == 1:
        return ord(text)
    kind, rest = text[1], text[2:]
    if kind in "ux" and re.fullmatch(r"[0-9a-fA-F]+|\{[0-9a-fA-F]+\}", rest):
        return int(rest.strip("{}"), 16)
    if kind == "u" and "\\" in rest:
        return ord(bytes.fromhex(rest.replace(r"\u", "")).decode("utf-16-be"))
    if kind == "c" and rest:
        return ord(rest) % 32
    if kind in "01234567":
        return int(text[1:], 8)
    return _CONTROLS.get(kind) if kind.isascii() and kind.isalnum() else ord(kind)


def _format_range(first: int, last: int, *, alone: bool = False) -> str:
    """Format a range of code points for use inside a regex character class, or with `alone` outside one.
    Surrogates are left out.
    """
    if first <= last:
        first, last = (
            0xE000 if 0xD800 <= first < 0xE000 else first,
            0xD7FF if 0xD800 <= last < 0xE000 else last,
        )
        if first > last:
            return f"[^{_ANY}]" * alone
    return rf"\u{{{first:x}}}" + rf"-\u{{{last:x}}}" * (first != last)
