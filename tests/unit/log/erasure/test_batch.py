"""What an erasure keeps of a batch."""

import pytest

from rivven.errors import CorruptMessage
from rivven.log.erasure import record_list
from rivven.log.erasure.batch import Erasing
from rivven.records.batch import (
    Record,
    assemble_batch,
    build_batch,
    crc_matches,
    parse_header,
    patch_log_append_time,
    patch_offset_and_epoch,
    read_records,
)
from rivven.records.control import Marker, build_marker

PRODUCER = {"producer_id": 7, "producer_epoch": 2, "base_sequence": 40, "transactional": True}


def stored(codec=0):
    """Offsets 10 to 13, with times 100 to 103. The first record has no key."""
    records = [Record(at, 100 + at, b"k" if at else None, b"value %d" % at, [("h", b"x")]) for at in range(4)]
    batch = build_batch(records, codec=codec, **PRODUCER)
    patch_offset_and_epoch(batch, 10, 3)
    return memoryview(batch)


def kept_of(batch, *pairs, floor=0, needed=()):
    erasing = Erasing(floor, record_list.encode_pairs(pairs), needed)
    return erasing.without_erased(batch, parse_header(batch)), erasing.mismatched


def records_of(batch):
    header = parse_header(batch)
    assert crc_matches(batch, 0, header)
    return list(read_records(batch, 0, header))


@pytest.mark.parametrize("codec", range(5))
def test_erasure_keeps_the_other_records_and_the_producer_fields_of_a_batch(codec):
    batch = stored(codec)
    kept, _ = kept_of(batch, (11, 101), (13, 103))
    assert records_of(kept) == records_of(batch)[::2]
    changed = {"batch_length": 0, "crc": 0, "record_count": 2, "max_timestamp": 102}
    assert parse_header(kept)._replace(batch_length=0, crc=0) == parse_header(batch)._replace(**changed)


def test_erasure_keeps_an_emptied_batch_header_only_if_the_log_still_needs_it():
    every = [(10 + at, 100 + at) for at in range(4)]
    assert kept_of(stored(), *every)[0] is None
    header = parse_header(kept_of(stored(1), *every, needed=(13,))[0])
    assert (header.record_count, header.last_offset, header.last_sequence) == (0, 13, 43)


def test_erasure_skips_a_listed_offset_whose_record_has_a_different_timestamp():
    batch, marker = stored(), memoryview(build_marker(7, 2, Marker(True, 0), 100))
    assert kept_of(batch, (11, 102), (14, 104)) == (batch, [11])
    assert kept_of(marker, (0, 100), floor=5) == (marker, [0])


def test_erasure_matches_a_record_by_its_log_append_time():
    patch_log_append_time(batch := stored(), 555)
    assert [each.offset for each in records_of(kept_of(batch, (11, 555))[0])] == [10, 12, 13]


def test_erasure_also_removes_records_of_a_batch_that_lie_below_the_given_start_offset():
    assert [each.offset for each in records_of(kept_of(stored(), floor=12)[0])] == [12, 13]


def test_erasure_never_reports_an_unparsable_batch_as_clean():
    broken = memoryview(assemble_batch(parse_header(stored()), b"\xff" * 30))
    with pytest.raises(CorruptMessage, match="offset 10"):
        Erasing(0, record_list.encode_pairs([(11, 101)])).first_to_erase(broken, parse_header(broken))
    assert kept_of(broken, (20, 0))[0] is broken
    assert kept_of(broken, floor=14)[0] is None
