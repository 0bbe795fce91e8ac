"""Finds the header of a CSV text, and the separator of its cells.

Spreadsheets and reports put a title above the table. A title is a row with one cell above a row that names
several columns. A file with one column begins in the same way if its first value has a comma, so a title is
skipped only on further evidence. Without any, the user names the header's line.
"""

from __future__ import annotations

import csv
import re
from collections.abc import Iterator

import click

from rivven_cli.output import warn

COLUMN_NAME = re.compile(r"[^\W\d][\w .()/%#€$\ufffd-]{0,60}")
SEPARATOR_LINE = re.compile(r'"?sep=(.)"?')
COMMENT_MARKS = ("#", "```")
HEADER_LINE_HINT = "if the header is in another line, name that with --header-line"

_SEARCHED_LINES = 100


def guess_separator(header: str) -> str:
    return max("\t;,|", key=re.sub(r'"[^"]*"', "", header).count)


def from_header_line(blocks: Iterator[list[bytes]], name: str, header_line: int) -> Iterator[list[bytes]]:
    """Passes the lines through, with those above the header emptied, so that all keep their numbers.

    Raises UsageError.
    """
    above = header_line - 1
    for lines in blocks:
        if 0 <= above < len(lines) and not any(_split_cells(_to_text(lines[above]), "")):
            raise click.UsageError(f"{name}, line {header_line}: --header-line names an empty line.")
        skipped = lines[: max(0, above)]
        kept = [line if SEPARATOR_LINE.fullmatch(_to_text(line)) else b"" for line in skipped]
        yield kept + lines[len(skipped) :]
        above -= len(lines)
    if above >= 0:
        raise click.UsageError(f"{name} ends before line {header_line}, which --header-line names.")


def without_title(blocks: Iterator[list[bytes]], name: str) -> Iterator[list[bytes]]:
    """Passes the lines through, with a title above the header emptied. Raises UsageError."""
    held: list[bytes] = []
    for lines in blocks:
        held += lines
        if len(held) >= _SEARCHED_LINES or not _Beginning(held).needs_more_rows():
            break
    if (title := _Beginning(held).find_title(name)) is not None:
        warn(f"{name}: line {title + 1} is skipped as a title; --header-line names the header's line")
        held[title] = b""
    if held:
        yield held
    yield from blocks


class _Beginning:
    """The first three rows of a CSV text that are not empty, each with the index of its line."""

    def __init__(self, lines: list[bytes]) -> None:
        self._indexes: list[int] = []
        self._rows: list[list[str]] = []
        separator = ""
        for index, line in enumerate(map(_to_text, lines[:_SEARCHED_LINES])):
            if not self._rows and (told := SEPARATOR_LINE.fullmatch(line)):
                separator = told[1]
            elif any(cell.strip() for cell in _split_cells(line, separator)):
                self._indexes.append(index)
                self._rows.append(_split_cells(line, separator))
                if len(self._rows) == 2:
                    separator = separator or guess_separator(line)
                if len(self._rows) == 3:
                    break

    def needs_more_rows(self) -> bool:
        if len(self._rows) < 2:
            return not self._rows or self._begins_with_one_cell()
        return len(self._rows) == 2 and self._may_have_title()

    def find_title(self, name: str) -> int | None:
        """Returns the index of the title's line, or None. Raises UsageError if that cannot be told."""
        if not self._may_have_title():
            return None
        first, header, *data = self._rows
        is_padded = len(first) > 1
        is_set_apart = self._indexes[1] > self._indexes[0] + 1
        is_above_values = any(len(row) == len(header) and not _are_names(row) for row in data)
        if is_padded or is_set_apart or is_above_values:
            return self._indexes[0]
        one, other = (index + 1 for index in self._indexes[:2])
        raise click.UsageError(
            f"{name}, line {one}: this may be a title, or the name of the only column. "
            f"Give --header-line {other} for a title, and --header-line {one} otherwise."
        )

    def _begins_with_one_cell(self) -> bool:
        first = self._rows[0]
        return sum(map(bool, first)) == 1 and not first[0].startswith(COMMENT_MARKS)

    def _may_have_title(self) -> bool:
        if len(self._rows) < 2 or not self._begins_with_one_cell():
            return False
        first, second = self._rows[:2]
        # Below a single cell, a space after a comma is a sign of prose, as in `Smith, John`.
        names = [cell.strip() if len(first) > 1 else cell for cell in second if cell]
        return len(set(names)) == len(names) > 1 and _are_names(names)


def _are_names(cells: list[str]) -> bool:
    return all(map(COLUMN_NAME.fullmatch, filter(None, cells)))


def _split_cells(line: str, separator: str) -> list[str]:
    """Returns the cells of one line. A line that is no whole row counts as one cell."""
    try:
        return next(csv.reader([line], delimiter=separator or guess_separator(line), strict=True), [])
    except csv.Error:
        return [line]


def _to_text(line: bytes) -> str:
    return line.decode(errors="replace")
