"""The file beside a segment counts for that segment only, and never stands in the way."""

from __future__ import annotations

import pytest

from rivven.log.corrected_timestamps import TrueTimes, apply, times_path
from rivven.log.index import SegmentIndex
from rivven.log.segment import Segment
from rivven.testing.files import CrashFiles

TIMES = SegmentIndex()
TIMES.add_time(50, 2)
WHOLE = TrueTimes(1000, 60, 105, 50, TIMES.encode_times()).encode()


def told(content: bytes | None, size: int = 1000) -> Segment:
    files = CrashFiles()
    files.make_directory("/p")
    segment = Segment("/p", 100, size)
    segment.index = SegmentIndex()
    segment.max_timestamp = -1
    if content is not None:
        files.put(times_path(segment.data.path), content)
    apply(files, segment, segment.index)
    return segment


def test_corrected_timestamps_file_overrides_the_batch_timestamps_of_its_segment() -> None:
    segment = told(WHOLE)
    assert (segment.max_timestamp, segment.max_timestamp_offset, segment.first_timestamp) == (60, 105, 50)
    assert segment.index is not None
    assert segment.index.time_entries == [(50, 2)]
    assert segment.wrong_timestamps


@pytest.mark.parametrize(
    ("content", "size"),
    [(None, 1000), (WHOLE, 1001), (WHOLE[:-1], 1000), (b"", 1000), (WHOLE[:20] + b"x" + WHOLE[21:], 1000)],
)
def test_unusable_corrected_timestamps_file_falls_back_to_the_batch_headers(
    content: bytes | None, size: int
) -> None:
    segment = told(content, size)
    assert segment.max_timestamp == -1
    assert not segment.wrong_timestamps
