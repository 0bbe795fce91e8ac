"""What compaction keeps of one batch."""

from __future__ import annotations

import pytest

from rivven.log.compaction.batch import HORIZON_MS_MAX, Cleaned, CleaningRules, Kept, clean_batch
from rivven.log.compaction.key_map import KeyMap
from rivven.records.batch import (
    Record,
    assemble_batch,
    build_batch,
    crc_matches,
    parse_header,
    patch_log_append_time,
    patch_max_timestamp,
    read_records,
)
from rivven.records.compression import CODECS, GZIP, LZ4

NOW, RETENTION = 100_000, 5_000


def rules(
    last: dict[bytes, int], *, end: int = 1000, now: int = NOW, retention: int = RETENTION
) -> CleaningRules:
    keys = KeyMap(1 << 16, b"s")
    for key, offset in last.items():
        keys.put(key, offset)
    return CleaningRules(keys, end, now, retention)


def clean(batch: bytearray, rules_: CleaningRules, last_of_producer: bool = False) -> Cleaned:
    return clean_batch(memoryview(batch), parse_header(batch), rules_, last_of_producer)


def keys_of(batch: bytearray | None) -> list[tuple[bytes | None, int]]:
    assert batch is not None
    header = parse_header(batch)
    assert crc_matches(batch, 0, header)
    assert len(batch) == header.size_bytes
    return [(record.key, record.offset) for record in read_records(batch, 0, header)]


def three(codec: int = 0) -> bytearray:
    return build_batch(
        [Record(10 + i, 500 + i, key, b"v", [("h", key)]) for i, key in enumerate((b"a", b"b", b"c"))],
        leader_epoch=6,
        codec=codec,
        producer_id=4,
        producer_epoch=1,
        base_sequence=70,
    )


def test_compaction_leaves_a_batch_of_latest_records_unchanged() -> None:
    assert clean(three(), rules({b"a": 10, b"b": 11})) == Cleaned(Kept.UNCHANGED)


@pytest.mark.parametrize("codec", CODECS.values(), ids=CODECS.keys())
def test_compaction_removes_superseded_records_and_changes_nothing_else(codec: int) -> None:
    batch = three(codec)
    cleaned = clean(batch, rules({b"a": 12, b"c": 900}))
    assert (cleaned.kept, cleaned.removed, cleaned.tombstones_removed) == (Kept.REWRITTEN, 2, 0)
    assert keys_of(cleaned.batch) == [(b"b", 11)]
    assert cleaned.batch is not None
    before, after = parse_header(batch), parse_header(cleaned.batch)
    assert after == before._replace(
        batch_length=after.batch_length, crc=after.crc, record_count=1, max_timestamp=501
    )
    (record,) = read_records(cleaned.batch, 0, after)
    assert (record.timestamp, record.value, record.headers) == (501, b"v", [("h", b"b")])


def test_compaction_drops_a_superseded_batch_or_empties_it_if_it_is_its_producers_last() -> None:
    gone = rules({b"a": 90, b"b": 91, b"c": 92})
    assert clean(three(), gone) == Cleaned(Kept.DROPPED, None, 3)
    emptied = clean(three(GZIP), gone, last_of_producer=True)
    assert (emptied.kept, emptied.removed) == (Kept.EMPTIED, 3)
    assert emptied.batch is not None
    header = parse_header(emptied.batch)
    assert keys_of(emptied.batch) == []
    assert (header.record_count, header.codec, header.size_bytes) == (0, 0, 61)
    assert (header.base_offset, header.last_offset) == (10, 12)
    assert (header.producer_id, header.producer_epoch, header.base_sequence, header.last_sequence) == (
        4,
        1,
        70,
        72,
    )


def test_compaction_keeps_an_empty_batch_as_long_as_its_producer_is_known() -> None:
    empty = clean(three(), rules({b"a": 90, b"b": 91, b"c": 92}), last_of_producer=True).batch
    assert empty is not None
    assert clean(empty, rules({}), last_of_producer=True).kept is Kept.UNCHANGED
    assert clean(empty, rules({})).kept is Kept.DROPPED
    assert clean(empty, rules({}, end=12)).kept is Kept.UNCHANGED


def test_first_compaction_of_a_tombstone_sets_its_delete_horizon() -> None:
    batch = build_batch([Record(10, 500, b"a", None), Record(11, 700, b"b", b"v")], codec=LZ4)
    cleaned = clean(batch, rules({b"a": 10}))
    assert (cleaned.kept, cleaned.removed) == (Kept.REWRITTEN, 0)
    assert cleaned.batch is not None
    header = parse_header(cleaned.batch)
    assert header.delete_horizon_ms == NOW + RETENTION
    assert header.max_timestamp == 700
    assert [r.timestamp for r in read_records(cleaned.batch, 0, header)] == [500, 700]
    assert clean(cleaned.batch, rules({}, now=NOW + RETENTION - 1)).kept is Kept.UNCHANGED
    expired = clean(cleaned.batch, rules({}, now=NOW + RETENTION))
    assert (expired.removed, expired.tombstones_removed) == (1, 1)
    assert keys_of(expired.batch) == [(b"b", 11)]
    assert expired.batch is not None
    (record,) = read_records(expired.batch, 0, parse_header(expired.batch))
    assert record.timestamp == 700


