"""The search finds what a schema has encoded, or says that it could not, and takes nobody else's record."""

import json
import struct
from io import BytesIO
from uuid import UUID

import fastavro
import pytest
from google.protobuf.message_factory import GetMessageClass

from rivven.schemas.protobuf.files import load
from rivven.schemas.schema import PROTOBUF, SchemaSource
from rivven_client import People
from tests.conformance.client import fresh
from tests.features.erasure.desk import desk_in, offsets
from tests.shipped.registry import RegistryHttp, record, user_with
from tests.shipped.tenants import admin_of

pytestmark = pytest.mark.slow

ANN, BOB = 47110, 47111
UNKNOWN_ID = b"\0\0\0\x70\x07"
NOT_WHOLE = "could not be decoded whole"


@pytest.fixture(scope="module")
def desk(tmp_path_factory):
    with desk_in(tmp_path_factory.mktemp("encoded"), {"erasure.wait.ms": 0}) as desk:
        desk.admin.create_role("erasers", {"topic:*": ["erase"]})
        desk.admin.grant("erasers", f"user:{desk.broker.admin.user}")
        yield desk


def avro(schema, value):
    fastavro.schemaless_writer(out := BytesIO(), json.loads(schema), value)
    return out.getvalue()


def key_writer(desk, subject, kind="long", *, by_guid=False):
    """Registers a new record with the one field `id`. `subject` has `{}` for the record's name."""
    name = "Key" + fresh("k").replace("-", "_")
    schema = record({"name": "id", "type": kind}, name=name)
    mark = b"\0" + desk.admin.register_schema(subject.format(name), schema).to_bytes(4)
    if by_guid:
        mark = b"\1" + UUID(desk.admin.schema(subject.format(name))["guid"]).bytes
    return lambda identifier: mark + avro(schema, {"id": identifier})


def near_misses(plan):
    return {each.option: [position.offset for position in each.positions] for each in plan.near_misses}


@pytest.mark.parametrize("subject", ["TOPIC-key", "TOPIC-{}", "{}"])
@pytest.mark.parametrize(
    ("kind", "ann", "bob", "by_guid", "size"),
    [
        ("long", 4711, 4712, False, 7),
        ("long", ANN, BOB, False, 8),
        ("string", "ann@ex.com", "bob@ex.com", False, 16),
        ("long", ANN, BOB, True, 20),
    ],
)
def test_key_of_any_length_is_found_under_each_subject_strategy(desk, subject, kind, ann, bob, by_guid, size):
    topic = desk.topic()
    key = key_writer(desk, subject.replace("TOPIC", topic), kind, by_guid=by_guid)
    assert len(key(ann)) == size
    desk.send(topic, *((key(each), "v") for each in (ann, bob, ann)))
    plan = desk.find(topic, keys=[ann])
    if subject == "{}" and size in (8, 16):  # Nothing tells these from Longs and UUIDs.
        assert offsets(plan) == {topic: []} and near_misses(plan) == {"--key-field id=ID": [0, 2]}
        plan = desk.find(topic, key_fields={"id": [ann]})
    assert offsets(plan) == {topic: [0, 2]} and not plan.doubts and not plan.undecodable_records


def test_long_key_that_equals_an_avro_key_of_another_topic_is_only_a_near_miss(desk, capsys):
    topic = desk.topic(settings={"erasure.enable": "true"})
    twin = key_writer(desk, f"{topic}-eu-{{}}")(ANN)
    desk.send(
        topic, (twin, "Bob's"), (ANN.to_bytes(8), "Ann's"), (twin, "Bob's"), (twin[:5] + b"\1\2\3", "v")
    )
    assert offsets(desk.find(topic, keys=[int.from_bytes(twin)])) == {topic: [0, 2]}
    done = desk.typist(capsys)(f"erase {topic} --key {ANN} --no-dead-letters --yes -o json")
    assert (done["records"], done["near_miss_records"], done["warnings"]) == (1, 2, [])
    desk.broker.until(lambda: desk.admin.erasure(done["orders"][0]["id"])["state"] == "complete")
    assert [offset for _, offset, *_ in desk.stored(topic)] == [0, 2, 3]


