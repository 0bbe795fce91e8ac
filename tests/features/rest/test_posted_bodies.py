"""From a posted body to record batches, without a broker."""

import json
import random

import pytest

from rivven.errors import ErrorCode, RivvenError, TopicIsMirror
from rivven.features.rest.batches import PLAIN, Target, halve_batch, is_quick, posted_batches
from rivven.features.rest.envelope import NESTING_MAX, RECORDS_MAX, read_envelope
from rivven.features.rest.offsets import failure_of
from rivven.http.relay.produce import Produced
from rivven.records.batch import build_batch, parse_header, read_records

TARGET = Target(3, "murmur2", 1, 5_000, 1_000)


def envelope(*records):
    return b'{"records": [%b]}' % b", ".join(records)


def batches_of(records):
    body = json.dumps({"records": records}).encode()
    return posted_batches(body, "text", None, TARGET)[0]


def records_of(batch):
    return list(read_records(batch, 0, parse_header(batch)))


@pytest.mark.parametrize(
    ("sent", "stored"),
    [
        (b'{ "z" : 1.10,\n "a" : [ 1E400, -0 ] }', b'{"z":1.10,"a":[1E400,-0]}'),
        (b"9" * 5000, b"9" * 5000),
        (b'"a b"', b'"a b"'),
        (b'"null"', b'"null"'),
        (b"null", None),
        (b'{"a": 1, "a": 2}', b'{"a":1,"a":2}'),
        (rb'"\u00e9\/\ud83d\ude00"', '"é/😀"'.encode()),
        (rb'"\\u00e9 \u0022 \u000a \u0000"', rb'"\\u00e9 \" \n \u0000"'),
        (b"[" * NESTING_MAX + b"]" * NESTING_MAX, b"[" * NESTING_MAX + b"]" * NESTING_MAX),
        (b'"\\"' + b"[" * 300 + b'"', b'"\\"' + b"[" * 300 + b'"'),
    ],
    ids=range(10),
)
def test_json_loses_only_white_space_and_needless_escapes(sent, stored):
    [record] = read_envelope(envelope(b'{"key": %b, "value": %b}' % (sent, sent)), "json")
    assert record[:2] == (stored, stored)


def test_what_clients_of_the_rest_proxy_add_is_accepted():
    body = (
        b'\xef\xbb\xbf{"key_schema": null, "value_schema": "", "key_schema_id": null, "value_schema_id": 0,'
        b' "records": [{"key": "aw", "partition": null, "timestamp": null, "headers": null},'
        b' {"key": null, "value": "", "partition": -0, "timestamp": 0, "headers": []}]}'
    )
    assert [record[:4] for record in read_envelope(body, "binary")] == [
        (b"k", None, None, None),
        (None, b"", 0, 0),
    ]


