"""Tells whether a piece of a text stands for itself, or is a part of a longer address, token or number.

`ann@example.com` is whole in `Ann <ann@example.com>`, and 4711 in `customer-4711`. They are not in
`mary-ann@example.com` and `ab4711cd`, which may be somebody else's. No rule can tell the first of these from
a key `customer-ann@example.com`, so in doubt a piece is not whole. This module does no I/O.
"""

from __future__ import annotations

import re
from unicodedata import category

from rivven_client.erasure.digit_groups import is_one_grouped_number

UNSPACED = "\u3040-\u30ff\u3400-\u9fff"
"""The scripts that have no blanks between words. Each of their characters is a word."""

_ADDRESS_MAX = 254
"""The longest e-mail address, and so the farthest that anything around a piece is read."""
_ALPHANUMERIC = rf"[^\W_{UNSPACED}]"
_HYPHENS = r"\-\u00ad\u2010\u2011"
_QUOTES = "'`\u2019"
_NAME_SIGNS = rf"._+%&!#$*?^~{_HYPHENS}"
"""The signs in the name of an address. It may also have `=`, `/` and `|`, but these nearly always separate
it from something else, as in `/users?to=ann@example.com`."""

_IS_ALPHANUMERIC = re.compile(_ALPHANUMERIC)
# These two read the text before a piece, backwards.
_MORE_OF_NAME = re.compile(rf"[{_QUOTES}]*(?:{_ALPHANUMERIC}|[@{_NAME_SIGNS}])")
_NAME_AND_AT = re.compile(rf"(?:{_ALPHANUMERIC}|[.{_HYPHENS}])*@\w")
_MORE_OF_DOMAIN = re.compile(rf"[._@{_HYPHENS}]+\w")
_AT_AND_DOMAIN = re.compile(rf"(?:{_ALPHANUMERIC}|[{_NAME_SIGNS}{_QUOTES}])*@\w")


def is_whole_word(text: str, start: int, end: int) -> bool:
    """Whether the piece from `start` to before `end` stands for itself. A number may have zeros in front."""
    piece = text[start:end]
    backwards = text[max(0, start - _ADDRESS_MAX) : start][::-1]
    onwards = text[end : end + _ADDRESS_MAX]
    if piece.isdigit():
        backwards = backwards.lstrip("0")
    if _are_joined(piece[0], backwards[:1]) or _are_joined(piece[-1], onwards[:1]):
        return False
    if "@" in piece[1:]:
        return not _MORE_OF_NAME.match(backwards) and not _MORE_OF_DOMAIN.match(onwards)
    if _AT_AND_DOMAIN.match(onwards) or _NAME_AND_AT.match(backwards):
        return False
    if len(text) > _ADDRESS_MAX:
        return True
    has_other_digits = any(map(str.isdigit, backwards + onwards))
    return not (has_other_digits and is_one_grouped_number(text))


def _are_joined(edge: str, neighbour: str) -> bool:
    """Whether the character beside a piece continues it: a letter, a digit or an accent."""
    if not neighbour or not _IS_ALPHANUMERIC.match(edge):
        return False
    return _IS_ALPHANUMERIC.match(neighbour) is not None or category(neighbour).startswith("M")
