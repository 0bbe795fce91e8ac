"""Reads JSON and CSV documents piece by piece as records for `rivven produce`, and warns if line-based
input looks like such a document."""

from __future__ import annotations

import codecs
import csv
import json
import re
from collections.abc import Iterator

import click

from rivven_cli.output import warn
from rivven_cli.produce.csv_header import (
    COLUMN_NAME,
    COMMENT_MARKS,
    HEADER_LINE_HINT,
    SEPARATOR_LINE,
    from_header_line,
    guess_separator,
    without_title,
)
from rivven_cli.produce.lines import LINE_BYTES_MAX

_SNIFFED_BYTES = 4 * 1024 * 1024
_STRING = r'"[^"\\]*+(?:\\.[^"\\]*+)*+"'
_STRING_OR_SPACE = re.compile(rf"({_STRING})|[ \t\r\n]+")
_SPACE = re.compile(r"[ \t\r\n\x1a\ufeff]*")
"""Matches what may stand between JSON values: white space, a byte-order mark, and the end-of-file mark
Ctrl-Z.
"""
_NUMBER_MAY_GO_ON = re.compile(r"[0-9.eE+-]*\Z")
_DECODER = json.JSONDecoder(parse_int=str, parse_float=str)


def with_format_warning(blocks: Iterator[list[bytes]], name: str, *, keyed: bool) -> Iterator[list[bytes]]:
    """Passes the lines through, and warns first if they begin like JSON or, unless `keyed`, like CSV."""
    head: list[str] = []
    held: list[list[bytes]] = []
    for lines in blocks:
        filled = [line for line in lines[:100] if line.strip()][:2]
        head += [line[:_SNIFFED_BYTES].decode(errors="replace") for line in filled]
        held.append(lines)
        if filled and len(head) == 1:  # The second line tells more, unless the input pauses first.
            continue
        if _warn_of_format(head, name, keyed) or len(head) > 1:
            break
        yield from held
        held = []
    else:
        _warn_of_format(head, name, keyed)
    yield from held
    yield from blocks


def _warn_of_format(head: list[str], name: str, keyed: bool) -> bool:
    notice = head and (_json_notice(head) or (not keyed and _csv_notice(head, name)))
    if notice:
        warn(f"{name} {notice}; --input-format lines keeps the lines without this warning")
    return bool(notice)


def _json_notice(head: list[str]) -> str:
    first = head[0].strip()
    if not first.startswith(("[", "{")):
        return ""
    try:
        _DECODER.decode(first)
    except RecursionError:
        return ""
    except json.JSONDecodeError as error:
        if len(head[0]) < _SNIFFED_BYTES // 4:  # A longer line may have been truncated for this check.
            fragments = "looks like JSON over several lines, and each line becomes a record of its own"
            cure = "--input-format json writes whole values, and each element of an array"
            return f"{fragments}: {cure}" if error.pos >= len(first) else ""
    if first.startswith("[") and len(head) == 1:
        return "looks like a JSON array, and becomes one record: --input-format json writes each element"
    return ""


def _csv_notice(head: list[str], name: str) -> str:
    if not (name.lower().endswith((".csv", ".tsv")) or SEPARATOR_LINE.fullmatch(head[0])):
        try:
            columns, *rows = csv.reader(head, delimiter=guess_separator(head[0]))
        except csv.Error:
            return ""
        named = len(set(columns)) == len(columns) > 1 and all(
            map(COLUMN_NAME.fullmatch, filter(None, columns))
        )
        if not (named and rows and len(rows[0]) == len(columns)):
            return ""
    return (
        "looks like CSV, and each line becomes a record, the header too: "
        "--input-format csv writes each row as a JSON object"
    )


class _JsonText:
    """Splits JSON input into values as it arrives, and buffers the text of a value that is still
    incomplete."""

    def __init__(self) -> None:
        self.rest = ""
        self.lines_before = 0
        """The number of line ends before `rest`."""
        self.state = "outside"
        """The parser's position: outside an array, or in one just `opened`, after an `element` or after a
        `comma`.
        """

    def values(self, *, ended: bool) -> Iterator[bytes]:
        """Yields each complete JSON value in the input so far as one line, without re-encoding it.

        Raises ValueError.
        """
        text, at = self.rest, 0
        while (space := _SPACE.match(text, at)) and (at := space.end()) < len(text):
            match self.state, text[at]:
                case "outside", "[":
                    self.state, at = "opened", at + 1
                case "opened" | "element", "]":
                    self.state, at = "outside", at + 1
                case "element", ",":
                    self.state, at = "comma", at + 1
                case "element", _:
                    raise json.JSONDecodeError(
                        "a comma is missing between the elements of the array", text, at
                    )
                case _:
                    if (end := _end_of_value(text, at, ended)) is None:
                        break
                    yield _STRING_OR_SPACE.sub(r"\1", text[at:end]).encode()
                    self.state, at = "outside" if self.state == "outside" else "element", end
        self.rest = text[at:]
        self.lines_before += text.count("\n", 0, at)
        if ended and self.state != "outside":
            raise ValueError("the array has no closing bracket")
        if len(self.rest) > LINE_BYTES_MAX:
            raise ValueError(f"a value is longer than {LINE_BYTES_MAX} bytes")


def _end_of_value(text: str, at: int, ended: bool) -> int | None:
    """Returns where the next JSON value ends, or None if more input may complete it. Raises ValueError."""
    try:
        end = _DECODER.raw_decode(text, at)[1]
    except RecursionError:
        raise ValueError("a value is nested too deeply") from None
    except json.JSONDecodeError as error:
        # The decoder points at the start of a cut string, word or escape.
        if ended or not (error.msg.startswith("Unterminated") or len(text) - error.pos < 16):
            raise
        return None
    return None if not ended and text[end - 1].isdigit() and _NUMBER_MAY_GO_ON.match(text, end) else end