def test_key_that_its_schema_cannot_decode_does_not_vouch_for_a_later_long(desk):
    twin = key_writer(desk, "{}")(ANN)
    topic = desk.topic((twin[:5] + b"\xff" * 7, "v"), (twin, "Bob's"))
    plan = desk.find(topic, keys=[ANN])
    assert offsets(plan) == {topic: []} and near_misses(plan) == {"--key-field id=ID": [1]}


def test_long_key_that_the_schema_of_its_value_can_decode_is_only_a_near_miss(desk):
    topic = desk.topic()
    write = key_writer(desk, f"{topic}-{{}}")
    desk.send(topic, (write(ANN), write(BOB)))
    plan = desk.find(topic, keys=[ANN])
    assert offsets(plan) == {topic: []} and near_misses(plan) == {"--key-field id=ID": [0]}


@pytest.mark.parametrize("earlier", ["a plain Long key", "a value of that schema"])
def test_tombstone_whose_long_key_fits_a_value_schema_of_the_topic_is_only_a_near_miss(desk, earlier):
    topic = desk.topic()
    write = key_writer(desk, f"{topic}-{{}}")
    first = ((7).to_bytes(8), "v") if earlier == "a plain Long key" else ("7", write(BOB))
    desk.send(topic, first, (write(ANN), None))
    plan = desk.find(topic, keys=[ANN])
    assert offsets(plan) == {topic: []} and near_misses(plan) == {"--key-field id=ID": [1]}
    assert offsets(desk.find(topic, keys=[int.from_bytes(write(ANN))])) == {topic: [1]}


def test_near_miss_in_an_ambiguous_key_without_fields_names_an_option_that_takes_it(desk):
    mark = b"\0" + desk.admin.register_schema(fresh("ids"), '"long"').to_bytes(4)
    topic = desk.topic((mark + avro('"long"', ANN), "v"))
    assert near_misses(desk.find(topic, keys=[ANN])) == {"--key-field .=ID": [0]}
    assert offsets(desk.find(topic, key_fields={".": [ANN]})) == {topic: [0]}


def test_short_value_under_a_record_name_is_searched_for_near_misses(desk):
    topic = desk.topic(("1", key_writer(desk, "{}")(ANN)))
    assert near_misses(desk.find(topic, keys=[ANN])) == {"--field id=ID": [0]}


def test_key_is_found_with_a_schema_of_a_context(desk):
    topic = desk.topic()
    desk.send(topic, (key_writer(desk, f":.west:{topic}-{{}}")(ANN), "v"))
    assert offsets(desk.find(topic, options={"context": "west"}, keys=[ANN])) == {topic: [0]}


def test_key_is_found_after_its_subject_is_deleted(desk):
    topic = desk.topic()
    desk.send(topic, (key_writer(desk, f"{topic}-Key")(ANN), "v"))
    with RegistryHttp(desk.broker) as registry:
        assert registry.ask("DELETE", f"/subjects/{topic}-Key") == [1]
    assert offsets(desk.find(topic, keys=[ANN])) == {topic: [0]}


def test_key_whose_schema_is_hidden_from_the_caller_is_never_passed_over(desk):
    topic = desk.topic((key_writer(desk, "{}")(ANN), "v"))
    with admin_of(desk.broker, user_with(desk.broker, {f"topic:{topic}": ["consume"]})) as reader:
        plan = reader.find_records([topic], People(keys=[ANN]), dead_letters=False)
    assert not plan.records
    assert plan.undecodable_records or plan.near_miss_records or NOT_WHOLE in " ".join(plan.warnings)


