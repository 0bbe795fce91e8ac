"""Finds the offsets without a record inside batches. Pure; long searches run in a worker process."""

from __future__ import annotations

from contextlib import suppress

from rivven.records.batch import batch_body, batch_spans, iterate_batches
from rivven.records.decode_errors import RecordsUnreadable
from rivven.records.search import STEP_BYTES

RANGES_AT_ONCE = 512
"""The most ranges of offsets without a record that one search of batches returns. This bounds a coordinator's
work on them.
"""


def find_missing_offsets(data: bytes, first: int) -> tuple[list[tuple[int, int]], int | None]:
    """Returns the ranges of offsets from `first` on that have no record in these batches, and the offset at
    which the search stopped if it hit its limit.
    """
    missing, inflated = list[tuple[int, int]](), 0
    for position, header in iterate_batches(data):
        expected = max(first, header.base_offset)
        if inflated >= STEP_BYTES or len(missing) >= RANGES_AT_ONCE:
            return missing, expected
        with suppress(RecordsUnreadable):  # No client can read such records either.
            body = batch_body(data, position, header)
            inflated += len(body)
            for span in batch_spans(header, body):
                if (offset := header.base_offset + span.offset_delta) > expected:
                    missing.append((expected, offset))
                    if len(missing) >= RANGES_AT_ONCE:
                        return missing, offset
                expected = max(expected, offset + 1)
            if expected <= header.last_offset:
                missing.append((expected, header.last_offset + 1))
    return missing, None