def json_values(chunks: Iterator[bytes], name: str) -> Iterator[list[bytes]]:
    """Yields the values of a JSON text, and of an outermost array its elements. Raises UsageError."""
    text, decoder = _JsonText(), codecs.getincrementaldecoder("utf-8")()
    count = tried = 0
    ended = False
    while not ended:
        chunk = next(chunks, None)
        ended = chunk is None
        values: list[bytes] = []
        try:
            text.rest += decoder.decode(chunk or b"", ended)
            if chunk and 1 << 20 < len(text.rest) < 2 * tried:  # Each try parses a long value anew.
                continue
            values.extend(text.values(ended=ended))
        except ValueError as error:
            yield values
            reason = "save it as UTF-8" if isinstance(error, UnicodeError) else str(error)
            if isinstance(error, json.JSONDecodeError):
                fault = error.msg.removesuffix(" at").removesuffix(" starting")
                reason = f"line {text.lines_before + error.lineno}: {fault}"
            raise click.UsageError(
                f"{name} is not JSON after {count + len(values)} values: {reason}."
            ) from None
        count, tried = count + len(values), len(text.rest)
        if values:
            yield values
        if chunk == b"":
            yield []


class _Table:
    """Makes JSON objects of the lines of a CSV text, whose first row names the columns."""

    def __init__(self, name: str, *, is_header_named: bool) -> None:
        self.name = name
        self.is_header_certain = is_header_named
        """Whether the user has named the header's line, or has been warned that it may be a title."""
        self.has_rows = False
        self.separator = ""
        self.is_spaced = False
        """Whether the header has a space after each separator. Such spaces are then no part of any cell."""
        self.columns: list[str] = []
        self.begun: list[str] = []
        """The lines read so far of a CSV row whose quoted cell continues on the next line."""
        self.size = 0

    def take(self, line: str) -> bytes | None:
        """Takes one line of CSV, and returns the JSON object of the row that the line completes, if any.

        Raises ValueError or csv.Error.
        """
        if "\0" in line:  # UTF-16 without a byte-order mark
            raise UnicodeError
        if not self.begun and not line.strip(" \t\x1a"):
            return None
        if not self.separator:
            told = SEPARATOR_LINE.fullmatch(line)
            self.separator = told[1] if told else guess_separator(line)
            if told:
                return None
        if not self.columns and not self.begun:
            self.is_spaced = 0 < line.count(self.separator) == line.count(self.separator + " ")
        self.size = len(line) + 1 + (self.size if self.begun else 0)
        self.begun.append(line + "\n")
        if self.size > LINE_BYTES_MAX:
            raise ValueError("a quoted cell has no closing quote")
        if len(self.begun) > 1 and '"' not in line.replace('""', ""):
            return None
        try:
            cells = next(
                csv.reader(self.begun, delimiter=self.separator, skipinitialspace=self.is_spaced, strict=True)
            )
        except csv.Error as error:
            if "unexpected end of data" in str(error):
                return None
            raise
        self.begun = []
        if len(self.columns) == 1 and not self.is_header_certain:
            self._warn_of_one_column(line)
        return self._row_to_json(cells) if any(cells) else None

    def _warn_of_one_column(self, line: str) -> None:
        other = guess_separator(line)
        if other != self.separator and other in line:
            self.is_header_certain = True
            warn(f"{self.name} is read as one column, although a row has {other!r}: {HEADER_LINE_HINT}")

    def _row_to_json(self, cells: list[str]) -> bytes | None:
        if not self.columns:
            self.columns = [cell.strip() for cell in cells]
            names = list(filter(None, self.columns))
            if len(cells) == 1 and cells[0].startswith(COMMENT_MARKS) and not self.is_header_certain:
                raise ValueError("the first row must name the CSV columns")
            if len(set(names)) < len(names):
                raise ValueError("the first row must name each column once")
            return None
        if len(cells) < len(self.columns) and any(self.columns[len(cells) :]):
            raise ValueError(f"the row has {len(cells)} cells, and the header {len(self.columns)}")
        pairs = list(zip(self.columns, cells, strict=False))
        if any(cells[len(self.columns) :]) or any(cell for column, cell in pairs if not column):
            raise ValueError("a cell is in a column that has no name in the first row")
        self.has_rows = True
        row = {column: cell for column, cell in pairs if column}
        return json.dumps(row, ensure_ascii=False, separators=(",", ":")).encode()


def csv_rows(
    blocks: Iterator[list[bytes]], name: str, header_line: int | None = None
) -> Iterator[list[bytes]]:
    """Yields each row after the header as a JSON object of texts. Raises UsageError.

    Without `header_line`, the header is the first row that is no title.
    """
    csv.field_size_limit(LINE_BYTES_MAX)
    table, number = _Table(name, is_header_named=header_line is not None), 0
    for lines in (
        without_title(blocks, name) if header_line is None else from_header_line(blocks, name, header_line)
    ):
        rows: list[bytes] = []
        try:
            for line in lines:
                number += 1
                if row := table.take(line.decode()):
                    rows.append(row)
        except (ValueError, csv.Error) as error:
            yield rows
            reason = str(error) if table.has_rows or header_line else f"{error}; {HEADER_LINE_HINT}"
            if isinstance(error, UnicodeError):
                reason = "save the text as UTF-8"
            raise click.UsageError(f"{name}, line {number}: {reason}.") from None
        if rows or not lines:
            yield rows
    if table.begun:
        raise click.UsageError(
            f"{name}, line {number - len(table.begun) + 1}: a quoted cell has no closing quote."
        )
