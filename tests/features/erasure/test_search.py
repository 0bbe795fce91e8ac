"""The search against the shipped broker, with records from confluent-kafka."""

import json
import subprocess
import sys
from base64 import b64encode
from contextlib import nullcontext
from io import BytesIO
from uuid import UUID

import fastavro
import pytest
from google.protobuf.descriptor_pb2 import FileDescriptorProto
from google.protobuf.text_format import Parse

from rivven_client import NotAllowed, Payloads, People, Refused
from rivven_client.admin.delete_records import plan_trim, trim
from rivven_client.erasure import search
from rivven_client.erasure.search import RecordSearch
from rivven_keys.keyring_file import keyring_at
from tests.conformance.client import fresh
from tests.features.data_rules.masks import mask
from tests.features.erasure.desk import desk_in, offsets
from tests.shipped.registry import record, user_with
from tests.shipped.tenants import admin_of

pytestmark = pytest.mark.slow

ANN = {"fields": {"customer": [4711]}}


@pytest.fixture(scope="module")
def desk(tmp_path_factory):
    with desk_in(tmp_path_factory.mktemp("search"), {"delete.topic.grace.ms": 3_600_000}) as desk:
        yield desk


def writer(desk, subject, schema, kind="AVRO"):
    """Registers a schema, and returns the function that makes its records."""
    desk.admin.set_compatibility("NONE", subject)
    mark = b"\0" + desk.admin.register_schema(subject, schema, kind).to_bytes(4, "big")

    def avro(value):
        fastavro.schemaless_writer(out := BytesIO(), json.loads(schema), value)
        return mark + out.getvalue()

    return avro if kind == "AVRO" else lambda payload: mark + payload


def protobuf(fields):
    text = f'name: "o" syntax: "proto3" message_type {{name: "Order" field: [{fields}]}}'
    return b64encode(Parse(text, FileDescriptorProto()).SerializeToString()).decode()


def test_erasure_search_finds_renamed_fields_in_three_schema_formats(desk):
    topic = desk.topic()
    old, new, other = (
        writer(desk, f"{topic}-value", record(field))
        for field in (
            {"name": "cust", "type": "long"},
            {"name": "customer", "type": ["null", "string"], "aliases": ["cust"]},
            "client",
        )
    )
    first, second = (
        writer(
            desk,
            f"{topic}-value",
            protobuf(f'{{name: "{name}" number: 1 type: TYPE_INT64 label: LABEL_OPTIONAL}}'),
            "PROTOBUF",
        )
        for name in ("buyer", "customer")
    )
    checked = writer(desk, f"{topic}-value", '{"type": "object"}', "JSON")
    ann = [
        old({"cust": 4711}),
        new({"customer": "4711"}),
        first(b"\0\x08\xe7\x24"),
        second(b"\0\x08\xe7\x24"),
    ]
    others = [old({"cust": 47110}), new({"customer": None}), second(b"\0\x08\x07"), other({"client": "4711"})]
    desk.send(topic, *ann, checked(b'{"customer": 4711}'), *others, checked(b'{"customer": 1}'), None)
    content = new({"customer": "4711"})
    desk.send(topic, content[5:], headers=[("__value_schema_id", content[:5])])
    plan = desk.find(topic, **ANN)
    assert offsets(plan) == {topic: [0, 1, 2, 3, 4, 11]} and not plan.undecodable_records
    [warning] = plan.warnings
    assert "1 records of schema" in warning and "renamed" in warning
    assert offsets(desk.find(topic, fields={"cust": [4711], "buyer": [4711]})) == {topic: [0, 1, 2, 3, 11]}


