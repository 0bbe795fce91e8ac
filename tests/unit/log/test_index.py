from __future__ import annotations

import sys

from rivven.log.index import SegmentIndex


def _index() -> SegmentIndex:
    index = SegmentIndex()
    for offset, position, timestamp in ((9, 500, 1000), (19, 1000, 1000), (29, 1500, 3000)):
        index.add(offset, position)
        index.add_time(timestamp, offset)
    return index


def test_index_files_have_kafkas_binary_format() -> None:
    """`.index`: relative offset u32, position u32. `.timeindex`: timestamp i64, relative offset u32."""
    index = _index()
    assert index.encode_offsets().hex() == "00000009000001f400000013000003e80000001d000005dc"
    assert index.encode_times().hex() == "00000000000003e8000000090000000000000bb80000001d"


def test_segment_index_is_read_back_as_written() -> None:
    index = SegmentIndex.decode(_index().encode_offsets(), _index().encode_times(), 2000)
    assert index is not None
    assert index.entries == _index().entries and index.time_entries == _index().time_entries


def test_index_lookup_returns_the_last_entry_at_or_before_the_offset() -> None:
    index = _index()
    found = {offset: index.entry_before(offset) for offset in (0, 8, 9, 10, 28, 29, 100)}
    assert found == {
        0: (0, -1),
        8: (0, -1),
        9: (500, 9),
        10: (500, 9),
        28: (1000, 19),
        29: (1500, 29),
        100: (1500, 29),
    }


def test_time_index_lookup_returns_the_last_entry_before_the_timestamp() -> None:
    index = _index()
    assert index.time_before(1000) is None
    assert index.time_before(1001) == (1000, 9)
    assert index.time_before(5000) == (3000, 29)
    assert index.latest_time_before(29) == (1000, 9)
    assert index.latest_time_before(9) is None
    assert index.last_time() == (3000, 29)


def test_truncating_an_index_drops_the_entries_after_the_cut() -> None:
    index = _index()
    index.truncate(1500, 25)
    assert index.entries == [(9, 500), (19, 1000)]
    assert index.time_entries == [(1000, 9)]


def test_malformed_segment_index_is_refused() -> None:
    good, times = _index().encode_offsets(), _index().encode_times()
    assert SegmentIndex.decode(good[:-1], times, 2000) is None
    assert SegmentIndex.decode(good, times[:-1], 2000) is None
    assert SegmentIndex.decode(good, times, 1500) is None, "beyond the segment"
    assert SegmentIndex.decode(good[8:] + good[:8], times, 2000) is None, "not ascending"
    assert SegmentIndex.decode(good, times[12:] + times[:12], 2000) is None
    assert SegmentIndex.decode(bytes(16), b"", 2000) is None


def test_index_encoding_and_decoding_run_no_python_line_per_entry() -> None:
    """The event loop does both for the active segment, which may have a quarter of a million entries."""
    index, lines = SegmentIndex(), []
    for number in range(1_000):
        index.add(number, 100 * number)
        index.add_time((number - 500) << 31, number)

    def trace(frame, event, _argument):
        lines.append(frame.f_lineno)
        return trace

    former = sys.gettrace()
    sys.settrace(trace)
    try:
        decoded = SegmentIndex.decode(index.encode_offsets(), index.encode_times(), 100_000)
    finally:
        sys.settrace(former)
    assert decoded is not None and decoded.time_entries == index.time_entries
    assert len(lines) < 100
