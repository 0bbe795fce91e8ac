"""Shared parts of the built-in PII patterns: the type `Spelling`, separators, and tests of a match's
surroundings.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Final, NamedTuple

Check = Callable[[bytes, int, int], int]
"""Verifies a regex match, given the text and the match's start and end. Returns the end of the personal data,
or 0 for a false positive.

The personal data may end before the match does, because a regex cannot tell a number's last group from the
next number. A check reads a bounded part of the text, so that the time stays linear.
"""


class Form(NamedTuple):
    """A regex in three parts that follow each other, so that each of its matches contains one of `core`.

    The prefilter runs all patterns as one automaton, and looks only for their cores. With whole regexes that
    may begin at any digit or letter, its states outgrow RE2's cache, and it becomes forty times slower.
    Where a regex is divided changes only the speed, never what is found.
    """

    lead: str
    core: str
    tail: str = ""


class Spelling:
    """One way of writing a kind of personal data: whatever matches one of `forms` and passes `check`.

    A plain regex is its own core. If it has a group, the group is the value and the rest is its label.
    """

    def __init__(self, *forms: Form | str, check: Check) -> None:
        divided = [Form("", form) if isinstance(form, str) else form for form in forms]
        self.regex = "|".join("".join(f"(?:{part})" for part in form if part) for form in divided)
        self.core = "|".join(form.core for form in divided)
        self.check = check


# Web pages and word processors put these in place of a space or a hyphen.
SPACES: Final = r" \x{a0}\x{2002}-\x{200b}\x{202f}\x{2060}\x{3000}"
DASHES: Final = r"\-\x{2010}-\x{2015}\x{2212}"
GAP: Final = rf"(?:[\s{SPACES}]{{1,2}}|[{SPACES}]?[{DASHES}][{SPACES}]?)"
AFTER_LABEL: Final = rf"""[\s{SPACES}.:=#"'_-]{{0,5}}"""

_REACH: Final = 40
_ALPHANUMERIC: Final = bytes(byte for byte in range(256) if bytes([byte]).isalnum())
_GROUP: Final = re.compile(rb"[0-9A-Za-z]+")
_NO_DIGITS: Final = bytes(byte for byte in range(256) if not 48 <= byte <= 57)
_HEX_DIGITS: Final = b"0123456789abcdefABCDEF"
_UUID: Final = re.compile(rb"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}", re.IGNORECASE)
_JOINED_BEFORE: Final = re.compile(rb"(?:[0-9A-Za-z][-_]?|\d(?:[ ./:]|[\x80-\xff]{2,3}))\Z")
_JOINED_AFTER: Final = re.compile(rb"[0-9A-Za-z_]|[-./:]\d| \d+(?![\d:/]| ?[A-Za-z])")


def text_before(text: bytes, start: int, size: int = 1) -> bytes:
    return text[max(0, start - size) : start]


def digits_of(text: bytes) -> bytes:
    return text.translate(None, _NO_DIGITS)


def alphanumeric_run_ends(text: bytes, start: int, end: int) -> list[int]:
    """Returns the end position of each run of letters and digits in `text[start:end]`, the last one first."""
    return [group.end() for group in _GROUP.finditer(text, start, end)][::-1]


def rest_of_word(text: bytes, start: int, end: int) -> tuple[bytes, bytes]:
    """The letters and digits that touch the match on its left and on its right."""
    left, right = text_before(text, start, _REACH), text[end : end + _REACH]
    return left[len(left.rstrip(_ALPHANUMERIC)) :], right[: len(right) - len(right.lstrip(_ALPHANUMERIC))]


def is_hex(word: bytes) -> bool:
    return not word.strip(_HEX_DIGITS)


def is_within_number(text: bytes, start: int, end: int) -> bool:
    """Whether more digits belong to the match, also before a decimal point."""
    previous = text_before(text, start)
    if previous == b".":
        previous = text_before(text, start - 1)
    return (previous.isdigit() and text[start : start + 1].isdigit()) or text[end : end + 1].isdigit()


def is_within_uuid(text: bytes, start: int, end: int) -> bool:
    found = _UUID.search(text, max(0, end - 36), start + 36)
    return found is not None and found.start() <= start and end <= found.end()


def stands_alone(text: bytes, start: int, end: int) -> bool:
    """Whether the match is no part of an identifier or of a row of numbers."""
    return not (
        _JOINED_BEFORE.search(text_before(text, start, 4)) or _JOINED_AFTER.match(text, end, end + _REACH)
    )