def test_erasure_search_matches_text_binary_uuid_and_json_keys(desk):
    uuid, large = UUID("01234567-89ab-cdef-0123-456789abcdef"), 20_000_000  # Both look like a schema's id.
    ann = [
        b"4711",
        b'"4711"',
        (4711).to_bytes(8),
        (4711).to_bytes(4),
        uuid.bytes,
        large.to_bytes(8),
        b'{"id": 4711}',
    ]
    others = [
        b"47110",
        (large + 1).to_bytes(8),
        b'{"id": 4711, "shop": 1}',
        b"\1" + bytes(range(31)),
        b"",
        None,
    ]
    plain = desk.topic(*((key, "v") for key in ann + others))
    plan = desk.find(plain, keys=[4711, uuid, large])
    assert offsets(plan) == {plain: list(range(len(ann)))}
    assert (plan.undecodable_records, plan.identifiers_found, plan.warnings) == (0, 3, [])
    desk.send(plain, (b"\0\0\0\7\7\x084711", "of another registry"))
    assert desk.find(plain, keys=[4711]).undecodable_records == 1

    topic = desk.topic()
    number = writer(desk, f"{topic}-key", '"long"')
    pair = writer(desk, f"{topic}-key", record("id", "shop"))
    desk.send(topic, (number(47110), "v"), (number(4711), "v"), (pair({"id": "47110", "shop": "a"}), "v"))
    assert len(number(47110)) == 8, "as long as a Long"
    assert offsets(desk.find(topic, keys=[47110])) == {topic: [0]}
    assert offsets(desk.find(topic, keys=[int.from_bytes(number(47110))])) == {topic: []}
    assert offsets(desk.find(topic, key_fields={"id": [47110]})) == {topic: [2]}


def test_erasure_search_reports_a_mistyped_field_and_undecodable_records(desk):
    topic = desk.topic({"customer": 4711}, "4711;Ann", b"\0\0\1\0\0x", b"")
    desk.send(topic, "text", headers=[("who", "1"), ("who", "4711"), ("who", None)])
    plan = desk.find(topic, fields={"custmer": [4711]}, headers={"who": [4711], "whom": [4711]})
    assert offsets(plan) == {topic: [4]}
    *mistyped, without_headers = plan.warnings
    assert "2 unlisted records have none of the headers" in without_headers
    assert [each.split("value in ")[1].split(";")[0] for each in mistyped] == [
        "the header whom",
        "the field custmer",
    ]
    assert sorted(plan.topics[0].undecodable.values()) == [(1, 0, 1), (1, 0, 2)]
    with pytest.raises(Refused, match="2 records could not be searched"):
        desk.admin.erase(plan)
    for choice, listed, left in ("keep", [0], 3), ("erase", [0, 1, 2, 4], 0):
        plan = desk.find(topic, options={"undecodable": choice}, **ANN)
        assert offsets(plan) == {topic: listed} and next(plan.bodies(""))["undecodable"] == left


def test_erasure_search_of_encrypted_values_needs_keys_unless_the_field_is_unencrypted(desk, tmp_path):
    topic, keyring = desk.topic(), keyring_at(tmp_path / "keyring")
    keyring.create()
    for fields in {}, {topic: ["/customer"]}, {topic: ["/name"]}:
        value, headers = Payloads(keyring, fields=fields).seal(topic, '{"customer": 4711, "name": "Ann"}')
        desk.send(topic, value, headers=headers)
    plan = desk.find(topic, **ANN)
    assert offsets(plan) == {topic: [2]} and plan.undecodable_records == 2
    opened = desk.find(topic, options={"payloads": Payloads(keyring, plain=[topic])}, **ANN)
    assert offsets(opened) == {topic: [0, 1, 2]}


def test_erasure_search_finds_aborted_records_and_reports_an_open_transaction(desk):
    topic = desk.topic()
    desk.transaction(topic, {"customer": 4711}).abort_transaction(60)
    desk.broker.until(lambda: desk.stored(topic))
    assert desk.find(topic, **ANN).warnings == []
    producer = desk.transaction(topic, {"customer": 4711})
    plan = desk.find(topic, **ANN)
    producer.abort_transaction(60)
    assert offsets(plan) == {topic: [0]} and plan.topics[0].partitions[0].end == 2
    assert "an open transaction hides" in plan.warnings[0]


def test_erasure_plan_starts_at_the_new_log_start_after_a_trim_during_the_search(desk):
    topic, connection = desk.topic(*[{"customer": 4711}] * 5), desk.admin.connection
    begun = RecordSearch(connection, [topic], People(**ANN), dead_letters=False)
    trim(connection, topic, plan_trim(connection, topic, [], 3, None))
    [part] = next(begun.run().bodies(""))["topics"][0]["partitions"]
    assert (part["start"], part["end"], part["offsets"]) == (3, 5, [3, 4])


@pytest.mark.parametrize("ending", ["done", "failed"])
def test_erasure_search_keeps_no_text_of_a_record_after_its_end(desk, ending, monkeypatch):
    topic = desk.topic({"customer": 420, "name": "Zoë"}, {"customer": 42})
    begun = RecordSearch(desk.admin.connection, [topic], People(fields={"customer": [42]}))
    if ending == "failed":
        monkeypatch.setattr(search, "MATCHES_MAX", 0)
    with pytest.raises(Refused) if ending == "failed" else nullcontext():
        begun.run()
    assert begun._finder._hits_in_name.cache_info().currsize == 0


