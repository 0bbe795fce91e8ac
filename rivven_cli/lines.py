"""Lines of standard input and of files, many at a time, as shells and editors write them."""

from __future__ import annotations

import codecs
import select
from collections.abc import Iterator
from io import BufferedIOBase
from itertools import chain

import click

LINE_BYTES_MAX = 64 * 1024 * 1024  # far above any max.message.bytes; bounds what one endless line can take
READ_BYTES = 256 * 1024
PAUSE_S = 0.05
"""After so long without a line more is not at hand."""
_MARKS = (codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE, codecs.BOM_UTF8)


def blocks_of_lines(stream: BufferedIOBase) -> Iterator[list[bytes]]:
    """The lines that came together, without their ends, as soon as they are there; an empty list is a pause.

    Text that begins with a byte-order mark is UTF-8 from here on: PowerShell writes UTF-16 with one. Raises
    UsageError.
    """
    begun: list[bytes] = []  # the pieces of a line whose end has not come
    for content in _content(stream):
        if not content:
            yield []
            continue
        lines = content.split(b"\n")
        rest = lines.pop()
        if lines:
            lines[0] = b"".join((*begun, lines[0]))
            begun = []
            yield _without_returns(lines) if b"\r" in content or lines[0].endswith(b"\r") else lines
        begun.append(rest)
        if sum(map(len, begun)) > LINE_BYTES_MAX:
            raise click.UsageError(f"a line is longer than {LINE_BYTES_MAX} bytes.")
    if any(begun):
        yield _without_returns([b"".join(begun)])


def _without_returns(lines: list[bytes]) -> list[bytes]:
    return [line.removesuffix(b"\r") for line in lines]


def _content(stream: BufferedIOBase) -> Iterator[bytes]:
    first = stream.read1(READ_BYTES)
    while first and any(mark.startswith(first) for mark in _MARKS):  # not yet a whole one
        more = stream.read1(READ_BYTES)
        if not more:
            break
        first += more
    if first.startswith(_MARKS[:2]):
        click.echo("the text is UTF-16: its records are written as UTF-8", err=True)
        yield from _from_utf16(first, stream)
        return
    if not first:
        return
    if text := first.removeprefix(codecs.BOM_UTF8):
        yield text
    yield from _reads(stream)


def _reads(stream: BufferedIOBase) -> Iterator[bytes]:
    """What comes, and nothing once when it takes a while."""
    while True:
        if _is_slow(stream):
            yield b""
        content = stream.read1(READ_BYTES)  # more than the stream keeps for itself
        if not content:
            return
        yield content


def _is_slow(stream: BufferedIOBase) -> bool:
    try:
        return not select.select([stream], [], [], PAUSE_S)[0]
    except (OSError, ValueError):  # no file of the system, so never slow
        return False


def _from_utf16(first: bytes, stream: BufferedIOBase) -> Iterator[bytes]:
    decoder = codecs.getincrementaldecoder("utf-16")()
    try:
        for content in chain([first], _reads(stream)):
            yield decoder.decode(content).encode()
        yield decoder.decode(b"", final=True).encode()
    except UnicodeError:
        raise click.UsageError("the text begins as UTF-16 and does not go on so.") from None
