"""A worker job that checks whether each batch of a segment is readable and has correct timestamps.

It is for data that older brokers stored unchecked (see `upgrade_check`). Values are plain (`workers.jobs`).
"""

from __future__ import annotations

from collections.abc import Sequence

from rivven.log import framed_file
from rivven.log.encryption.sealing import SEGMENT_HEADER_BYTES
from rivven.log.files import Files, OsFiles
from rivven.log.index import SegmentIndex
from rivven.log.rewriting import SourceSegment, read_batches
from rivven.log.rewriting_keys import SourceFields
from rivven.log.segment import Segment
from rivven.log.true_times import TrueTimes, times_path
from rivven.records.stored import true_max_timestamp
from rivven.records.unreadable import RecordsUnreadable

UNREADABLE_LISTED_MAX = 100
"""Unreadable batches listed per segment. Further ones are only counted."""

Place = tuple[int, int, int, str]
"""Position in the segment's file, first and last offset, and why the batch there cannot be read."""

Examined = tuple[bool, int, Sequence[Place]]
"""Whether headers have wrong timestamps, the number of unreadable batches, and where the first ones are."""


def examine_segment(source: SourceFields, interval: int, keep: bool) -> Examined:
    """The worker job that searches a segment for wrong timestamps and unreadable batches, with `examine`."""
    return examine(OsFiles(), SourceSegment(*source), interval, keep=keep)


def examine(files: Files, source: SourceSegment, interval: int, *, keep: bool) -> Examined:
    """Open every batch. With `keep`, corrections of wrong timestamps are saved beside the segment.

    Raises CorruptMessage, KeyUnavailable and OSError.
    """
    lies = False
    unreadable: list[Place] = []
    count = position = 0
    shadow = Segment("", source.base_offset)
    index = shadow.index = SegmentIndex()
    for batch, header, following in read_batches(files.open(source.path, "read"), source):
        largest = header.max_timestamp
        try:
            largest = true_max_timestamp(batch, header)
        except RecordsUnreadable as error:
            count += 1
            if len(unreadable) < UNREADABLE_LISTED_MAX:
                at = position if position or source.key is None else SEGMENT_HEADER_BYTES
                unreadable.append((at, header.base_offset, header.last_offset, error.message))
            # Without a timestamp, no later record would ever expire.
            largest = max(largest, header.base_timestamp)
        lies = lies or largest != header.max_timestamp
        shadow.note(header.last_offset, following - position, largest, interval)
        position = following
    if lies and keep:
        shadow.finish_index()
        times = TrueTimes(
            source.size_bytes,
            shadow.max_timestamp,
            shadow.max_timestamp_offset,
            shadow.first_timestamp,
            index.encode_times(),
        )
        framed_file.replace(files, times_path(source.path), times.encode())
    return lies, count, tuple(unreadable)
