"""What stored batches really say."""

import pytest

from rivven.records.batch import (
    Record,
    assemble_batch,
    build_batch,
    crc_matches,
    parse_header,
    patch_log_append_time,
    patch_max_timestamp,
)
from rivven.records.compression import CODECS
from rivven.records.decode_errors import RecordsUnreadable
from rivven.records.stored_timestamps import true_max_timestamp, with_true_timestamp


@pytest.mark.parametrize("codec", CODECS.values(), ids=CODECS.keys())
@pytest.mark.parametrize("offsets", [(10, 11, 12), (10, 14, 90)], ids=["as sent", "compacted"])
def test_true_max_timestamp_of_a_stored_batch_comes_from_its_records(
    codec: int, offsets: tuple[int, ...]
) -> None:
    times = (500, 700, 600)
    records = [Record(at, time, b"k", b"v") for at, time in zip(offsets, times, strict=True)]
    batch = memoryview(build_batch(records, codec=codec))
    assert with_true_timestamp(batch, parse_header(batch)) is None
    patch_max_timestamp(batch, -1)
    assert true_max_timestamp(batch, parse_header(batch)) == 700
    right = with_true_timestamp(batch, parse_header(batch))
    assert right is not None
    assert parse_header(right).max_timestamp == 700
    assert crc_matches(right, 0, parse_header(right))


def test_stored_batch_with_log_append_time_needs_no_timestamp_correction() -> None:
    batch = memoryview(build_batch([Record(0, 5, b"k", b"v")]))
    patch_log_append_time(batch, 9)
    assert with_true_timestamp(batch, parse_header(batch)) is None
    empty = memoryview(assemble_batch(parse_header(batch)._replace(record_count=0, max_timestamp=3), b""))
    assert true_max_timestamp(empty, parse_header(empty)) == 3


def test_timestamp_correction_leaves_an_unreadable_batch_unchanged() -> None:
    header = parse_header(build_batch([Record(0, 5, b"k", b"v")]))
    batch = memoryview(assemble_batch(header._replace(attributes=1), b"not gzip"))
    assert with_true_timestamp(batch, parse_header(batch)) is None
    with pytest.raises(RecordsUnreadable):
        true_max_timestamp(batch, parse_header(batch))
