"""The worker job that finds how far a segment has expired, if retention cannot yet delete the whole of it.

`partition_reclaim` runs it. It only reads, and raises CorruptMessage, KeyUnavailable and OSError.
"""

from __future__ import annotations

from rivven.config.settings import LONG_MAX
from rivven.log.files import Files, OsFiles
from rivven.log.segment_rewrite import SourceSegment, read_batches
from rivven.log.segment_rewrite_keys import SourceFields
from rivven.records.batch import RecordsUnreadable
from rivven.records.stored_timestamps import true_max_timestamp


def find_expired_end(
    source: SourceFields, start: int, before_ms: int, excess_bytes: int, files: Files | None = None
) -> tuple[int, int]:
    """Returns the offset below which retention allows deleting a log that starts at `start`, and the
    timestamp of the batch that ends the search, or `LONG_MAX` if none does.

    A batch may go if all its records are older than `before_ms`, or if it lies in the segment's first
    `excess_bytes`. One without timestamps goes only with a later one. So nothing goes that retention would
    have kept if the segment had ended there.
    """
    segment = SourceSegment(*source)
    end = start
    for batch, header, next_position in read_batches(
        (files or OsFiles()).open(segment.path, "read"), segment
    ):
        if header.last_offset >= segment.end_offset:
            break
        if header.last_offset < start:
            continue
        if next_position > excess_bytes:
            try:  # Old segments may have wrong timestamps in their headers.
                newest_ms = true_max_timestamp(batch, header)
            except RecordsUnreadable:
                break
            if newest_ms >= before_ms:
                return end, newest_ms
            if newest_ms < 0:
                continue
        end = header.last_offset + 1
    return end, LONG_MAX
