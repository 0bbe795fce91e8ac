"""Reads numbers whose digits are written in groups, as in `4.711` and `+49 170 1234567`.

The *digits* of such a number are what is left without its separators and the zeros in front. Groups of
thousands count at any length. Other groups count only from the length of a phone number, so that a price of
47.11 has nothing to do with 4711. This module does no I/O.
"""

from __future__ import annotations

import re
from collections.abc import Iterator

TRUNK_PREFIX = "(0)"
"""It is not a part of the number in `+49 (0)170 1234567`."""

_THOUSANDS_DIGITS_MIN = 4
_PHONE_DIGITS_MIN = 7
_DIGITS_MAX = 24

_BLANKS = " \u00a0\u2009\u202f"
_SEPARATED_THREE = re.compile(rf"([.,'\u2019{_BLANKS}])[0-9]{{3}}")
_THOUSANDS = re.compile(
    rf"(?<![0-9])(?<![0-9][.,])([1-9][0-9]{{0,2}}{_SEPARATED_THREE.pattern}(?:\2[0-9]{{3}})*)"
    r"(?:(?!\2)[.,]0+)?(?![.,]?[0-9])"
)
_GROUPS = re.compile(rf"[0-9]+(?:[{_BLANKS}()./\-\u2010-\u2013]{{1,3}}[0-9]+)*")
_PHONE_NUMBER = re.compile(rf"\(?\+?{_GROUPS.pattern}")
_DATE_OR_FRACTION = re.compile(r"[0-9]{4}-[0-9]{2}-[0-9]{2}(?![0-9])|[0-9]+\.[0-9]+$")
_GROUP = re.compile(r"[0-9]+")


def digits_of(identifier: str) -> str | None:
    """Returns the digits of an identifier that is a number, and long enough to be written in groups."""
    if thousands := _THOUSANDS.fullmatch(identifier):
        return _digits(thousands[1])
    if not _PHONE_NUMBER.fullmatch(identifier) or _DATE_OR_FRACTION.match(identifier):
        return None
    digits = _digits(identifier)
    shortest = _THOUSANDS_DIGITS_MIN if identifier.isdigit() else _PHONE_DIGITS_MIN
    return digits if shortest <= len(digits) <= _DIGITS_MAX else None


def digit_runs_in(text: str, digits_max: int) -> list[str]:
    """Returns the digits of each number that a text may hold. It may skip those of more than `digits_max`."""
    if text.isdigit():
        return [text.lstrip("0")]
    runs = list(_phone_numbers_in(text)) if digits_max >= _PHONE_DIGITS_MIN else []
    if _SEPARATED_THREE.search(text):  # This part is far quicker to look for than the whole.
        runs += [_digits(thousands[1]) for thousands in _THOUSANDS.finditer(text)]
    return runs


def _phone_numbers_in(text: str) -> Iterator[str]:
    for run in _GROUPS.findall(text.replace(TRUNK_PREFIX, " ")):
        if len(run) < _PHONE_DIGITS_MIN or _DATE_OR_FRACTION.match(run):
            continue
        # The last groups may belong to what follows the number.
        digits = ""
        for group in _GROUP.findall(run):
            digits = (digits + group).lstrip("0")
            if len(digits) > _DIGITS_MAX:
                break
            if len(digits) >= _PHONE_DIGITS_MIN:
                yield digits


def is_same_phone_number(text: str, identifier: str) -> bool:
    """Whether both are one international number. Without a `+`, `12-34567` and `123-4567` may differ."""
    return _is_international(text) and _is_international(identifier) and _digits(text) == _digits(identifier)


def is_one_grouped_number(text: str) -> bool:
    """Whether all of a text is one number, so that none of its groups is a number of its own."""
    return _is_international(text) or _THOUSANDS.fullmatch(text) is not None


def _is_international(text: str) -> bool:
    if not text.startswith("+") or _DATE_OR_FRACTION.match(text, 1):
        return False
    return _PHONE_NUMBER.fullmatch(text) is not None


def _digits(number: str) -> str:
    return "".join(_GROUP.findall(number.replace(TRUNK_PREFIX, ""))).lstrip("0")
