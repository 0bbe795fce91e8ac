"""Envelopes of Connect's JsonConverter under masks. tests/ecosystem has the converter itself read them."""

import json
from base64 import b64decode, b64encode

import pytest

from rivven.rules.rule import MaskField, TextPattern
from tests.unit.rules.envelopes import DECIMAL, SECRET, envelope, of, struct
from tests.unit.rules.harness import Rules, token


def key_of(schema, payload):
    return json.loads(Rules(MaskField(fields=("other",))).seen((envelope(schema, payload), None)).key)


@pytest.mark.parametrize("order", [1, -1], ids=["schema first", "payload first"])
@pytest.mark.parametrize("config", [MaskField(fields=("row",)), MaskField(except_=("id",))])
def test_masking_a_kafka_connect_envelope_keeps_its_schema_and_valid_base64_bytes(config, order):
    row = struct(
        pay=DECIMAL,
        photos=of("array", items=of("bytes")),
        named=of("map", keys=of("string"), values=DECIMAL),
        pairs=of("map", keys=of("string"), values=DECIMAL),
    )
    schema = struct(id=of("int32", optional=True), row=row) | {"name": "shop.orders.Envelope", "version": 2}
    row = {"pay": "AeJA", "photos": ["AQ=="], "named": {"a": "AQ=="}, "pairs": [["a", "AQ=="]]}
    value = json.dumps(dict([("schema", schema), ("payload", {"id": 1, "row": row})][::order])).encode()
    masked = {"pay": "AA==", "photos": [""], "named": {"a": "AA=="}, "pairs": [["****", "AA=="]]}
    rules = Rules(config)
    for _ in range(2):
        assert json.loads(rules.masked(value)) == {"schema": schema, "payload": {"id": 1, "row": masked}}
        assert rules.masked(envelope(None, None)) == envelope(None, None)


def test_masked_field_in_a_connect_envelope_may_be_named_like_a_schema_keyword():
    schema = struct(type=of("string"), name=DECIMAL)
    masked = Rules(MaskField(fields=("type", "name"))).masked(envelope(schema, {"type": "a", "name": "AQ=="}))
    assert masked == envelope(schema, {"type": "****", "name": "AA=="})


@pytest.mark.parametrize("config", [MaskField(fields=("card",)), MaskField(except_=("id",))])
def test_schema_of_a_masked_connect_envelope_carries_no_masked_data(config):
    hiding = [
        {"default": SECRET},
        {"doc": SECRET},
        {"name": f"a.n{SECRET}.Value"},
        {"version": int(SECRET)},
        {"optional": SECRET},
        DECIMAL | {"parameters": {"scale": SECRET, "other": SECRET}},
    ]
    values = [envelope(struct(card=of("string") | each), {"card": SECRET}) for each in hiding]
    values += [
        envelope(struct(card=of("string")) | {"default": {"card": SECRET}}, None),
        envelope(struct() | {"card": SECRET}, {}),
        envelope({"card": SECRET}, {}),
        envelope(struct(body=of("bytes")), {"body": json.dumps({"card": SECRET})}),
        b'{"schema":{"type":{"card":%s},"type":"string"},"payload":1}' % SECRET.encode(),
        b'{"schema":null,"payload":1,"schema":{"type":{"card":%s}}}' % SECRET.encode(),
    ]
    rules = Rules(config)
    for value in values:
        assert SECRET.encode() not in rules.masked(value)


def test_masking_json_or_patterns_inside_envelope_bytes_yields_valid_base64():
    body = b64encode(b'{"card":4111}').decode()
    masked = Rules(MaskField(fields=("card",))).masked(envelope(struct(body=of("bytes")), {"body": body}))
    assert b64decode(json.loads(masked)["payload"]["body"]) == b'{"card":0}'
    rules = Rules(MaskField(patterns=(TextPattern("credit_card"),)))
    assert rules.masked(envelope(DECIMAL | {"doc": SECRET}, SECRET)) == envelope(
        DECIMAL | {"doc": "****"}, "AA=="
    )


def test_masking_a_kafka_connect_key_turns_each_value_into_a_token_of_the_same_type():
    schema = struct(id=of("int16"), name=of("string"), raw=of("bytes"))
    keys = [key_of(schema, {"id": each, "name": "ada", "raw": "AQ=="}) for each in range(5)]
    assert all(key["schema"] == schema for key in keys)
    ids = {key["payload"]["id"] for key in keys}
    assert len(ids) == 5 and min(ids) >= 5 and max(ids) < 2**15
    assert keys[0]["payload"]["name"] == token(b"ada").decode()
    assert len(b64decode(keys[0]["payload"]["raw"], validate=True)) == 26


@pytest.mark.parametrize(
    ("schema", "payload", "when"),
    [
        (DECIMAL, "AQ==", "read"),
        (of("boolean"), True, "read"),
        (of("int32", name="org.apache.kafka.connect.data.Time"), 5, "read"),
        (of("map", keys=of("string"), values=of("string")), {SECRET: "a"}, "read"),
        (struct(), {SECRET: "a"}, "read"),
        (of("int32"), 5, "write"),
    ],
)
def test_masking_a_kafka_connect_key_without_fields_gives_one_token_in_an_envelope(schema, payload, when):
    config, key = MaskField(when, ("other",)), envelope(schema, payload)
    record = Rules(config).stored((key, None)) if when == "write" else Rules(config).seen((key, None))
    assert json.loads(record.key) == {"schema": of("string", optional=False), "payload": token(key).decode()}


@pytest.mark.parametrize("key", [b'{"id": 1}\n', b"[1]", b'"ada"', b'{"schema": 1, "id": 2, "more": 3}'])
def test_json_key_without_an_envelope_stays_json_when_masked_on_read(key):
    assert json.loads(Rules(MaskField(fields=("other",))).seen((key, None)).key) == token(key).decode()
    assert Rules(MaskField("write", ("other",))).stored((key, None)).key == token(key)


@pytest.mark.parametrize("key", [b"ada", b"7", b"{ada}", b'"a" b', b"[", b""])
def test_masking_a_non_json_key_gives_an_unquoted_token(key):
    assert Rules(MaskField(fields=("other",))).seen((key, None)).key == token(key)
