"""The built-in pattern for telephone numbers. It recognizes them by their format and labels, not by numbering
plans.
"""

from __future__ import annotations

import re
from typing import Final

from rivven.rules.pii_common import (
    AFTER_LABEL,
    DASHES,
    SPACES,
    Form,
    Spelling,
    alphanumeric_run_ends,
    digits_of,
    is_within_number,
    stands_alone,
    text_before,
)

_DIGITS_MAX: Final = 15
_EXTENSION: Final = re.compile(rb"(?:x|,? ?ext\.? ?| x)\d{1,6}\b", re.IGNORECASE)
_DATE: Final = re.compile(rb"\d\d?([-./ ])\d\d?\1(?:19|20)\d\d\b|(?:19|20)\d\d([-./])[01]\d\2[0-3]\d\b")
_TIME_ZONE: Final = re.compile(rb":\d\d \+1[0-4][0345][05] ")
# Coordinates and amounts. Registrars write North American numbers with one dot.
_DECIMAL: Final = re.compile(rb"(?!\+1\.[2-9]\d{9}\Z)\+?\d+\.\d+")
_CENTS: Final = re.compile(rb"\+\d{8,9}\.\d\d\b")
_WHOLE_BEFORE_PATH: Final = re.compile(rb"\+\d{10,15}(?=[./])")


def _end_with_extension(text: bytes, end: int) -> int:
    extension = _EXTENSION.match(text, end)
    return extension.end() if extension else end


def _match_digits(text: bytes, start: int, end: int, digits_min: int) -> int:
    for stop in alphanumeric_run_ends(text, start, end):
        if digits_min <= len(digits_of(text[start:stop])) <= _DIGITS_MAX:
            return 0 if is_within_number(text, start, stop) else _end_with_extension(text, stop)
    return 0


def _match_phone(text: bytes, start: int, end: int) -> int:
    if text.startswith(b"+", start):
        if text_before(text, start).isdigit() or _TIME_ZONE.match(
            text, max(0, start - 4)
        ):  # a sum, or a time
            return 0
        if _CENTS.match(text, start):
            return 0
        if whole := _WHOLE_BEFORE_PATH.match(text, start, end):
            end = whole.end()
    return _match_digits(text, start, end, 8)


def _match_dotted_phone(text: bytes, start: int, end: int) -> int:
    """Check an international number with dots or slashes, which also occur in decimals, amounts and paths."""
    decimal = _DECIMAL.match(text, start, end)
    if decimal and not text.startswith(b".", decimal.end(), end):
        return 0
    return _match_phone(text, start, end) if len(digits_of(text[start:end])) >= 10 else 0


def _match_national_phone(text: bytes, start: int, end: int) -> int:
    """Check a number without a plus or a label: it must stand alone and have a usual length."""
    digits = digits_of(text[start:end])
    lengths = range(11, 18) if digits.startswith(b"00") else range(10, 13)
    stop = _end_with_extension(text, end)
    if len(digits) not in lengths or _DATE.match(text, start):
        return 0
    return stop if stands_alone(text, start, stop) else 0


def _match_labelled_phone(text: bytes, start: int, end: int) -> int:
    if _DATE.match(text, start) or (text[end : end + 1].isalpha() and not _EXTENSION.match(text, end)):
        return 0
    return _match_digits(text, start, end, 7)


_SPACE: Final = f"[{SPACES}]"
_DASH: Final = f"[{DASHES}]"
_BREAK: Final = f"[{SPACES}{DASHES}]"
_BREAK_OR_DOT: Final = f"[{SPACES}{DASHES}.]"
_BETWEEN: Final = f"[{SPACES}{DASHES}()]{{0,3}}"
_DIGIT: Final = rf"(?:(?:{_BETWEEN}|\.|{_SPACE}?/{_SPACE}?)\d)"
_LABEL: Final = (
    r"(?i:\b(?:(?:tele|cell|mobile)?phone|t[eé]l(?:[eé]phone|[eé]fono?)?|mobile|fax|whatsapp)"
    rf"(?:{AFTER_LABEL}(?:number|no|nr|is)){{0,2}}"
    r"|\b(?:call|text|ring|reach|contact) (?:me|us|him|her|them) (?:at|on))"
)

_LONG_DISTANCE: Final = f"(?:1{_BREAK_OR_DOT})?"
_SUBSCRIBER: Final = rf"[2-9]\d\d{_BREAK_OR_DOT}\d{{4}}"
_DIALLED_CODE: Final = rf"00?[1-9]\d{{0,3}}(?:{_SPACE}\d)?"
_GROUP: Final = rf"(?:{_SPACE}\d{{2,8}})"

PHONE: Final = (
    Spelling(
        rf"(?:\(\+[1-9]\d{{0,2}}\){_BREAK}?\d|\+[1-9])(?:{_BETWEEN}\d){{6,14}}",
        rf"(?:\(\d{{3}}\){_BREAK}?|\d{{3}}[{DASHES}.])\d{{3}}{_BREAK_OR_DOT}\d{{4}}",
        check=_match_phone,
    ),
    Spelling(
        rf"\+[1-9]{_DIGIT}{{0,5}}(?:\.|{_SPACE}?/{_SPACE}?)\d{_DIGIT}{{3,12}}",
        check=_match_dotted_phone,
    ),
    Spelling(
        # North America, with its long-distance prefix or with spaces
        Form(_LONG_DISTANCE, rf"\([2-9]\d\d\){_BREAK}?{_SUBSCRIBER}"),
        Form(rf"{_LONG_DISTANCE}[2-9]\d\d", f"{_BREAK_OR_DOT}{_SUBSCRIBER}"),
        # 0 before the area code, or 00 before the country code. One short group would also be the hour
        # behind a date.
        Form(_DIALLED_CODE, f"{_GROUP}{{2}}", f"{_GROUP}{{0,3}}"),
        Form(_DIALLED_CODE, rf"{_SPACE}\d{{4,8}}"),
        Form(rf"(?:00[1-9]\d{{0,2}}{_DASH}\d|0[1-9])\d{{0,2}}", rf"{_DASH}\d{{3,4}}{_DASH}\d{{4}}"),
        Form("0[1-9]", r"(?:\.\d\d){4}"),
        r"07[1-57-9]\d{8}",
        # an area code in brackets
        rf"\(\d{{2,5}}\){_SPACE}?\d{{3,8}}(?:{_BREAK}\d{{2,4}}){{0,3}}",
        check=_match_national_phone,
    ),
    Spelling(rf"{_LABEL}{AFTER_LABEL}(\(?(?:\+ ?)?\d{_DIGIT}{{6,16}})", check=_match_labelled_phone),
)
