"""A small batch cannot ask for much work, whatever it inflates to."""

from __future__ import annotations

import pytest

from rivven.errors import ErrorCode, RivvenError
from rivven.records.batch import parse_header
from rivven.records.compression import GZIP, LZ4, NONE, SNAPPY, ZSTD
from rivven.records.record_checks import HEADERS_MAX, RENUMBERED_RECORDS_MAX, RecordRules
from rivven.records.timestamps import first_offset_with_timestamp
from rivven.records.validation import INLINE_INFLATED_MAX, check_inline, open_and_validate
from tests.shipped.dense_batches import many_headers, many_records

RULES = RecordRules()


def inline(data):
    return check_inline(
        memoryview(data), parse_header(data), RULES, memoryview(bytearray(INLINE_INFLATED_MAX))
    )


@pytest.mark.parametrize("codec", [NONE, GZIP, SNAPPY, LZ4, ZSTD])
def test_batch_with_too_many_records_or_headers_to_renumber_is_refused_as_too_large(codec):
    for data in (
        many_records(RENUMBERED_RECORDS_MAX + 1, codec),
        many_headers(HEADERS_MAX + 1, codec, offset=5),
    ):
        assert inline(data) is None
        with pytest.raises(RivvenError) as refused:
            open_and_validate(data, RULES, None, 1 << 30)
        assert refused.value.code is ErrorCode.MESSAGE_TOO_LARGE


def test_normal_sized_batch_with_wrong_record_offsets_is_renumbered():
    corrected = open_and_validate(many_records(10_000), RULES, None, 1 << 20)
    assert first_offset_with_timestamp(corrected, 0, 9_999)[0] == 9_999


def test_batch_with_very_many_headers_is_not_parsed_on_the_event_loop(monkeypatch):
    monkeypatch.setattr("rivven.records.record_checks.check_headers", lambda *_: pytest.fail("walked"))
    monkeypatch.setattr("rivven.records.record.check_headers", lambda *_: pytest.fail("walked"))
    assert inline(many_headers(100_000, NONE, offset=5)) is None
    assert first_offset_with_timestamp(many_headers(100_000), 0)[0] == 0


def test_event_loop_decompresses_only_in_proportion_to_the_bytes_sent():
    assert inline(many_headers(100)) is not None
    assert inline(many_headers(100_000)) is None
