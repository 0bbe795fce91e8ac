"""Keeps the bytes that recovery or a truncation removes from a log, in cut files beside its segments.

Those bytes may be records that somebody still wants, so they are saved durably before the log is truncated.
The broker never reads them again. A cut file is named `cut-<number>-<base offset>-<position>.bin`: a running
number, the segment, and the position at which that was truncated. It holds the tail of the segment, after the
header that an encrypted segment needs for decryption.

A cut file is deleted with its topic, by an erasure, or by an operator. In a cluster, where truncations are
routine, it also goes with its segment, or when there are too many. An empty log deletes no segment, so there
they all go when the newest is older than retention.ms.

All functions block. `names` is the caller's list of the directory's files, which they keep up to date.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from rivven.log.files import File, Files
from rivven.log.segment_scan import CHUNK_BYTES

EARLIER_FILES_MAX = 4
"""The most cut files (bytes that a truncation has saved) that a replicated log keeps from earlier
truncations.
"""

_NAME = re.compile(r"cut-(\d{6,})-(\d{20})-(\d+)\.bin", re.ASCII)


def cut_file_names(names: list[str]) -> list[str]:
    """Returns the names of the files with truncated bytes (`cut-*.bin`), oldest first."""
    return sorted((name for name in names if _NAME.fullmatch(name)), key=_file_number)


def kept_bytes(files: Files, directory: str, names: list[str]) -> int:
    """The total size of the files that keep truncated bytes. Raises OSError."""
    return sum(files.size(f"{directory}/{name}") for name in cut_file_names(names))


def remove_oldest(files: Files, directory: str, names: list[str]) -> None:
    """Deletes all but the newest `EARLIER_FILES_MAX` files of truncated bytes, before another truncation adds
    one. Raises OSError.
    """
    for name in cut_file_names(names)[:-EARLIER_FILES_MAX]:
        files.remove(f"{directory}/{name}")
        names.remove(name)


def remove_below(files: Files, directory: str, first_segment: int) -> int:
    """Deletes the files of truncated bytes that come from segments below `first_segment`. Returns the total
    size of the others. Raises OSError.
    """
    for name in cut_file_names(files.list(directory)):
        if int(name.split("-")[2]) < first_segment:
            files.remove(f"{directory}/{name}")
    return kept_bytes(files, directory, files.list(directory))


def remove_older(files: Files, directory: str, time_ms: int) -> int:
    """Deletes the files of truncated bytes if all were written before `time_ms`. Returns the total size of
    those that stay. Raises OSError.

    The newest dates them all, because a segment that was set aside keeps the time of its last append.
    """
    paths = [f"{directory}/{name}" for name in cut_file_names(files.list(directory))]
    if all(files.modified_ms(path) < time_ms for path in paths):
        for path in paths:
            files.remove(path)
    return kept_bytes(files, directory, files.list(directory))


def move_cut_files(files: Files, source: str, target: str) -> None:
    """Durably moves the files of truncated bytes to another directory. Raises OSError."""
    for name in cut_file_names(files.list(source)):
        files.rename(f"{source}/{name}", f"{target}/{name}")
    files.sync_directory(target)
    files.sync_directory(source)


def set_segment_aside(files: Files, directory: str, names: list[str], path: str, base: int) -> int:
    """Takes a whole segment out of the log by renaming it to `cut-*.bin`, and returns its size. Durable after
    a directory sync. Raises OSError.
    """
    name = _next_name(names, base, 0)
    size = files.size(path)
    files.rename(path, f"{directory}/{name}")
    names.append(name)
    return size


@contextmanager
def preserve_mtime(files: Files, path: str) -> Iterator[None]:
    """Keep a file's modification time across a truncation, because retention may judge the segment by it."""
    written_ms = files.modified_ms(path)
    yield
    with suppress(OSError):
        files.set_modified_ms(path, written_ms)


def save_truncated_tail(
    files: Files, directory: str, names: list[str], source: File, base: int, position: int, header_bytes: int
) -> int:
    """Durably copies a segment's encryption header (`header_bytes`, if any) and its tail from `position` to a
    new `cut-*.bin` file, and returns the tail's size.

    Raises OSError, for example on a full disk, and then removes the partial copy.
    """
    end = source.size()
    if end <= position:
        return 0
    name = _next_name(names, base, position)
    target = files.open(f"{directory}/{name}", "new")
    try:
        _copy(source, target, 0, header_bytes, 0)
        for start in range(position, end, CHUNK_BYTES):
            _copy(source, target, start, min(start + CHUNK_BYTES, end), position - header_bytes)
        target.sync()
    except OSError:
        files.remove(f"{directory}/{name}")
        raise
    files.sync_directory(directory)
    names.append(name)
    return end - position


def truncate_by_copy(files: Files, directory: str, path: str, source: File, size: int) -> None:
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


def _file_number(name: str) -> int:
    return int(name.split("-")[1])


def _next_name(names: list[str], base: int, position: int) -> str:
    kept = cut_file_names(names)
    number = _file_number(kept[-1]) + 1 if kept else 0
    return f"cut-{number:06d}-{base:020d}-{position}.bin"


def _copy(source: File, target: File, start: int, end: int, shift: int) -> None:
    """Copies the bytes from `start` to `end` of one file to another, where they lie `shift` bytes earlier."""
    data = memoryview(source.read(end - start, start))
    written = 0
    while written < len(data):
        written += target.write((data[written:],), start - shift + written)
