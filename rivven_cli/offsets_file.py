"""Reads and writes Kafka's offsets file: the CSV of `kafka-consumer-groups --export` and `--from-file`.

A row is `topic,partition,offset`. Kafka's export of several groups has the group's name before that.
A row that is left out would keep its partition from being reset, so every doubtful line is refused.
"""

from __future__ import annotations

import csv
import re
from collections.abc import Iterator, Mapping
from io import BufferedIOBase
from typing import NamedTuple

import click

from rivven_cli.output import warn
from rivven_cli.produce.csv_header import SEPARATOR_LINE, guess_separator
from rivven_cli.produce.lines import blocks_of_lines
from rivven_client.types import PartitionByName

_HEADER = ["topic", "partition", "offset"]
_NUMBER = re.compile(r"([0-9]{1,19})(?:[.,]00?)?")
"""Three zeros are no decimals: `1.000` may mean a thousand."""
_DATE_OR_TIME = re.compile(
    r"\b(?:20\d\d-\d\d-\d\d(?:T[\d:]+Z?)?|\d\d?[./]\d\d?[./]20\d\d|\d\d?(?::\d\d){1,2})\b|(?<=[a-z] )20\d\d$"
)


class _Line(NamedTuple):
    where: str
    cells: list[str]
    """Without the empty cells at the end, which spreadsheets add."""
    is_padded: bool

    @property
    def is_header(self) -> bool:
        return [cell.strip().lower() for cell in self.cells[-3:]] == _HEADER


def format_offsets(offsets: Mapping[PartitionByName, int]) -> str:
    """Returns the text of an offsets file. A topic's name has no character that CSV must quote."""
    return "".join(
        f"{topic},{partition},{offset}\n" for (topic, partition), offset in sorted(offsets.items())
    )


def read_offsets(stream: BufferedIOBase, name: str, group: str) -> dict[PartitionByName, int]:
    """Returns the offsets that a file has for a group. Raises UsageError if it has none, or a wrong row."""
    rows = [line for line in _without_titles(list(_read_lines(stream, name))) if not line.is_header]
    has_both_forms = {3, 4} <= {len(row.cells) for row in rows}
    offsets: dict[PartitionByName, int] = {}
    for row in rows:
        (topic, partition), offset = _parse_row(row)
        if has_both_forms:
            _refuse_doubtful_form(row)
        if len(row.cells) == 4 and row.cells[0] != group:
            continue
        if offsets.setdefault((topic, partition), offset) != offset:
            raise click.UsageError(
                f"{row.where}: an earlier line has another offset for {topic}-{partition}."
            )
    if not offsets:
        raise click.UsageError(f"{name} has no offsets for the group {group}.")
    return offsets


def _parse_row(row: _Line) -> tuple[PartitionByName, int]:
    if len(row.cells) not in (3, 4) or not row.cells[0]:
        raise click.UsageError(f"{row.where}: write TOPIC,PARTITION,OFFSET or GROUP,TOPIC,PARTITION,OFFSET.")
    topic, *numbers = (cell.strip() for cell in row.cells[-3:])
    partition, offset = map(_NUMBER.fullmatch, numbers)
    if not (topic and partition and offset):
        raise click.UsageError(
            f"{row.where}: a topic, and a partition and an offset in digits, are needed,"
            " in this order and as the last columns."
        )
    if not topic.isprintable():
        raise click.UsageError(f"{row.where}: {topic!r} cannot be the name of a topic.")
    return (topic, int(partition[1])), int(offset[1])


def _refuse_doubtful_form(row: _Line) -> None:
    """`orders,0,1,200` looks like a row of another group, and `billing,7,0,` like one without a group."""
    has_fourth_cell = len(row.cells) == 4 or row.is_padded
    if has_fourth_cell and _NUMBER.fullmatch(row.cells[1].strip()):
        raise click.UsageError(f"{row.where}: name the group in all rows, or in none.")


def _without_titles(lines: list[_Line]) -> list[_Line]:
    """Returns the lines from the first one that is no title, and warns of each title."""
    for index, line in enumerate(lines):
        if not _is_title(line, lines[index + 1 :]):
            return lines[index:]
        warn(f"{line.where} is skipped as a title")
    return []


def _is_title(line: _Line, below: list[_Line]) -> bool:
    """Whether a line above the rows is prose, and cannot be a row that has lost a cell or a separator."""
    first, *others = line.cells
    if first.startswith("# ") and len(line.cells) != 4:  # A group's name may begin like a comment.
        return True
    if len(others) > 1 or not all(cell.startswith(" ") for cell in others):
        return False
    text = _DATE_OR_TIME.sub("", "".join(line.cells).strip())
    if re.search(r"\d", text):
        return False
    if len(text.split()) > 1:
        return not others or " " in first.strip()
    # One word may be a topic whose numbers are missing, unless a header follows, or no name is like it.
    is_above_header = bool(below) and below[0].is_header
    names_are_lower_case = not any(row.cells[0][:1].isupper() for row in below)
    return is_above_header or (text.istitle() and names_are_lower_case)


def _read_lines(stream: BufferedIOBase, name: str) -> Iterator[_Line]:
    """Yields each line that is not empty, in whatever way the file was saved."""
    separator = ""
    lines = (line for block in blocks_of_lines(stream) for line in block)
    for number, line in enumerate(lines, 1):
        where = f"{name}, line {number}"
        if b"\0" in line:
            raise click.UsageError(f"{where} has a NUL character: save the file as CSV in UTF-8.")
        try:
            text = line.decode()
            if number == 1 and (told := SEPARATOR_LINE.fullmatch(text)):
                separator = told[1]
                continue
            cells = next(csv.reader([text], delimiter=separator or guess_separator(text), strict=True), [])
        except ValueError, csv.Error:
            raise click.UsageError(f"{where} is not a row of CSV in UTF-8.") from None
        width = len(cells)
        while cells and not cells[-1].strip():
            cells.pop()
        if cells:
            yield _Line(where, cells, is_padded=len(cells) < width)
