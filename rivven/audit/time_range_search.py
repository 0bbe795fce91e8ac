"""Finds the parts of an audit file that may hold lines from some time on, and reads lines in such parts.

Lines are in the order of writing, which is not that of their timestamps once a clock has stepped back. So no
reader may stop at the first old line.

A compressed file knows the latest time in each block, and the answer is exact. A plain file has no index, and
is probed: one line is read every `PROBE_STEP_BYTES`. The part between two probes is skipped only if it ends
well before the wanted time. A step back within a part shows as probes out of order, or is covered by that
margin, unless it takes back between four fifths and all of the time that the part lasted. That is likely only
in a quiet trail, so the last `WHOLE_BYTES` of a recent file are always read.
"""

from __future__ import annotations

from collections.abc import Iterator
from datetime import UTC, datetime
from itertools import pairwise
from typing import Final, NamedTuple

from rivven.audit.compressed_format import BLOCK_BYTES, CompressedFile
from rivven.audit.events import LINE_BYTES_MAX
from rivven.audit.file_tail import Readable, timestamp_of

LONGEST_LINE: Final = LINE_BYTES_MAX * 2
"""No signed audit line is this long, so more bytes without a newline mean damage."""

PROBE_STEP_BYTES: Final = 256 << 10
WHOLE_BYTES: Final = 1 << 20

FILE_SECONDS: Final = 86_400
"""The assumed longest time span of one audit file, because by default a file is rotated a day after its first
line.
"""

DISORDER_SECONDS: Final = 2
MARGIN_FACTOR: Final = 4

_USUAL_LINE_BYTES: Final = 2048


class LineSpan(NamedTuple):
    """A range of positions in an audit file's uncompressed content. `start` is the beginning of a line."""

    start: int
    end: int


class _Probe(NamedTuple):
    position: int
    seconds: float


def byte_ranges_since(file: Readable, since: str) -> list[LineSpan]:
    """Returns the ranges of an audit file that may hold lines with a timestamp from `since` on, in order.

    Raises OSError.
    """
    if not since:
        return [LineSpan(0, file.size())]
    if not isinstance(file, CompressedFile):
        return _merge_adjacent(_probed_spans(file, since))
    if file.latest < since:
        return []
    return _merge_adjacent(
        [LineSpan(block.start, block.end) for block in file.blocks if block.latest >= since]
    )


def _probed_spans(file: Readable, since: str) -> list[LineSpan]:
    size = file.size()
    wanted = timestamp_to_seconds(since)
    first = _probe_line_at(file, 0)
    last = _last_probe(file, size)
    if wanted is None or first is None or last is None:
        return [LineSpan(0, size)]
    if max(first.seconds, last.seconds) + max(FILE_SECONDS, last.seconds - first.seconds) < wanted:
        return []
    probes = [first]
    for position in range(PROBE_STEP_BYTES, size - WHOLE_BYTES, PROBE_STEP_BYTES):
        if (probe := _probe_line_at(file, position)) is not None:
            probes.append(probe)
    spans = [
        LineSpan(before.position, after.position)
        for before, after in pairwise(probes)
        if _latest_between(before, after) >= wanted
    ]
    return [*spans, LineSpan(probes[-1].position, size)]


def _latest_between(before: _Probe, after: _Probe) -> float:
    if after.seconds < before.seconds:
        return before.seconds + FILE_SECONDS  # Nothing shows how far the clock had come before its step.
    return after.seconds + DISORDER_SECONDS + MARGIN_FACTOR * (after.seconds - before.seconds)


def _probe_line_at(file: Readable, position: int) -> _Probe | None:
    """The first line that begins at or after a position, or None if there is no valid one."""
    if position == 0:
        return _probe_from_line(0, file.read(_USUAL_LINE_BYTES, 0))
    for size in (_USUAL_LINE_BYTES, LONGEST_LINE):
        skipped, _, line = file.read(size, position - 1).partition(b"\n")
        if probe := _probe_from_line(position + len(skipped), line):
            return probe
    return None


def _last_probe(file: Readable, end: int) -> _Probe | None:
    for size in (_USUAL_LINE_BYTES, LONGEST_LINE):
        start = max(0, end - size)
        line = file.read(end - start, start).removesuffix(b"\n").rpartition(b"\n")[2]
        if probe := _probe_from_line(end - len(line) - 1, line):
            return probe
    return None


def _probe_from_line(position: int, line: bytes) -> _Probe | None:
    seconds = timestamp_to_seconds(timestamp_of(line))
    return None if seconds is None else _Probe(position, seconds)


def timestamp_to_seconds(timestamp: str) -> float | None:
    """Converts a timestamp, or a year or month such as `2026-01`, to the time in seconds at which it begins.

    Returns None for an invalid text.
    """
    whole = timestamp + "0000-01-01"[len(timestamp) :]
    try:
        return datetime.fromisoformat(whole).replace(tzinfo=UTC).timestamp()
    except ValueError:
        return None


def _merge_adjacent(spans: list[LineSpan]) -> list[LineSpan]:
    joined: list[LineSpan] = []
    for span in spans:
        if joined and joined[-1].end == span.start:
            joined[-1] = LineSpan(joined[-1].start, span.end)
        else:
            joined.append(span)
    return joined


def read_lines(file: Readable, span: LineSpan | None = None) -> Iterator[tuple[bytes, bool]]:
    """Yields each line of an audit file, or of a range of it, as (line without its newline, whether it had
    one).

    Raises OSError.
    """
    position, end = span or LineSpan(0, file.size())
    rest = b""
    while position < end and (chunk := file.read(min(BLOCK_BYTES, end - position), position)):
        position += len(chunk)
        *whole, rest = (rest + chunk).split(b"\n")
        for line in whole:
            yield line, True
        if len(rest) > LONGEST_LINE:
            yield rest[:LONGEST_LINE], False
            return
    if rest:
        yield rest, False


def lines_backwards(file: Readable, span: LineSpan) -> Iterator[tuple[int, bytes]]:
    """The lines of a span, the last first, each with its position and its newline. Raises OSError."""
    end = span.end
    while end > span.start:
        start = max(span.start, end - BLOCK_BYTES)
        lines = file.read(end - start, start).splitlines(keepends=True)
        if not lines:
            return
        if start > span.start and len(lines) > 1:
            del lines[0]  # It may begin before what was read.
        for line in reversed(lines):
            end -= len(line)
            yield end, line
