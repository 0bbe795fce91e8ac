"""The worker job that decodes every batch of a segment, to find wrong timestamps and unreadable records.

Older brokers stored batches without decoding them. Such a batch may claim a wrong largest timestamp in its
header, which misleads retention and lookups by time, or have records that no consumer can decode.
`upgrade_check` runs this job once for each old segment.

The job never changes the segment. It builds a time index from the records' real timestamps, and saves that in
a `.times` file beside the segment (`corrected_timestamps`). Unreadable batches are only reported.

Only built-in values can cross the pipe to a worker process, so arguments and results are ordinary tuples.
"""

from __future__ import annotations

from collections.abc import Sequence

from rivven.log import framed_file
from rivven.log.corrected_timestamps import TrueTimes, times_path
from rivven.log.encryption.sealing import SEGMENT_HEADER_BYTES
from rivven.log.files import Files, OsFiles
from rivven.log.index import SegmentIndex
from rivven.log.segment import Segment
from rivven.log.segment_rewrite import SourceSegment, read_batches
from rivven.log.segment_rewrite_keys import SourceFields
from rivven.records.decode_errors import RecordsUnreadable
from rivven.records.stored_timestamps import true_max_timestamp

UNREADABLE_LISTED_MAX = 100
"""Unreadable batches listed per segment. Further ones are only counted."""

UnreadableBatch = tuple[int, int, int, str]
"""An unreadable batch: its position in the segment's file, its first and last offset, and why it cannot be
read.
"""

Examined = tuple[bool, int, Sequence[UnreadableBatch]]
"""The result of checking an old segment: whether a batch header has a wrong timestamp, the number of
unreadable batches, and the first of those.
"""


def examine_segment(source: SourceFields, interval: int, keep: bool) -> Examined:
    """The worker job that searches a segment for wrong timestamps and unreadable batches, with
    `check_batches_decode`.
    """
    return check_batches_decode(OsFiles(), SourceSegment(*source), interval, keep=keep)


def check_batches_decode(files: Files, source: SourceSegment, interval: int, *, keep: bool) -> Examined:
    """Decodes every batch of a segment, and compares its real largest timestamp with its header's.

    With `keep`, the correct timestamps are saved beside the segment if any header is wrong. `interval` is
    index.interval.bytes. Raises CorruptMessage, KeyUnavailable and OSError.
    """
    wrong_timestamps = False
    unreadable: list[UnreadableBatch] = []
    unreadable_count = position = 0
    # This segment has no file. It only builds the index, as if the batches were appended with their real
    # timestamps.
    corrected = Segment("", source.base_offset)
    index = corrected.index = SegmentIndex()
    for batch, header, following in read_batches(files.open(source.path, "read"), source):
        largest = header.max_timestamp
        try:
            largest = true_max_timestamp(batch, header)
        except RecordsUnreadable as error:
            unreadable_count += 1
            if len(unreadable) < UNREADABLE_LISTED_MAX:
                at = position
                if at == 0 and source.key is not None:  # An encrypted segment begins with a header.
                    at = SEGMENT_HEADER_BYTES
                unreadable.append((at, header.base_offset, header.last_offset, error.message))
            # Without a timestamp, no later record would ever expire.
            largest = max(largest, header.base_timestamp)
        wrong_timestamps = wrong_timestamps or largest != header.max_timestamp
        corrected.note(header.last_offset, following - position, largest, interval)
        position = following
    if wrong_timestamps and keep:
        corrected.finish_index()
        times = TrueTimes(
            source.size_bytes,
            corrected.max_timestamp,
            corrected.max_timestamp_offset,
            corrected.first_timestamp,
            index.encode_times(),
        )
        framed_file.replace(files, times_path(source.path), times.encode())
    return wrong_timestamps, unreadable_count, tuple(unreadable)
