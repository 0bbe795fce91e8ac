"""The file `<offset>.times` holds the correct timestamps of a segment whose batch headers are wrong.

Older brokers trusted the largest timestamp in a batch's header, which old clients leave at -1. Such segments
are not rewritten, because a full disk has no room for that. Instead, a check after the upgrade
(`upgrade_check_jobs`) decodes their records and writes this file. `apply` puts it in place of the time index
whenever the segment's index is loaded, so retention and lookups by time get the right answer.

The file has a checksum and names the segment's size, and is ignored if either does not fit. Any rewrite of
the segment corrects the headers and removes the file.
"""

from __future__ import annotations

from struct import Struct
from struct import error as struct_error
from typing import NamedTuple

from rivven.errors import StorageFailed
from rivven.log import framed_file
from rivven.log.files import Files
from rivven.log.index import SegmentIndex
from rivven.log.segment import Segment

TIMES_MAGIC = b"RVTT"
TIMES_VERSION = 1

_head = Struct(">QqQq")


class TrueTimes(NamedTuple):
    """The corrected timestamps of a segment of `size_bytes`.

    `largest` is in the batch that ends at `largest_offset`, and `first` is the largest in the first batch.
    `entries` has the format of `.timeindex`.
    """

    size_bytes: int
    largest: int
    largest_offset: int
    first: int
    entries: bytes

    def encode(self) -> bytes:
        """The content of the file."""
        return framed_file.encode(TIMES_MAGIC, TIMES_VERSION, _head.pack(*self[:4]) + self.entries)


def times_path(segment_path: str) -> str:
    """Returns the path of the `.times` file that belongs to a segment."""
    return f"{segment_path.removesuffix('.log')}.times"


def apply(files: Files, segment: Segment, index: SegmentIndex) -> None:
    """Apply the corrected timestamps, if any, to segment and index. Blocking. Raises OSError."""
    path = times_path(segment.data.path)
    # With `rebuild_index`, the files beside the segment may belong to an earlier one of the same name.
    if segment.rebuild_index or not files.exists(path):
        return
    try:
        found = framed_file.read(files, path, TIMES_MAGIC, TIMES_VERSION)
        if found is None:
            return
        payload = found[1]
        size, largest, largest_offset, first = _head.unpack_from(payload)
        times = TrueTimes(size, largest, largest_offset, first, payload[_head.size :])
        # This decodes a time index alone, without an offset index.
        known = SegmentIndex.decode(b"", times.entries, 0)
    except StorageFailed, struct_error:
        return  # the file is only a hint, so fall back to the headers
    if known is None or times.size_bytes != segment.written_position:
        return
    index.copy_time_entries(known)
    segment.max_timestamp, segment.max_timestamp_offset = times.largest, times.largest_offset
    segment.first_timestamp = times.first
    segment.wrong_timestamps = True
