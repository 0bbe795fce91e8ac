"""Splits a policy file into statements and records the line of each.

Every policy ends with a semicolon, which otherwise occurs only in strings and comments. A comment ends with a
line feed or a carriage return. All further parsing is left to Cedar.
"""

from __future__ import annotations

import re
from typing import NamedTuple

# Matches blanks and comments, a string with its escapes, the end of a statement, or a run of other text.
_TOKEN = re.compile(
    r'(?P<gap>\s+|//[^\r\n]*)|(?P<string>"(?:[^"\\]|\\.)*"?)|(?P<end>;)|(?P<rest>[^\s";/]+|/)', re.DOTALL
)

_LINE_END = re.compile(r"\r\n|\r|\n")


class Statement(NamedTuple):
    """The source text of one Cedar policy, with its first line (counted from 1) and its offset in
    the file.
    """

    text: str
    line: int
    start: int


def split_statements(text: str) -> list[Statement]:
    """The statements of a file in order; what follows the last semicolon is one too, for the parser to
    refuse.
    """
    found: list[Statement] = []
    start: int | None = None
    for token in _TOKEN.finditer(text):
        kind = token.lastgroup
        if kind == "gap":
            continue
        if start is None:
            start = token.start()
        if kind == "end":
            found.append(_statement(text, start, token.end()))
            start = None
    if start is not None:
        found.append(_statement(text, start, len(text)))
    return found


def line_of(text: str, at: int) -> int:
    """Returns the number of the line, counted from 1, that contains an offset in a text."""
    return len(_LINE_END.findall(text, 0, at)) + 1


def _statement(text: str, start: int, end: int) -> Statement:
    return Statement(text[start:end], line_of(text, start), start)
