"""Follows an audit log that is being written, and yields each new event once, in order, across rotations.

The hash chain is not verified. Sequence numbers determine the next file, so no event is missed even if the
log rotates several times between two polls.
"""

from __future__ import annotations

import gzip
import os
import sys
import time
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, BinaryIO, cast

Event = dict[str, Any]

FOLLOW_SECONDS = 0.5
"""The interval at which a followed audit log file is polled for new events."""

READ_BYTES = 1 << 20

STEP_BACK_BYTES = 1 << 18
"""How far before the end of an audit log file the search for the last printed event begins.

Every line is shorter than this.
"""


def follow_log(path: Path, last: int) -> Iterator[Event]:
    """Yields the events of an audit log after the sequence number `last`, and waits for new ones for ever.

    `path` is the log's current file. Raises OSError.
    """
    return follow_logs({"": (path, last)}, None)


def follow_logs(logs: Mapping[str, tuple[Path, int]], label: str | None) -> Iterator[Event]:
    """Like `follow_log`, for several audit logs. The events of each poll are merged with `by_time`."""
    from rivven_client.admin.nodes import by_time

    readers = {name: _poll_events(*log) for name, log in logs.items()}
    while True:
        yield from by_time({name: iter(reader.__next__, None) for name, reader in readers.items()}, label)
        sys.stdout.flush()
        time.sleep(FOLLOW_SECONDS)


def _poll_events(path: Path, last: int) -> Iterator[Event | None]:
    """Yields the events of one audit log as they are written, and None whenever there are no more for now."""
    file: BinaryIO = _open_at_sequence(path, last)
    try:
        while True:
            replaced = _was_rotated(
                path, file
            )  # Check before reading, so that the read reaches the final line.
            for event in _read(file):
                if event["sequence"] > last:
                    last = event["sequence"]
                    yield event
            if replaced:
                file.close()
                file = _next_file(path, last)
            else:
                yield None
    finally:
        file.close()


def _was_rotated(path: Path, file: BinaryIO) -> bool:
    """Whether the log was rotated, so that `path` no longer names the open `file`."""
    try:
        return path.stat().st_ino != os.fstat(file.fileno()).st_ino
    except FileNotFoundError:
        return False  # renamed, and its successor is not there yet


def _read(file: BinaryIO) -> Iterator[Event]:
    """Yields the audit events from the file's current position on.

    An incomplete last line is left for the next call.
    """
    from rivven.audit.event_reader import parse

    rest = b""
    while chunk := file.read(READ_BYTES):
        *lines, rest = (rest + chunk).split(b"\n")
        for line in lines:
            event = parse(line)
            if event is not None and isinstance(event.get("sequence"), int):
                yield event
    file.seek(-len(rest), os.SEEK_CUR)


def _next_file(path: Path, last: int) -> BinaryIO:
    """Returns the oldest file of an audit log whose first event comes after the sequence number `last`."""
    while True:
        found = _file_after_sequence(path, last)
        try:
            file = _open(found)
        except FileNotFoundError:  # renamed or compressed, or its successor is not there yet
            time.sleep(FOLLOW_SECONDS)
            continue
        if _file_after_sequence(path, last) == found:
            return file
        file.close()  # The log rotated meanwhile, so another file comes first.


def _open_at_sequence(path: Path, last: int) -> BinaryIO:
    """Opens the audit log file that holds the sequence number `last`, positioned at or before that line.

    The log may rotate meanwhile.
    """
    while True:
        rotated = _rotated_files(path)
        before = [found for found in rotated if _first_sequence_of(found) <= last]
        try:
            file = _open(path)
            if before and not _starts_at_or_before(file, last):
                file.close()
                file = _open(before[-1])
        except FileNotFoundError:
            if not _rotated_files(path):
                raise
            time.sleep(FOLLOW_SECONDS)  # A file was just renamed or compressed.
            continue
        if _rotated_files(path) == rotated:
            _seek_before(file, last)
            return file
        file.close()


def _open(path: Path) -> BinaryIO:
    from rivven.audit.rotated_files import COMPRESSED

    return cast(BinaryIO, gzip.open(path)) if path.name.endswith(COMPRESSED) else path.open("rb")


def _starts_at_or_before(file: BinaryIO, last: int) -> bool:
    """Whether the next complete audit event in the file has a sequence number of at most `last`."""
    first = next(_read(file), None)
    return first is not None and first["sequence"] <= last


def _seek_before(file: BinaryIO, last: int) -> None:
    """Seeks back from the end of an audit log file, in growing steps, until all events after the sequence
    number `last` lie ahead."""
    end = file.seek(0, os.SEEK_END)
    back = STEP_BACK_BYTES
    while back < end:
        file.seek(end - back)
        if _starts_at_or_before(file, last):
            break
        back *= 4
    file.seek(max(0, end - back))


def _file_after_sequence(path: Path, last: int) -> Path:
    return next((found for found in _rotated_files(path) if _first_sequence_of(found) > last), path)


def _rotated_files(path: Path) -> list[Path]:
    """Returns the rotated files of the audit log, oldest first."""
    from rivven.audit.rotated_files import closed_files
    from rivven.log.files import OsFiles

    return [Path(found) for found in closed_files(OsFiles(), str(path))]


def _first_sequence_of(rotated: Path) -> int:
    """Returns the sequence number of a rotated file's first event."""
    from rivven.audit.rotated_files import first_sequence

    return first_sequence(rotated.name) or 0
