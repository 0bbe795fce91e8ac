"""The pure parts of a read: cursors, and batches that no ordinary client writes."""

import json
from contextlib import ExitStack
from uuid import UUID

import pytest

from rivven.core.fair_share import Ledger
from rivven.features.rest import page
from rivven.features.rest.cursor import Cursor, Position, decode_cursor, encode_cursor
from rivven.features.rest.page import NeedsWorker, render_page
from rivven.features.rest.read_pools import WAITING_READS_MAX, ReadPools
from rivven.http.admin.problem_details import Problem
from rivven.records.batch import (
    HEADER_BYTES,
    LOG_APPEND_TIME,
    CorruptBatch,
    assemble_batch,
    build_batch,
    gap_batch,
    parse_header,
)
from rivven.records.compression import ZSTD
from rivven.records.record import Record

TOPIC = UUID(int=7)


def batch(*offsets, value=b"v", headers=(), **more):
    return bytes(build_batch([Record(offset, 5, None, value, headers) for offset in offsets], **more))


def with_body(data, change):
    return bytes(assemble_batch(parse_header(data), change(data[HEADER_BYTES:])))


def rendered(data, offset=0, limit=100):
    records, moved = render_page([(0, offset, data, [])], limit)
    return json.loads(b"[%b]" % records), moved


def test_cursor_without_a_time_has_the_released_format():
    cursor, released = (
        Cursor(TOPIC, None, {0: Position(5, 3)}, 1),
        "AQAAAAAAAAAAAAAAAAAAAAf_____AAEAAAAAAAAABQAAAAOYw_xJ",
    )
    assert (decode_cursor(released), encode_cursor(cursor)) == (cursor, released)


@pytest.mark.parametrize("valid_ms", [0, 1_798_833_600_000])
def test_a_cursor_is_refused_after_any_cut_or_changed_character(valid_ms):
    cursor = Cursor(TOPIC, None, {0: Position(2**63 - 1, 3), 1: Position(0)}, 1, valid_ms)
    text = encode_cursor(cursor)
    assert decode_cursor(text) == cursor
    assert decode_cursor(encode_cursor(cursor.narrowed(9))) == Cursor(TOPIC, 9, {9: Position(0)}, 0, valid_ms)
    for at, character in enumerate(text):
        for wrong in text[:at], text[:at] + ("B" if character == "A" else "A") + text[at + 1 :]:
            with pytest.raises(ValueError, match="incomplete"):
                decode_cursor(wrong)


@pytest.mark.parametrize(
    ("partition", "positions"),
    [
        (None, []),
        (None, [Position(-1)]),
        (None, [Position(0, -2)]),
        (None, [Position(0)] * 257),
        (0, [Position(0)] * 2),
        (-2, [Position(0)]),
    ],
)
def test_a_made_up_cursor_must_be_possible(partition, positions):
    with pytest.raises(ValueError, match="no answer"):
        decode_cursor(encode_cursor(Cursor(TOPIC, partition, dict(enumerate(positions)))))


def test_gaps_are_passed_and_a_position_has_the_epoch_of_the_offset_before_it():
    data = batch(0, 3, 4, leader_epoch=1) + batch(9, 10, leader_epoch=2) + gap_batch(20, 3)
    for start, limit, offsets, position in [
        (1, 1, [3], (4, 1)),
        (1, 2, [3, 4], (5, 1)),
        (5, 1, [9], (10, 2)),
        (10, 5, [10], (21, 3)),
        (11, 5, [], (21, 3)),
    ]:
        records, moved = rendered(data, start, limit)
        assert ([each["offset"] for each in records], moved) == (offsets, [(0, *position)])
    assert rendered(b"", 4) == rendered(data, 21) == ([], [])


def test_a_record_without_room_keeps_its_place_and_later_partitions_keep_theirs(monkeypatch):
    monkeypatch.setattr(page, "PAGE_BYTES_MAX", 300)
    fetched = [(0, 0, batch(0) + batch(1, value=b"x" * 300) + batch(2), []), (1, 0, batch(0), [])]
    assert render_page(fetched, 100)[1] == [(0, 1, -1)]


