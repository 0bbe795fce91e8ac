"""A read of unencrypted batches reports a wrong checksum, and neither returns nor skips that batch."""

import pytest

from rivven.log.batch_search import ReadRequest, check_batches, read_batches
from rivven.log.segment_scan import BatchDamaged
from rivven.records.batch import patch_offset_and_epoch
from tests.unit.log.harness import batch_of

LENGTH_AT, LAST_OFFSET_DELTA_AT = 8, 23


def stored(size=10):
    """Three batches of two records each, and the size of one."""
    data = bytearray()
    for offset in (0, 2, 4):
        batch = batch_of(b"a", bytes(size))
        patch_offset_and_epoch(batch, offset, 0)
        data += batch
    return data, len(batch)


def read(data, offset, max_bytes=1 << 20):
    request = ReadRequest(offset, max_bytes, upper_bound=6, at_least_one=True)
    return read_batches(lambda size, at: data[at : at + size], 0, len(data), request, len(data))


@pytest.mark.parametrize("number", range(3))
@pytest.mark.parametrize(("size", "max_bytes"), [(10, 1 << 20), (20_000, 1)], ids=["together", "alone"])
def test_read_reports_a_wrong_checksum_at_its_batch(number, size, max_bytes):
    data, batch_bytes = stored(size)
    data[(number + 1) * batch_bytes - 3] ^= 1
    with pytest.raises(BatchDamaged, match="CRC") as damage:
        for offset in (0, 2, 4):
            read(data, offset, max_bytes)
    assert damage.value.position == number * batch_bytes


@pytest.mark.parametrize("number", range(3))
@pytest.mark.parametrize(
    ("at", "bit"),
    [(LAST_OFFSET_DELTA_AT + 3, 1), (LAST_OFFSET_DELTA_AT, 0x80), (LAST_OFFSET_DELTA_AT, 1)],
    ids=["lowered", "negative", "beyond the end"],
)
def test_damaged_last_offset_makes_no_reader_skip_records_or_wait(number, at, bit):
    data, batch_bytes = stored()
    data[number * batch_bytes + at] ^= bit
    with pytest.raises(BatchDamaged, match="CRC"):
        read(data, 2 * number + 1)


def test_damaged_length_of_a_skipped_batch_hides_no_later_one():
    data, _ = stored()
    data[LENGTH_AT + 1] ^= 1
    assert read(data, 2) is None  # The log then reports that its file is cut short.


def test_real_gap_is_no_damage():
    data, batch_bytes = stored()
    del data[batch_bytes : 2 * batch_bytes]
    assert read(data, 2).result.first_offset == 4
    assert read(data[:batch_bytes], 2).result is None


def test_bytes_that_end_inside_a_batch_are_damaged():
    data, batch_bytes = stored()
    check_batches(data, 0)
    for end in (5, batch_bytes - 1, len(data) - 1):
        with pytest.raises(BatchDamaged):
            check_batches(data[:end], 0)
