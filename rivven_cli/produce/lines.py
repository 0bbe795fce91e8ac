"""Reads lines from standard input and files in blocks, in the encodings and line endings that shells and
editors write."""

from __future__ import annotations

import codecs
import re
import select
from collections.abc import Callable, Iterator
from io import BufferedIOBase
from itertools import chain

import click

from rivven_cli.output import warn

LINE_BYTES_MAX = 64 * 1024 * 1024  # far above any max.message.bytes; bounds what one endless line can take
READ_BYTES = 256 * 1024
PAUSE_S = 0.05
"""After this long without a line, the input counts as paused."""
_WIDE_MARKS = {
    codecs.BOM_UTF32_LE: "UTF-32",  # This BOM starts with that of UTF-16, so it comes first.
    codecs.BOM_UTF32_BE: "UTF-32",
    codecs.BOM_UTF16_LE: "UTF-16",
    codecs.BOM_UTF16_BE: "UTF-16",
}
_MARKS = (*_WIDE_MARKS, codecs.BOM_UTF8)
_BLANK_LINE = re.compile(rb"\n[ \t]*\n")


def _is_utf8(text: bytes) -> bool:
    try:
        text.decode()
    except UnicodeDecodeError:
        return False
    return True


_DOUBTS: dict[str, Callable[[bytes], object]] = {
    "blank lines are written as records too: remove them if they are none": _BLANK_LINE.search,
    "a carriage return inside a line stays in its record: only a line feed ends one": lambda text: (
        b"\r" in text
    ),
    "NUL bytes are written as they are: if this is UTF-16, save it as UTF-8": lambda text: b"\0" in text,
    "bytes that are not UTF-8 are written as they are: if this is text, save it as UTF-8": (
        lambda text: not text.isascii() and not _is_utf8(text)
    ),
    "a byte-order mark inside the text stays in its record: give each file its own --file": (
        lambda text: not text.isascii() and b"\n" + codecs.BOM_UTF8 in text
    ),
    "the end-of-file mark of DOS (Ctrl-Z) is written too: remove it": lambda text: text.endswith(b"\x1a\n"),
}
"""The kinds of suspicious input that `rivven produce` warns of, each with the way to detect it.

The detection runs on text in which every line has a line feed before and after it.
"""


def with_warnings(blocks: Iterator[list[bytes]], name: str) -> Iterator[list[bytes]]:
    """Passes the lines through unchanged, and warns once about each kind of suspicious content."""
    doubts = dict(_DOUBTS)
    for lines in blocks:
        if lines:
            text = b"\n".join((b"", *lines, b""))
            for doubt in [doubt for doubt, found in doubts.items() if found(text)]:
                del doubts[doubt]
                warn(f"{name}: {doubt}")
        yield lines


def blocks_of_lines(stream: BufferedIOBase) -> Iterator[list[bytes]]:
    """Yields lists of lines, without line endings, as they arrive. An empty list means that input paused.

    Input with a byte-order mark is converted to UTF-8, since PowerShell writes UTF-16 with one. If the input
    has no line feed, carriage returns end the lines. Raises UsageError.
    """
    has_line_feed = False
    begun: list[bytes] = []  # the chunks of an unfinished line
    for content in chunks_of_text(stream):
        if not content:
            yield []
            continue
        lines = content.split(b"\n")
        rest = lines.pop()
        if lines:
            lines[0] = b"".join((*begun, lines[0]))
            begun, has_line_feed = [], True
            yield _strip_carriage_returns(lines) if b"\r" in content or lines[0].endswith(b"\r") else lines
        begun.append(rest)
        if sum(map(len, begun)) > LINE_BYTES_MAX:
            raise click.UsageError(
                f"a line is longer than {LINE_BYTES_MAX} bytes; a JSON array needs --input-format json."
            )
    if rest := b"".join(begun):
        rest = rest.removesuffix(b"\r")
        yield [rest] if has_line_feed or b"\0" in rest or not _is_utf8(rest) else rest.split(b"\r")


def _strip_carriage_returns(lines: list[bytes]) -> list[bytes]:
    return [line.removesuffix(b"\r") for line in lines]


def chunks_of_text(stream: BufferedIOBase) -> Iterator[bytes]:
    """Yields the stream without its byte-order mark. An empty chunk means that input paused."""
    first = stream.read1(READ_BYTES)
    while first and any(mark.startswith(first) for mark in _MARKS):  # The BOM may be incomplete.
        more = stream.read1(READ_BYTES)
        if not more:
            break
        first += more
    for mark, encoding in _WIDE_MARKS.items():
        if first.startswith(mark):
            click.echo(f"the text is {encoding}: its records are written as UTF-8", err=True)
            yield from _recode_to_utf8(first, stream, encoding)
            return
    if not first:
        return
    if text := first.removeprefix(codecs.BOM_UTF8):
        yield text
    yield from _read_chunks(stream)


def _read_chunks(stream: BufferedIOBase) -> Iterator[bytes]:
    """Yield the chunks of the stream, and one empty chunk whenever it pauses."""
    while True:
        if _is_slow(stream):
            yield b""
        content = stream.read1(READ_BYTES)  # READ_BYTES exceeds the stream's own buffer.
        if not content:
            return
        yield content


def _is_slow(stream: BufferedIOBase) -> bool:
    try:
        return not select.select([stream], [], [], PAUSE_S)[0]
    except OSError, ValueError:  # The stream has no descriptor, so it never pauses.
        return False


def _recode_to_utf8(first: bytes, stream: BufferedIOBase, encoding: str) -> Iterator[bytes]:
    decoder = codecs.getincrementaldecoder(encoding)()
    try:
        for content in chain([first], _read_chunks(stream)):
            yield decoder.decode(content).encode()
        yield decoder.decode(b"", final=True).encode()
    except UnicodeError:
        raise click.UsageError(
            f"the input begins as {encoding}, but later bytes are not valid in it."
        ) from None
