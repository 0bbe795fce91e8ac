"""The compiled checks and those in Python say the same of everything, whatever a client may send."""

from __future__ import annotations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from rivven.errors import InvalidRecord
from rivven.records.batch import Record, batch_body, build_batch, parse_header
from rivven.records.record_checks import (
    INT64_MAX,
    INT64_MIN,
    LOOK_CLOSER,
    RecordRules,
    check_records,
    compiled,
    largest_timestamp,
)
from rivven.records.unreadable import RecordsUnreadable

pytestmark = pytest.mark.skipif(
    not compiled(), reason="rivven/records/native.c was not compiled: there was no compiler"
)

numbers = st.integers(INT64_MIN, INT64_MAX) | st.sampled_from([-1, 0, 1, INT64_MIN, INT64_MAX, 2**62])
times = st.integers(-1, 2**62)
some_bytes = st.none() | st.binary(max_size=200)
contents = st.lists(
    st.tuples(
        times, some_bytes, some_bytes, st.lists(st.tuples(st.text(max_size=3), some_bytes), max_size=3)
    ),
    min_size=1,
    max_size=8,
)
changes = st.lists(st.tuples(st.integers(0, 2000), st.sampled_from("=+-"), st.integers(0, 255)), max_size=3)


def by_python(body: bytes, count: int, base: int, rules: RecordRules) -> int:
    header = parse_header(build_batch([Record(0, 0, b"", b"")]))._replace(
        record_count=count, last_offset_delta=count - 1, base_timestamp=base
    )
    try:
        largest, in_sequence = check_records(header, body, rules)
    except (RecordsUnreadable, InvalidRecord):
        return LOOK_CLOSER
    return largest if in_sequence else LOOK_CLOSER


def by_compiled(body: bytes, count: int, base: int, rules: RecordRules) -> int:
    header = parse_header(build_batch([Record(0, 0, b"", b"")]))._replace(
        record_count=count, last_offset_delta=count - 1, base_timestamp=base
    )
    before = b"\x7f" * 3
    return largest_timestamp(memoryview(before + body), len(before), header, rules)


def changed(body: bytes, what: list[tuple[int, str, int]]) -> bytes:
    out = bytearray(body)
    for place, kind, value in what:
        at = place % (len(out) + 1)
        out[at : at + (kind != "+")] = b"" if kind == "-" else bytes([value])
    return bytes(out)


rules = st.builds(
    RecordRules,
    st.booleans(),
    st.sampled_from([INT64_MIN, 0, 5]),
    st.sampled_from([INT64_MAX, 2**61]),
    st.none(),
)


@settings(max_examples=500)
@given(contents, changes, st.integers(-1, 1), times | numbers, rules)
@pytest.mark.slow
def test_damaged_records(
    records: list[tuple[int, bytes | None, bytes | None, list[tuple[str, bytes | None]]]],
    what: list[tuple[int, str, int]],
    miscounted: int,
    base: int,
    asked: RecordRules,
) -> None:
    batch = build_batch([Record(offset, *record) for offset, record in enumerate(records)])
    body = changed(batch_body(batch, 0, parse_header(batch)), what)
    base = parse_header(batch).base_timestamp if base % 2 else base
    count = len(records) + (miscounted if what else 0)
    assert by_compiled(body, count, base, asked) == by_python(body, count, base, asked)


@settings(max_examples=500)
@given(st.binary(max_size=60), st.integers(0, 5), numbers, rules)
def test_random_bytes(body: bytes, count: int, base: int, asked: RecordRules) -> None:
    assert by_compiled(body, count, base, asked) == by_python(body, count, base, asked)


def test_whole_batches_are_right() -> None:
    """Against two checks that agree on refusing everything."""
    records = [Record(i, 1000 - i, b"k", None, [("h", b"v"), ("", None)]) for i in range(300)]
    batch = build_batch(records)
    body = batch_body(batch, 0, parse_header(batch))
    assert by_compiled(body, 300, 1000, RecordRules(True)) == 1000
    assert by_python(body, 300, 1000, RecordRules(True)) == 1000
