"""A large batch is cut to the acquired records, and stays whole wherever that is not safe."""

import pytest

from rivven.records.batch import assemble_batch, build_batch, crc_matches, parse_header, read_records
from rivven.records.batch_parts import SKIPPED_AT_MOST, part_of_batch
from rivven.records.compression import GZIP
from rivven.records.record import Record


def jobs(offsets, size=300):
    return [
        Record(offset=n, timestamp=5_000 - n, key=b"%d" % n, value=bytes(n % size), headers=[("h", b"x")])
        for n in offsets
    ]


@pytest.mark.parametrize(("first", "end"), [(100, 101), (250, 266), (399, 400), (7, 103), (398, 900)])
def test_part_has_the_acquired_records_unchanged_and_a_valid_checksum(first, end):
    records = jobs(range(100, 400))
    batch = bytes(build_batch(records, producer_id=9, producer_epoch=1, base_sequence=4, transactional=True))
    part = part_of_batch(batch, first, end)
    header, before = parse_header(part), parse_header(batch)
    assert (crc_matches(part, 0, header), header.size_bytes) == (True, len(part))
    whole = read_records(batch, 0, before)
    assert list(read_records(part, 0, header)) == [each for each in whole if first <= each.offset < end]
    changed = {name for name in header._fields if getattr(header, name) != getattr(before, name)}
    assert changed == {"batch_length", "crc", "record_count"}


def with_body(change):
    batch = build_batch(jobs(range(300)))
    return assemble_batch(parse_header(batch), change(bytes(batch[61:])))


def out_of_order():
    return build_batch(jobs([*range(200), 201, 200, *range(202, 300)]))


@pytest.mark.parametrize(
    "make",
    [
        pytest.param(lambda: build_batch(jobs(range(300), size=2)), id="small"),
        pytest.param(
            lambda: build_batch(jobs(range(8_000)), codec=GZIP), id="compressed", marks=pytest.mark.medium
        ),
        pytest.param(lambda: build_batch(jobs(range(0, 600, 2))), id="compacted"),
        pytest.param(lambda: build_batch(jobs(range(300)))[:-1] + b"y", id="damaged"),
        pytest.param(lambda: with_body(lambda body: b"\xff\xff\x7f" + body), id="negative length"),
        pytest.param(lambda: with_body(lambda body: b"\xfe\xff\x7f" + body), id="too long"),
        pytest.param(out_of_order, id="out of order"),
    ],
)
def test_batch_stays_whole(make):
    batch = bytes(make())
    assert part_of_batch(batch, 200, 201) is batch


def test_work_of_a_cut_is_bounded():
    batch = bytes(build_batch(jobs(range(SKIPPED_AT_MOST + 2), size=1)))
    assert len(part_of_batch(batch, SKIPPED_AT_MOST, SKIPPED_AT_MOST + 1)) < 100
    assert part_of_batch(batch, SKIPPED_AT_MOST + 1, SKIPPED_AT_MOST + 2) is batch
    assert part_of_batch(batch, 0, 501) is batch