@pytest.mark.parametrize(
    "stored",
    [
        lambda number: (UNKNOWN_ID + number, "v"),
        lambda number: (UNKNOWN_ID + number + bytes(8), "v"),
        lambda number: (b"\1" + bytes(range(16)) + number, "v"),
        lambda number: ("1", UNKNOWN_ID + number),
        lambda number: (number, "v"),
        lambda number: ("1", bytes(8) + b"\7" + number),
    ],
    ids=["key", "windowed key", "GUID", "value", "lost id header", "id of eight bytes"],
)
def test_bytes_that_may_hide_the_identifier_are_named_in_the_plan_and_the_certificate(desk, capsys, stored):
    records = [stored(avro('"long"', each)) for each in (BOB, ANN)]
    topic = desk.topic(*records, settings={"erasure.enable": "true"})
    printed = desk.typist(capsys)(f"erase {topic} --key {ANN} --no-dead-letters")
    assert f"{topic}: 1 unlisted records {NOT_WHOLE}" in printed and "offset 1 of partition 0" in printed
    [order] = desk.admin.erase(desk.find(topic, keys=[ANN]), even_if_empty=True)
    desk.broker.until(lambda: desk.admin.erasure(order["id"])["state"] == "complete")
    assert NOT_WHOLE.encode() in desk.admin.erasure_certificate(order["id"])


def test_encoded_data_inside_a_header_or_a_field_of_bytes_is_named(desk):
    inner, topic = UNKNOWN_ID + avro('"long"', ANN), desk.topic()
    desk.send(topic, ("1", key_writer(desk, f"{topic}-value", "bytes")(inner)))
    desk.send(topic, ("1", "v"), headers={"old-key": inner})
    [warning] = desk.find(topic, keys=[ANN]).warnings
    assert f"2 unlisted records {NOT_WHOLE}" in warning


def test_long_field_of_bytes_is_named_only_if_it_begins_with_a_numeric_schema_id(desk):
    topic = desk.topic()
    write = key_writer(desk, f"{topic}-value", "bytes")
    line_in_wkb = struct.pack("<BII12d", 1, 2, 6, *range(12))
    desk.send(topic, *(("1", write(each)) for each in (line_in_wkb, b"\0" + bytes(range(128, 228)))))
    assert not desk.find(topic, keys=[ANN]).warnings
    desk.send(topic, ("1", write(UNKNOWN_ID + bytes(70))))
    [warning] = desk.find(topic, keys=[ANN]).warnings
    assert f"1 unlisted records {NOT_WHOLE}" in warning and "offset 2 " in warning


def test_long_key_value_or_header_with_an_unknown_guid_is_named(desk):
    encoded = b"\1" + bytes(range(128, 228))
    topic = desk.topic((encoded, "v"), ("1", encoded))
    desk.send(topic, ("1", "v"), headers={"old-value": encoded})
    [warning] = desk.find(topic, keys=[ANN]).warnings
    assert f"3 unlisted records {NOT_WHOLE}" in warning


GUID = UUID("00112233-4455-6677-8899-aabbccddeeff")
OTHER_GUID = UUID("a81d4fae-7dec-41d0-a765-00a0c91e6bf6")
WINDOW = (1_800_000_000_000).to_bytes(8)


def test_guid_in_the_byte_order_of_dotnet_is_found(desk):
    topic = desk.topic((OTHER_GUID.bytes_le, "v"), (GUID.bytes_le, "v"), (GUID.bytes, "v"))
    assert offsets(desk.find(topic, keys=[str(GUID)])) == {topic: [1, 2]}


@pytest.mark.parametrize("window", [WINDOW, WINDOW + bytes(4), WINDOW * 2], ids=["time", "join", "session"])
def test_windowed_uuid_key_is_a_near_miss_and_found_by_its_bytes(desk, window):
    topic = desk.topic((OTHER_GUID.bytes + window, "v"), (GUID.bytes + window, "v"))
    for identifier, offset in (OTHER_GUID, 0), (GUID, 1):
        plan = desk.find(topic, keys=[str(identifier)])
        assert offsets(plan) == {topic: []} and near_misses(plan) == {"--key VALUE": [offset]}
    assert offsets(desk.find(topic, keys=[(GUID.bytes + window).hex()])) == {topic: [1]}


