"""The offsets without a record inside batches."""

from rivven.records.batch import Record, assemble_batch, build_batch, parse_header
from rivven.records.missing_offsets import RANGES_AT_ONCE, find_missing_offsets


def thinned(base, last, offsets, codec=0):
    built = build_batch([Record(at, 0, None, b"v") for at in offsets], base_offset=base, codec=codec)
    return bytes(assemble_batch(parse_header(built)._replace(last_offset_delta=last - base), built[61:]))


def test_offset_gap_search_finds_gaps_inside_a_batch_but_not_between_batches():
    data = thinned(0, 6, [2, 5]) + thinned(10, 12, [10, 12], codec=1)
    assert find_missing_offsets(data, 0) == ([(0, 2), (3, 5), (6, 7), (11, 12)], None)
    assert find_missing_offsets(data, 4) == ([(4, 5), (6, 7), (11, 12)], None)


def test_long_offset_gap_search_stops_at_a_record_and_can_be_resumed():
    offsets = range(0, 2 * RANGES_AT_ONCE + 5, 2)
    data = thinned(0, offsets[-1], offsets)
    first, end = find_missing_offsets(data, 0)
    assert (len(first), end) == (RANGES_AT_ONCE, 2 * RANGES_AT_ONCE)
    assert find_missing_offsets(data, end) == ([(end + 1, end + 2), (end + 3, end + 4)], None)