def test_odd_records_are_shown_or_reported_and_block_nothing(monkeypatch):
    monkeypatch.setattr(page, "HEADERS_MAX", 2)
    odd_name = with_body(batch(0, headers=[("?", b"")]), lambda body: body.replace(b"?", b"\xff"))
    cut = with_body(batch(2, 3, 4, value=b"v" * 20), lambda body: body[:-30])
    data = odd_name + batch(1, headers=[("h", None)] * 3) + cut + batch(5)
    (named, crowded, whole, unreadable), moved = rendered(data)
    assert named["headers"] == [{"key_base64": "/w==", "value": ""}]
    assert set(crowded) == set(unreadable) == {"partition", "offset", "timestamp", "error"}
    assert (crowded["offset"], whole["offset"], unreadable["offset"]) == (1, 2, 3)
    assert "3 to 4" in unreadable["error"]
    assert [each["offset"] for each in rendered(data, moved[0][1])[0]] == [5]


def test_a_page_has_exactly_these_bytes_from_any_start():
    records = [
        Record(60, 5, None, None),
        Record(63, 4, b"", b""),
        Record(64, 900, "Jörg".encode(), b'{"a":"\\"}\n\x01'),
        Record(8251, 5, b"\xff", b"\xc3", [("h", None), ("h", b"\xfe"), ("", b"x")]),
        Record(8252, 5, b"k", b"v", [("", b"")]),
    ]
    entries = [
        '"offset":60,"timestamp":5,"key":null,"value":null,"headers":[]',
        '"offset":63,"timestamp":4,"key":"","value":"","headers":[]',
        r'"offset":64,"timestamp":900,"key":"Jörg","value":"{\"a\":\"\\\"}\n\u0001","headers":[]',
        '"offset":8251,"timestamp":5,"key_base64":"/w==","value_base64":"ww==","headers":'
        '[{"key":"h","value":null},{"key":"h","value_base64":"/g=="},{"key":"","value":"x"}]',
        '"offset":8252,"timestamp":5,"key":"k","value":"v","headers":[{"key":"","value":""}]',
    ]
    data = bytes(build_batch(records))
    for first, start in enumerate([0, 61, 64, 65, 8252]):
        expected = ",".join(f'{{"partition":3,{entry}}}' for entry in entries[first:])
        assert render_page([(3, start, data, [])], 100) == (expected.encode(), [(3, 8253, -1)])


def test_a_malformed_record_before_the_start_is_reported():
    data = with_body(batch(0, 1, 2), lambda body: body.replace(b"\x02v", b"\x7ev", 1))
    [entry], moved = rendered(data, 2)
    assert ("2 to 2" in entry["error"], moved) == (True, [(0, 3, -1)])


def test_records_have_the_time_of_the_append_if_their_batch_says_so():
    data = bytes(build_batch([Record(0, 5, None, None), Record(1, 9, None, None)]))
    header = parse_header(data)
    appended = assemble_batch(header._replace(attributes=LOG_APPEND_TIME), data[HEADER_BYTES:])
    assert [each["timestamp"] for each in rendered(bytes(appended))[0]] == [9, 9]


def test_damage_is_not_taken_for_an_odd_record():
    with pytest.raises(CorruptBatch):
        rendered(batch(0)[:16] + b"!" + batch(0)[17:])  # The checksum does not cover the magic byte.


def test_batches_that_expand_are_left_to_a_worker():
    small, large = (batch(0, value=b"x" * size, codec=ZSTD) for size in (600, 100_000))
    assert render_page([(0, 0, small, [])], 10, 1000)[1]
    for fetched in [(0, 0, large, [])], [(0, 0, small, []), (1, 0, small, [])]:
        with pytest.raises(NeedsWorker):
            render_page(fetched, 10, 1000)


def test_one_principal_leaves_waits_for_others():
    pools = ReadPools(Ledger(), Ledger())
    with ExitStack() as waits:
        with pytest.raises(Problem, match="429"):
            [waits.enter_context(pools.waiting("greedy")) for _ in range(WAITING_READS_MAX)]
        waits.enter_context(pools.waiting("modest"))
    assert not pools.waiting_reads.used