def test_erasure_search_needs_unmask_for_read_masks_and_warns_of_write_masks(desk):
    topic, stored = desk.topic({"card": "4111-1234"}), desk.topic()
    desk.admin.add_data_rules([mask(topic, fresh("m")), mask(stored, fresh("m"), when="write")])
    desk.send(stored, {"card": "4111-1234", "customer": 4711})
    account = user_with(desk.broker, {f"topic:{topic}": ["consume"]})
    with admin_of(desk.broker, account) as reader, pytest.raises(NotAllowed, match="unmask"):
        reader.find_records([topic], People(fields={"card": ["4111-1234"]}))
    assert "may have replaced the field card" in desk.find(stored, fields={"card": ["4111-1234"]}).warnings[0]
    assert desk.find(stored, **ANN).warnings == []


def test_erasure_search_follows_dead_letters_and_names_other_copies(desk):
    name = desk.topic()
    desk.admin.delete_topic(name)
    topic = desk.topic({"customer": 4711}, name=name)
    for who in "4711", "1", "4711":
        desk.send(topic, f"job of {len(desk.stored(topic))}", headers={"who": who})
    trim(desk.admin.connection, topic, plan_trim(desk.admin.connection, topic, [], 1, None))
    takes = {"errors.deadletterqueue.group.enable": "true"}
    again, letters = (desk.topic(name=f"dlq.{word}.{topic}", settings=takes) for word in ("again", "first"))

    def letter(to, origin, offset, value):
        named = {"topic": origin, "partition": "0", "offset": str(offset)}
        desk.send(to, value, headers={f"__dlq.errors.{name}": text for name, text in named.items()})

    for offset, value in (0, {"customer": 4711}), (1, "job of 1"), (2, "job of 2"), (3, None), (3, "older"):
        letter(letters, topic, offset, value)
    letter(letters, "another", 1, {"customer": 4711})
    letter(again, letters, 1, "job of 1")
    desk.admin.api.post("/v1/bridge-consents", {"name": "west", "topics": [f"{topic}*"]})
    plan = desk.find(topic, options={"dead_letters": True}, headers={"who": [4711]}, **ANN)
    assert offsets(plan) == {topic: [1, 3], letters: [0, 1, 3], again: [0]}
    assert [*plan.topics[-1].undecodable.values()] == [(1, 0, 4)], "its offset matches, but not its copy"
    assert [copy.split()[1] for copy in plan.copies] == ["mirror", "deleted"]
    assert f"the dead-letter topic {letters}, perhaps: it was not searched" in desk.find(topic, **ANN).copies


def test_erasure_search_is_refused_when_too_many_records_match(desk, monkeypatch):
    monkeypatch.setattr(search, "MATCHES_MAX", 2)
    with pytest.raises(Refused, match="more than 2 records match"):
        desk.find(desk.topic(*[{"customer": 4711}] * 3), **ANN)


PEAK = """import re, sys
sys.modules["pyarrow"] = sys.modules["duckdb"] = None
from rivven_cli.main import run
assert run(sys.argv[1:]) == 0
print(re.search(r"VmHWM:\\s*(\\d+)", open("/proc/self/status").read())[1])"""


@pytest.mark.nightly
@pytest.mark.skipif(sys.platform != "linux", reason="it reads /proc")
def test_erasure_search_memory_does_not_grow_with_the_topic_size(desk):
    topic, peaks = desk.topic({"customer": 4711}), []
    producer = desk.new_producer(**{"compression.type": "lz4", "linger.ms": 50})
    for count in 4_000, 36_000:  # 32 MB, and then 320 MB
        desk.send(topic, *[json.dumps({"customer": 1, "note": "tea " * 2000})] * count, producer=producer)
        line = desk.arguments(f"erase {topic} --field customer=4711 --no-dead-letters --dry-run")
        done = subprocess.run(
            [sys.executable, "-c", PEAK, *line], capture_output=True, text=True, timeout=120, check=False
        )
        assert "would erase 1 records" in done.stdout, done.stderr
        peaks.append(int(done.stdout.split()[-1]) >> 10)
    assert peaks[1] < peaks[0] + 40, "MiB; the topic has grown by 288"