def test_delete_horizon_near_the_largest_timestamp_fits_its_field() -> None:
    batch = build_batch([Record(10, -1, b"a", None), Record(11, 700, b"b", b"v")])
    cleaned = clean(batch, rules({}, retention=2**63 - 1))
    assert cleaned.batch is not None
    header = parse_header(cleaned.batch)
    assert header.delete_horizon_ms == HORIZON_MS_MAX
    assert [r.timestamp for r in read_records(cleaned.batch, 0, header)] == [-1, 700]


def test_compaction_sets_no_delete_horizon_on_a_partly_scanned_batch_but_drops_superseded_records() -> None:
    batch = build_batch([Record(10, 1, b"a", b"v"), Record(11, 1, b"b", None), Record(12, 1, b"c", None)])
    cleaned = clean(batch, rules({b"a": 11, b"b": 11}, end=12))
    assert keys_of(cleaned.batch) == [(b"b", 11), (b"c", 12)]
    assert cleaned.batch is not None
    assert parse_header(cleaned.batch).delete_horizon_ms is None
    assert clean(batch, rules({b"a": 99}, end=10)).kept is Kept.UNCHANGED


def test_compaction_removes_records_without_a_key() -> None:
    """As in Kafka: what was written before the topic became compacted has nothing to be found by."""
    batch = build_batch([Record(10, 1, None, b"v"), Record(11, 1, b"a", b"v")])
    assert keys_of(clean(batch, rules({})).batch) == [(b"a", 11)]


def test_compaction_keeps_unreadable_batches_byte_for_byte() -> None:
    gone = rules({b"a": 900, b"k": 900})
    broken = assemble_batch(parse_header(build_batch([Record(10, 1, b"k", b"v")])), b"\xff" * 9)
    assert clean(broken, gone) == Cleaned(Kept.UNREADABLE)
    boastful = assemble_batch(parse_header(broken)._replace(record_count=2**31 - 1), b"\x00" * 20)
    assert clean(boastful, gone) == Cleaned(Kept.UNREADABLE)


def test_compaction_keeps_log_append_timestamps() -> None:
    batch = build_batch([Record(10, 1, b"a", None), Record(11, 2, b"b", b"v"), Record(12, 3, b"c", b"v")])
    patch_log_append_time(batch, 9999)
    cleaned = clean(batch, rules({b"c": 500}))
    assert cleaned.batch is not None
    header = parse_header(cleaned.batch)
    assert header.log_append_time
    assert {record.timestamp for record in read_records(cleaned.batch, 0, header)} == {9999}


@pytest.mark.parametrize("end", [1000, 5], ids=["within the key map", "beyond it"])
def test_compaction_corrects_a_wrong_max_timestamp_in_a_batch_header(end: int) -> None:
    """Segments are merged: what told the true times of one of them would be lost."""
    batch = three()
    patch_max_timestamp(batch, -1)
    cleaned = clean(batch, rules({}, end=end))
    assert cleaned == Cleaned(Kept.REWRITTEN, three())


DAY = 86_400_000


def horizon_from(now: int, *, timestamp: int = 10 * DAY) -> bytearray:
    """A tombstone whose horizon a pass has set when its clock showed `now`."""
    batch = clean(build_batch([Record(10, timestamp, b"a", None)]), rules({}, now=now, retention=DAY)).batch
    assert batch is not None
    return batch


def test_compaction_resets_a_delete_horizon_that_was_set_by_a_clock_running_ahead() -> None:
    batch = clean(horizon_from(400 * DAY), rules({}, now=11 * DAY, retention=DAY)).batch
    assert batch is not None and parse_header(batch).delete_horizon_ms == 12 * DAY
    assert [record.timestamp for record in read_records(batch, 0, parse_header(batch))] == [10 * DAY]


def test_delete_horizon_set_by_a_clock_that_was_behind_spares_a_young_tombstone() -> None:
    batch = horizon_from(2 * DAY)
    assert clean(batch, rules({}, now=10 * DAY + DAY // 2, retention=DAY)).kept is Kept.UNCHANGED
    assert clean(batch, rules({}, now=11 * DAY, retention=DAY)).kept is Kept.DROPPED


def test_compaction_sets_no_delete_horizon_after_a_suspicious_clock_jump() -> None:
    doubted = CleaningRules(KeyMap(1 << 16, b"s"), 1000, 0, DAY, current=False)
    for batch in (build_batch([Record(10, DAY, b"a", None)]), horizon_from(10 * DAY)):
        assert clean(batch, doubted).kept is Kept.UNCHANGED
