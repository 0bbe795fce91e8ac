"""The compiled checks and those in Python say the same of everything, whatever a client may send."""

from __future__ import annotations

import random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from rivven.config.topic_settings import TopicConfig
from rivven.errors import InvalidRecord, RivvenError
from rivven.records.batch import (
    HEADER,
    HEADER_BYTES,
    LOCAL_PRODUCER_IDS,
    TRANSACTIONAL,
    BatchHeader,
    Record,
    assemble_batch,
    batch_body,
    build_batch,
    parse_header,
)
from rivven.records.decode_errors import RecordsUnreadable
from rivven.records.record_checks import (
    INT64_MAX,
    INT64_MIN,
    LOOK_CLOSER,
    RecordRules,
    check_batches_natively,
    check_records,
    has_native_checks,
    largest_timestamp,
)
from rivven.records.validation import validate_produce
from tests.effort import examples
from tests.skips import NO_COMPILER

pytestmark = pytest.mark.skipif(not has_native_checks(), reason=NO_COMPILER)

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
    except RecordsUnreadable, InvalidRecord:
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


@settings(max_examples=examples(500))
@given(contents, changes, st.integers(-1, 1), times | numbers, rules)
@pytest.mark.slow
def test_compiled_and_python_record_checks_agree_on_damaged_records(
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


@settings(max_examples=examples(500))
@given(st.binary(max_size=60), st.integers(0, 5), numbers, rules)
def test_compiled_and_python_record_checks_agree_on_random_bytes(
    body: bytes, count: int, base: int, asked: RecordRules
) -> None:
    assert by_compiled(body, count, base, asked) == by_python(body, count, base, asked)


def test_compiled_and_python_record_checks_both_accept_a_valid_batch() -> None:
    """Against two checks that agree on refusing everything."""
    records = [Record(i, 1000 - i, b"k", None, [("h", b"v"), ("", None)]) for i in range(300)]
    batch = build_batch(records)
    body = batch_body(batch, 0, parse_header(batch))
    assert by_compiled(body, 300, 1000, RecordRules(True)) == 1000
    assert by_python(body, 300, 1000, RecordRules(True)) == 1000


def header_by_python(batch, asked: RecordRules, bytes_max: int, transactional: bool) -> BatchHeader | None:
    """The header of an uncompressed batch that Python accepts without a change."""
    config = TopicConfig(max_message_bytes=bytes_max)
    try:
        header = validate_produce(batch, api_version=9, config=config, transactional=transactional)
        checked = None if header.codec else check_records(header, bytes(batch[HEADER_BYTES:]), asked)
    except RivvenError:
        return None
    return header if checked == (header.max_timestamp, True) else None


EDGES = {
    "base_offset": [1, -1],
    "leader_epoch": [0, 7, -(2**31)],
    "magic": [1, 3, -1],
    "attributes": [TRANSACTIONAL, TRANSACTIONAL, TRANSACTIONAL | 1, -1, *(1 << bit for bit in range(15))],
    "last_offset_delta": [-1, 0, 1, 2**31 - 1],
    "base_timestamp": [-1, 0, INT64_MIN, INT64_MAX],
    "max_timestamp": [-2, -1, 0, INT64_MAX],
    "producer_id": [-2, -1, 0, LOCAL_PRODUCER_IDS - 1, LOCAL_PRODUCER_IDS],
    "producer_epoch": [-1, 0, 2**15 - 1],
    "base_sequence": [-1, 0, 2**31 - 1],
    "record_count": [-1, 0, 1, 2, 2**31 - 1],
}


def some_batch(chance: random.Random) -> memoryview:
    """A batch that is sound, has a header at the edge of a rule, or is damaged before or after its CRC."""
    keys, count = (None, b"k", b"key", b""), chance.randrange(1, 4)
    records = [Record(n, chance.randrange(-1, 40), chance.choice(keys), bytes(n * 70)) for n in range(count)]
    batch = build_batch(
        records, **chance.choice(({}, {"producer_id": 5, "producer_epoch": 1, "base_sequence": 3}))
    )
    damage = [(chance.randrange(2000), chance.choice("=+-"), chance.randrange(256))]
    edges = {name: chance.choice(EDGES[name]) for name in chance.sample(sorted(EDGES), chance.randrange(3))}
    body = changed(batch[HEADER_BYTES:], damage if chance.random() < 0.15 else [])
    batch = assemble_batch(parse_header(batch)._replace(**edges), body)
    cut = chance.randrange(HEADER.size + 2) if chance.random() < 0.02 else None
    return memoryview(changed(batch, damage if chance.random() < 0.15 else [])[:cut])


def test_checking_all_batches_of_a_request_in_one_call_matches_checking_each() -> None:
    chance, accepted = random.Random(4), []
    for _ in range(400):
        batches = [some_batch(chance) for _ in range(chance.randrange(20))]
        asked = RecordRules(
            chance.random() < 0.2, chance.choice((INT64_MIN, 3)), chance.choice((INT64_MAX, 36))
        )
        limits = chance.choice((1 << 20, 1 << 20, *map(len, batches[:1]))), chance.random() < 0.5
        expected = [header_by_python(batch, asked, *limits) for batch in batches]
        assert check_batches_natively([None, *batches], asked, *limits) == [None, *expected]
        accepted += filter(None, check_batches_natively(batches, asked, *limits))
    assert len(accepted) > 500 and any(header.is_transactional for header in accepted)
