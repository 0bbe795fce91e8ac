"""Bytes that recovery or truncation cuts off a log are kept in `cut-<number>-<offset>-<position>.bin`.

The file holds the tail of a segment, after the header that a sealed segment needs for decryption. It is
deleted with the topic or by an operator. The broker never reads it. In a cluster, where cuts are routine, it
also goes with its segment, or when there are too many. All functions block.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from rivven.log.files import File, Files
from rivven.log.scanning import CHUNK_BYTES

EARLIER_FILES_MAX = 4
"""The most cut files (bytes that a truncation has saved) that a replicated log keeps from earlier
truncations.
"""

_NAME = re.compile(r"cut-(\d{6,})-(\d{20})-(\d+)\.bin", re.ASCII)


def cut_names(names: list[str]) -> list[str]:
    """Returns the names of the files with bytes that were cut off the log (`cut-*.bin`), oldest first."""
    return sorted((name for name in names if _NAME.fullmatch(name)), key=_number)


def kept_bytes(files: Files, directory: str, names: list[str]) -> int:
    """The total size of the files that keep bytes which were cut off the log. Raises OSError."""
    return sum(files.size(f"{directory}/{name}") for name in cut_names(names))


def remove_oldest(files: Files, directory: str, names: list[str]) -> None:
    """Deletes all but the newest `EARLIER_FILES_MAX` files of truncated bytes, before another truncation adds
    one. Raises OSError.
    """
    for name in cut_names(names)[:-EARLIER_FILES_MAX]:
        files.remove(f"{directory}/{name}")
        names.remove(name)


def remove_below(files: Files, directory: str, first_segment: int) -> int:
    """Deletes the files of truncated bytes that come from segments below `first_segment`. Returns the total
    size of the others. Raises OSError.
    """
    for name in cut_names(files.list(directory)):
        if int(name.split("-")[2]) < first_segment:
            files.remove(f"{directory}/{name}")
    return kept_bytes(files, directory, files.list(directory))


def keep_segment(files: Files, directory: str, names: list[str], path: str, base: int) -> int:
    """Takes a whole segment out of the log by renaming it to `cut-*.bin`, and returns its size. Durable after
    a directory sync. Raises OSError.
    """
    name = _next_name(names, base, 0)
    size = files.size(path)
    files.rename(path, f"{directory}/{name}")
    names.append(name)
    return size


@contextmanager
def keeping_time(files: Files, path: str) -> Iterator[None]:
    """Keep a file's modification time across a truncation, because retention may judge the segment by it."""
    written_ms = files.modified_ms(path)
    yield
    with suppress(OSError):
        files.set_modified_ms(path, written_ms)


def keep_tail(
    files: Files, directory: str, names: list[str], source: File, base: int, position: int, header: int
) -> int:
    """Durably copy a segment's first `header` bytes and its tail from `position` to a cut file. Returns the
    tail's size. Raises OSError, for example on a full disk, and then removes the partial copy."""
    end = source.size()
    if end <= position:
        return 0
    name = _next_name(names, base, position)
    target = files.open(f"{directory}/{name}", "new")
    try:
        _copy(source, target, 0, header, 0)
        for start in range(position, end, CHUNK_BYTES):
            _copy(source, target, start, min(start + CHUNK_BYTES, end), position - header)
        target.sync()
    except OSError:
        files.remove(f"{directory}/{name}")
        raise
    files.sync_directory(directory)
    names.append(name)
    return end - position


def replace_by_head(files: Files, directory: str, path: str, source: File, size: int) -> None:
    """Durably replace a file by a copy of its first `size` bytes. Raises OSError."""
    temporary = f"{path}.tmp"  # Opening the partition removes it after a crash.
    target = files.open(temporary, "new")
    try:
        for start in range(0, size, CHUNK_BYTES):
            _copy(source, target, start, min(start + CHUNK_BYTES, size), 0)
        target.sync()
    except OSError:
        files.remove(temporary)
        raise
    files.rename(temporary, path)
    files.sync_directory(directory)


def _number(name: str) -> int:
    return int(name.split("-")[1])


def _next_name(names: list[str], base: int, position: int) -> str:
    kept = cut_names(names)
    number = _number(kept[-1]) + 1 if kept else 0
    return f"cut-{number:06d}-{base:020d}-{position}.bin"


def _copy(source: File, target: File, start: int, end: int, shift: int) -> None:
    data = memoryview(source.read(end - start, start))
    written = 0
    while written < len(data):
        written += target.write((data[written:],), start - shift + written)