@pytest.mark.parametrize(
    ("embedded", "body", "field"),
    [
        ("json", b"", "body"),
        ("json", b"[]", "body"),
        ("json", b"{}", "body"),
        ("json", envelope(b'{"value": 1}') + b"x", "body"),
        ("json", envelope(b'{"value": 1}').decode().encode("utf-16"), "body"),
        ("json", envelope(b'{"value": "\xe9"}'), "body"),
        ("json", envelope(b'{"value": NaN}'), "body"),
        ("json", envelope(rb'{"value": "\ud800"}'), "body"),
        ("text", envelope(rb'{"value": "\udc00"}'), "body"),
        ("json", b"[" * 200_000, "body"),
        ("json", envelope(), "records"),
        ("json", b'{"records": [{"value": 1}], "records": [{"value": 2}]}', "records"),
        ("json", b'{"records": [{"value": 1}], "value_schema_id": 7}', "value_schema_id"),
        ("json", b'{"records": [{"value": 1}], "key_schema": "{}"}', "key_schema"),
        ("json", envelope(b'{"value": 1}', b"null"), "records[1]"),
        ("json", envelope(b'{"value": 1, "%b": 1}' % (b"x" * 9000)), "records[0]"),
        ("json", envelope(b"{}"), "records[0].value"),
        ("json", envelope(rb'{"value": 1, "v\u0061lue": 2}'), "records[0].value"),
        ("json", envelope(b'{"key": %b}' % (b"[" * 101 + b"]" * 101)), "records[0].key"),
        ("text", envelope(b'{"value": {}}'), "records[0].value"),
        ("binary", envelope(b'{"key": "a"}'), "records[0].key"),
        ("binary", envelope(b'{"value": "aw==aw=="}'), "records[0].value"),
        ("binary", envelope(b'{"value": "a-_w"}'), "records[0].value"),
        ("binary", envelope('{"value": "éééé"}'.encode()), "records[0].value"),
        ("json", envelope(b'{"value": 1, "partition": -1}'), "records[0].partition"),
        ("json", envelope(b'{"value": 1, "partition": true}'), "records[0].partition"),
        ("json", envelope(b'{"value": 1, "timestamp": -1}'), "records[0].timestamp"),
        ("json", envelope(b'{"value": 1, "timestamp": 1.5}'), "records[0].timestamp"),
        ("json", envelope(b'{"value": 1, "timestamp": %d}' % 2**63), "records[0].timestamp"),
        ("json", envelope(b'{"value": 1, "headers": {"a": "b"}}'), "records[0].headers"),
        ("json", envelope(b'{"key":1,"headers":[{"key":"a","value":"?"}]}'), "records[0].headers[0].value"),
        ("json", envelope(b'{"key":1,"headers":[{"key":"a","key":"b"}]}'), "records[0].headers[0].key"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_a_refusal_names_the_field(embedded, body, field):
    with pytest.raises(RivvenError) as refused:
        read_envelope(body, embedded)
    assert refused.value.code == ErrorCode.INVALID_RECORD
    assert refused.value.message.startswith(f"{field}: ") and len(refused.value.message) < 300


def test_too_many_records_are_refused():
    with pytest.raises(RivvenError) as refused:
        read_envelope(envelope(*[b"{}"] * (RECORDS_MAX + 1)), "json")
    assert refused.value.code == ErrorCode.MESSAGE_TOO_LARGE


def test_batches_fit_keep_their_order_and_equal_those_of_the_general_encoder():
    chance = random.Random(1)
    sent = [
        {
            "key": chance.choice([None, "", f"k{number}"]),
            "value": f"{number} " + "v" * chance.randrange(400),
            "timestamp": chance.choice([None, 0, 2**63 - 1]),
            "headers": chance.choice([[], [{"key": "h", "value": "aw=="}, {"key": "h"}]]),
        }
        for number in range(200)
    ]
    placed = {}
    for partition, positions, batch in batches_of(sent):
        records = records_of(batch)
        assert len(batch) <= TARGET.bytes_max and batch == build_batch(records)
        for position, record in zip(positions, records, strict=True):
            given = sent[position]
            assert record.value == given["value"].encode()
            assert record.timestamp == (5_000 if given["timestamp"] is None else given["timestamp"])
            assert record.headers == ([("h", b"k"), ("h", None)] if given["headers"] else [])
            assert given["key"] is not None or partition == TARGET.keyless_partition
        placed.setdefault(partition, []).extend(positions)
    assert all(positions == sorted(positions) for positions in placed.values())
    assert sorted(position for positions in placed.values() for position in positions) == list(range(200))


def test_a_record_may_fill_its_batch_to_the_last_byte():
    [(_, _, batch)], _ = posted_batches(b"x" * 930, PLAIN, None, TARGET)
    assert len(batch) == TARGET.bytes_max
    with pytest.raises(RivvenError):
        posted_batches(b"x" * 931, PLAIN, None, TARGET)


@pytest.mark.parametrize(
    ("record", "code"),
    [
        ({"value": "v", "partition": 3}, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION),
        ({"value": "v" * 1000}, ErrorCode.MESSAGE_TOO_LARGE),
    ],
)
def test_a_record_without_a_place_is_named_by_its_position_in_the_request(record, code):
    good = [{"key": f"k{number}", "value": "v"} for number in range(7)]
    with pytest.raises(RivvenError) as refused:
        batches_of([*good, record, *good])
    assert refused.value.code == code and refused.value.message.startswith("records[7]")


def test_halves_keep_records_and_positions():
    [whole] = batches_of([{"value": text} for text in "abc"])
    halves = [(at, positions, records_of(batch)) for at, positions, batch in halve_batch(*whole)]
    assert halves == [
        (1, [0], [(0, 5_000, None, b"a", [])]),
        (1, [1, 2], [(0, 5_000, None, b"b", []), (1, 5_000, None, b"c", [])]),
    ]


def test_only_little_work_stays_on_the_event_loop():
    assert is_quick(envelope(*[b'{"key": "k", "value": {"a": "%b"}}' % (b"v" * 100)] * 100), "json")
    assert not is_quick(envelope(*[b'{"key":1}'] * 1000), "json")
    assert not is_quick(envelope(b'{"key":"%b"}' % (rb"a\/" * 1000)), "json")
    assert not is_quick(bytes(100_000), PLAIN)


def test_a_write_to_a_mirror_is_denied_and_not_worth_a_retry():
    relayed = RivvenError(str(TopicIsMirror()), TopicIsMirror.code)
    assert failure_of([(0, [0], b"")], {0: Produced(error=relayed)}).status == 403