@pytest.mark.parametrize(
    ("identifier", "own", "other"),
    [(42, "082a", "082b"), (ANN, "0886f002", "0887f002"), (2**42, "0880808080808001", "0881808080808001")],
    ids=["like a text", "like an Integer", "like a Long"],
)
def test_short_protobuf_key_without_a_schema_id_is_a_doubt(desk, identifier, own, other):
    topic = desk.topic((bytes.fromhex(other), "v"), (bytes.fromhex(own), "v"))
    plan = desk.find(topic, keys=[identifier])
    [warning] = plan.warnings
    assert offsets(plan) == {topic: []} and plan.doubts
    assert f"1 unlisted records {NOT_WHOLE}" in warning and "offset 1 of partition 0" in warning


def test_protobuf_key_of_four_bytes_is_found_by_the_number_that_they_spell(desk):
    topic = desk.topic((b"\x08\x87\xf0\x02", "v"), (b"\x08\x86\xf0\x02", "v"))
    assert offsets(desk.find(topic, keys=[ANN, 143060994])) == {topic: [1]}


def test_windowed_long_key_is_a_near_miss(desk):
    topic = desk.topic(*((each.to_bytes(8) + (1_800_000_000_000).to_bytes(8), "v") for each in (BOB, ANN)))
    plan = desk.find(topic, keys=[ANN])
    assert offsets(plan) == {topic: []} and near_misses(plan) == {"--key VALUE": [1]}
    assert offsets(desk.find(topic, keys=[desk.stored(topic)[1][2].hex()])) == {topic: [1]}


EVENTS = """syntax = "proto3"; package shop;
import "google/protobuf/any.proto"; import "google/protobuf/wrappers.proto";
message Event { int64 customer = 1; repeated google.protobuf.Any details = 2; }
message Gift { int64 receiver = 1; google.protobuf.Any more = 2; }
"""


def events(desk, *details, suffix=b""):
    """Returns a topic with an event for each `Any`, which is a type's name and its bytes."""
    topic = desk.topic()
    mark = b"\0" + desk.admin.register_schema(f"{topic}-value", EVENTS, "PROTOBUF").to_bytes(4) + b"\0"
    for each in details:
        desk.send(topic, mark + message("shop.Event", customer=5, details=[each]) + suffix)
    return topic


def message(name, **fields):
    described = load(SchemaSource(PROTOBUF, EVENTS)).pool.FindMessageTypeByName(name)
    return GetMessageClass(described)(**fields).SerializeToString()


def packed(name, content=None, **fields):
    return {"type_url": f"type.googleapis.com/{name}", "value": content or message(name, **fields)}


def test_identifier_inside_a_known_any_is_found(desk):
    gift = packed("shop.Gift", receiver=ANN)
    topic = events(
        desk,
        gift,
        packed("shop.Gift", receiver=BOB),
        packed("shop.Gift", more=gift),
        packed("google.protobuf.Int64Value", value=ANN),
    )
    plan = desk.find(topic, fields={"customer": [ANN]})
    paths = {"details.receiver": [0], "details.more.receiver": [2], "details.value": [3]}
    assert near_misses(plan) == {f"--field {path}=ID": found for path, found in paths.items()}
    assert not plan.records and not plan.warnings
    assert offsets(desk.find(topic, fields={path: [ANN] for path in paths})) == {topic: [0, 2, 3]}


def test_protobuf_that_its_schema_does_not_explain_is_named(desk):
    gift = message("shop.Gift", receiver=ANN)
    for topic in (
        events(desk, packed("elsewhere.Gift", gift)),
        events(desk, packed("shop.Gift", gift + b"\xff")),
        events(desk, packed("shop.Gift", more=packed("elsewhere.Gift", gift))),
        events(desk, packed("shop.Gift", receiver=BOB), suffix=b"\x48" + gift[1:]),  # An unknown field
    ):
        plan = desk.find(topic, fields={"customer": [ANN]})
        assert not plan.records and [NOT_WHOLE in each for each in plan.doubts] == [True]
