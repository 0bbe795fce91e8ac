"""What is said of records that break a topic's rules."""

import runpy
import sys
from types import SimpleNamespace

import pytest

from rivven.errors import ErrorCode, InvalidRecord
from rivven.records import record_checks
from rivven.records.batch import Record, batch_body, build_batch, parse_header
from rivven.records.record_checks import RecordRules, TimestampOutOfRange, check_records, renumbered


def check(records: list[Record], rules: RecordRules) -> tuple[int, bool]:
    batch = build_batch(records)
    header = parse_header(batch)
    return check_records(header, batch_body(batch, 0, header), rules)


def test_every_record_rule_violation_is_reported_with_its_record_and_reason() -> None:
    records = [
        Record(0, 5, None, b""),
        Record(1, 9, b"k", b""),
        Record(2, 50, b"k", b""),
        Record(3, -1, b"k", b""),
    ]
    assert check(records, RecordRules()) == (50, True)
    with pytest.raises(TimestampOutOfRange) as caught:
        check(records, RecordRules(True, 6, 49))
    assert caught.value.code is ErrorCode.INVALID_TIMESTAMP
    (first, reason), (second, other) = caught.value.record_errors
    assert (first, second) == (0, 2)
    assert "without a key" in reason
    assert "timestamp 50 is not in 6..49" in other
    with pytest.raises(InvalidRecord) as caught:
        check(records, RecordRules(True))
    assert caught.value.code is ErrorCode.INVALID_RECORD


def test_renumbered_records_get_new_offsets_and_keep_their_other_fields() -> None:
    batch = build_batch([Record(3, 5, None, b"a", [("h", None)]), Record(9, 4, b"k", b"b")], base_offset=0)
    header = parse_header(batch)
    body = batch_body(batch, 0, header)
    expected = build_batch([Record(0, 5, None, b"a", [("h", None)]), Record(1, 4, b"k", b"b")])
    assert renumbered(header, body) == batch_body(expected, 0, parse_header(expected))


def test_native_record_checker_compiled_from_an_older_source_is_not_used(monkeypatch) -> None:
    monkeypatch.setitem(sys.modules, "rivven.records.native", SimpleNamespace(largest_timestamp=max))
    loaded = runpy.run_path(record_checks.__file__)
    batch = memoryview(build_batch([Record(0, 5, None, b"a")]))
    assert not loaded["has_native_checks"]()
    assert loaded["check_batches_natively"]([batch], RecordRules(), 1000, False) == [None]
