"""What the plan of `rivven erase` shows, and the guide's recipes, against the shipped broker."""

import json
import re
import subprocess
from decimal import Decimal
from pathlib import Path

import pytest
from confluent_kafka.schema_registry.avro import AvroSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from google.protobuf.message_factory import GetMessageClass

from rivven.schemas.protobuf.files import load
from rivven.schemas.schema import PROTOBUF, SchemaSource
from rivven.types import Operation, Permission, ResourceType
from rivven_cli.exits import Exit
from rivven_client import People
from tests.conformance.client import Client, fresh
from tests.connect.postgres import Postgres
from tests.connect.shop import Shop
from tests.dev.runbook import blocks
from tests.dev.transcript import strip_output
from tests.features.erasure.desk import desk_in, offsets
from tests.shipped.registry import confluent_client, record, user_with
from tests.shipped.tenants import admin_of, make_tenant

pytestmark = pytest.mark.slow

GUIDE = Path(__file__).parents[3] / "docs/secure/erasure.md"
ERASABLE = {"erasure.enable": "true"}
ANN = "ann@example.com"


@pytest.fixture(scope="module")
def desk(tmp_path_factory):
    settings = {"erasure.wait.ms": 0, "num.partitions": 1, "auto.create.topics.enable": False}
    with desk_in(tmp_path_factory.mktemp("plan"), settings) as desk:
        desk.admin.create_role("erasers", {"topic:*": ["erase"]})
        desk.admin.grant("erasers", f"user:{desk.broker.admin.user}")
        yield desk


@pytest.fixture
def rivven(desk, capsys, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return desk.typist(capsys)


def follow_guide(rivven, block, name, own_name):
    """Types the lines of a block, and returns what the commands printed."""
    printed = ""
    for line in strip_output(block).replace(name, own_name).splitlines():
        if line.startswith("rivven "):
            printed += rivven(line.removeprefix("rivven "))
        else:
            subprocess.run(["sh", "-c", line], check=True)
    return printed


def await_orders(desk, printed, state="complete"):
    orders = re.findall(r"^order ([0-9a-f]{32}):", printed, re.MULTILINE)
    assert orders, printed
    desk.broker.until(lambda: all(desk.admin.erasure(each)["state"] == state for each in orders))
    return orders


def test_near_misses_are_counted_but_not_listed_until_their_advice_is_followed(desk, rivven):
    hers = [
        {"email": ANN},
        {"email": ANN.title()},
        {"email": f"{ANN}  "},
        {"by": {ANN: {"note": f"I, {ANN}"}}},
    ]
    topic = desk.topic(*hers, (f"eu:{ANN}", {"email": ""}), {"email": f"jo{ANN}"}, settings=ERASABLE)
    desk.send(topic, {"email": ""}, headers={"Reply-To": ANN})
    line = f"erase {topic} --field email={ANN} --dry-run"
    printed, facts = rivven(f"{line} --show-matches"), rivven(f"{line} -o json")
    assert "near misses: 5 records" in printed and "would erase 1 records" in printed
    assert (
        f"1 in the field email, first {topic}-0@1; to take them: --field email=ID --ignore-case\n" in printed
    )
    assert "ann@" not in (printed + json.dumps(facts)).lower()

    plan = desk.find(topic, fields={"email": [ANN]})
    assert plan.places == ["field email"] and len(plan.near_misses) == 6
    assert plan.doubts == [*plan.warnings, f"{topic}: 5 records contain an identifier, and are not listed"]

    advice = " ".join(each["option"].replace("ID", ANN) for each in facts["near_misses"])
    after = rivven(f"{line} {advice} --undecodable keep --show-matches -o json")
    assert (after["near_miss_records"], after["near_misses"]) == (0, [])
    assert [each["offset"] for each in after["matches"]] == [0, 1, 2, 3, 4, 6]


def test_loosest_search_leaves_similar_addresses_until_their_whole_value_is_given(desk, rivven):
    values = f"Ann <{ANN}>", f"mary-{ANN}", f"{ANN}-shop.de", f"customer-{ANN}"
    topic = desk.topic(*({"to": each} for each in values), settings=ERASABLE)
    line = f"erase {topic} --field to={ANN} --in-text --ignore-case --ignore-spelling --dry-run"
    printed = rivven(line)
    assert "would erase 1 records" in printed and "near misses: 3 records" in printed
    assert "give its whole value as an identifier: --field to=VALUE\n" in printed

    after = rivven(f"{line} --field to=customer-{ANN} --show-matches -o json")
    assert [each["offset"] for each in after["matches"]] == [0, 3]
    assert [(each["records"], each["doubtful"]) for each in after["near_misses"]] == [(2, True)]


def test_records_without_the_searched_header_or_key_field_are_a_doubt(desk):
    topic = desk.topic(('{"customer": 5}', {"name": "Ann"}), settings=ERASABLE)
    for who in "4711", "5":
        desk.send(topic, ('{"id": 5}', {"name": ""}), headers={"who": who})
    letters = desk.topic(
        name=f"dlq.{topic}", settings=ERASABLE | {"errors.deadletterqueue.group.enable": "true"}
    )
    origin = {"topic": topic, "partition": "0", "offset": "2"}
    desk.send(letters, {"name": ""}, headers={f"__dlq.errors.{name}": text for name, text in origin.items()})

    [doubt] = desk.find(topic, options={"dead_letters": True}, headers={"who": [4711]}).doubts
    assert doubt.startswith(f"{topic}: 1 unlisted records have none of the headers; a redriven job")
    assert desk.find(topic, headers={"who": [4711]}, fields={"name": ["Ann"]}).doubts == []
    [doubt] = desk.find(topic, key_fields={"id": [9000]}).doubts
    assert doubt.startswith(f"{topic}: 1 unlisted records have none of the key fields")


def test_certificate_counts_near_misses_without_the_names_of_their_fields(desk, rivven):
    topic = desk.topic({"email": ANN}, {"email": "", "by": {"zelda": ANN.upper()}}, settings=ERASABLE)
    printed = rivven(f"erase {topic} --field email={ANN} --ignore-case --yes")
    assert "by.zelda" in printed
    certificate = desk.admin.erasure_certificate(*await_orders(desk, printed)).decode()
    assert "1 records contain an identifier" in certificate and "field email, ignoring case" in certificate
    assert "zelda" not in certificate and "ann@" not in certificate.lower()


def test_dead_letter_is_a_near_miss_only_if_it_is_about_a_searched_topic(desk, rivven):
    topic = desk.topic({"email": ""}, settings=ERASABLE)
    letters = desk.topic(
        name=f"dlq.{topic}", settings=ERASABLE | {"errors.deadletterqueue.group.enable": "true"}
    )
    for origin in topic, "another":
        named = {"topic": origin, "partition": "0", "offset": "0", "message": f"cannot reach {ANN}"}
        desk.send(
            letters, {"email": ""}, headers={f"__dlq.errors.{name}": text for name, text in named.items()}
        )
    line = f"erase {topic} --field email={ANN} --dry-run -o json"
    [near_miss] = rivven(line)["near_misses"]
    assert (near_miss["topic"], near_miss["records"]) == (letters, 1)
    after = rivven(f"{line} {near_miss['option'].replace('ID', ANN)}")
    assert (after["records"], after["near_misses"]) == (1, [])


def test_short_identifier_in_unrelated_fields_takes_one_line_of_the_plan(desk, rivven):
    noise = [{"customer": 1, f"size_{letter}": 17, "day": "2026-01-17"} for letter in "abcdefghijklmnop"]
    topic = desk.topic({"customer": 17}, {"customer": 1, "old": {"customer": 17}}, *noise, settings=ERASABLE)
    line = f"erase {topic} --field customer=17 --dry-run"
    printed = rivven(line)
    assert "near misses: 1 records" in printed and "--field old.customer=ID" in printed
    assert "probably by chance, 16 unlisted records" in printed and "size_" not in printed
    assert "--field size_p=ID" in rivven(f"{line} --show-matches")


def test_plan_counts_each_option_and_warns_of_a_key_that_is_somebody_elses(desk, rivven):
    orders = [(str(number), {"customer": {"id": who}}) for number, who in ((1, 4711), (2, 8), (4711, 9))]
    topic = desk.topic(*orders, settings=ERASABLE)
    line = f"erase {topic} --field customer.id=4711 --key 4711 --header who=4711 --show-matches --dry-run"
    printed = rivven(line)
    assert re.search(
        rf"{topic} +key +1 +1\n{topic} +header who +0 +0\n{topic} +field customer.id +1 +1", printed
    )
    assert re.search(rf"{topic} +0 +2 .* key\n", printed) and "1 records match only by their key" in printed
    assert [each["records"] for each in rivven(f"{line} -o json")["options"]] == [1, 0, 1]
    plan = desk.find(topic, keys=[4711, 1], fields={"customer.id": [4711]})
    assert [(each.option, each.records, each.alone) for each in plan.options] == [
        ("key", 2, 1),
        ("field customer.id", 1, 0),
    ]
    assert [each.found_by for each in plan.matches()] == [("key", "field customer.id"), ("key",)]

    await_orders(desk, follow_guide(rivven, blocks(GUIDE, "Find and order")[0][1], "orders", topic))
    assert [key for _, _, key, _ in desk.stored(topic)] == [b"2", b"4711"]


def test_plan_names_the_lines_of_a_list_that_found_nothing(desk, rivven):
    topic = desk.topic({"id": 4711}, {"id": 4714}, settings=ERASABLE)
    Path("people").write_text("id\n4711\n\n4712\n4713\n4714\n")
    line = f"erase {topic} --field id=@people --field id=4715 --dry-run"
    printed = rivven(line)
    assert "nothing was found for these lines of people: 1, 4-5\n" in printed
    assert "nothing was found for --field number 2\n" in printed
    assert "line 1 looks like a title" in printed and "near misses" not in printed
    assert rivven(f"{line} -o json")["not_found"] == [{"list": "people", "lines": [1, 4, 5]}]
    assert desk.find(topic, fields={"id": [4711, 4712]}).not_found == {"4712"}


def test_tombstones_ignore_case_in_a_newer_value_only_when_asked(desk, rivven):
    topic = desk.topic(("k", {"email": ANN.title()}), settings=ERASABLE | {"cleanup.policy": "compact"})
    options = f"--field email={ANN} --ignore-case"
    [order] = await_orders(desk, rivven(f"erase {topic} {options} --yes"), "needs_tombstones")
    desk.send(topic, ("k", {"email": ANN.upper()}))
    line = f"erase tombstones {order}"
    assert rivven(f"{line} --field email={ANN} --dry-run -o json")["topics"][0]["due"] == 0
    assert "Name the person" in rivven(f"{line} --ignore-case", Exit.USAGE)
    assert "wrote 1 tombstones" in rivven(f"{line} {options} --yes")


def test_plan_warns_of_dead_letters_and_transforms_unless_the_caller_sees_all(desk):
    topic = desk.topic({"id": 4711})
    letters = desk.topic(name=f"dlq.{topic}", settings={"errors.deadletterqueue.group.enable": "true"})

    def warnings(account):
        with admin_of(desk.broker, account) as admin:
            return " ".join(admin.find_records([topic], People(fields={"id": [4711]})).warnings)

    officer = user_with(desk.broker, {f"topic:{topic}": ["consume", "erase"]})
    said = warnings(officer)
    assert "dead letters that you cannot see" in said and "all transforms" in said and letters not in said
    auditor = user_with(desk.broker, {"topic:*": ["consume", "describe"], "cluster": ["describe"]})
    assert warnings(None) == warnings(auditor) == ""
    with Client(desk.broker.connection()) as kafka:
        kafka.allow(auditor.user, Operation.DESCRIBE, ResourceType.TOPIC, letters, permission=Permission.DENY)
    assert "dead letters that you cannot see" in warnings(auditor)

    with admin_of(desk.broker, make_tenant(desk.broker, "acme", ("prod",)).account("prod")) as owner:
        owner.create_topic("mails", partitions=1)
        assert "dead letters" not in " ".join(owner.find_records(["mails"], People(keys=[1])).warnings)


def test_search_by_key_warns_of_values_that_it_cannot_decode_for_near_misses(desk):
    topic = desk.topic(
        ("4711", "v"), ("1", b"\0\0\1\0\0 of another registry"), ("2", b"\1 binary, about 4711")
    )
    plan = desk.find(topic, keys=[4711])
    assert offsets(plan) == {topic: [0]} and not plan.undecodable_records
    assert "1 unlisted records could not be decoded whole" in plan.doubts[0]
    assert [each.positions for each in plan.near_misses] == [[(0, 2)]]


ORDERS = """syntax = "proto3"; package shop; import "google/protobuf/wrappers.proto";
message Customer { int64 id = 1; google.protobuf.StringValue email = 2; }
message Order { int64 number = 1; Customer customer = 2; map<string, string> notes = 3; }
"""


def test_protobuf_records_of_confluents_serializer_are_found_and_erased(desk, rivven):
    pool = load(SchemaSource(PROTOBUF, ORDERS)).pool
    order, topic = GetMessageClass(pool.FindMessageTypeByName("shop.Order")), desk.topic(settings=ERASABLE)
    orders = [
        order(number=1, customer={"id": 4711, "email": {"value": ANN}}),
        order(number=4711, customer={"id": 8}),
        order(number=3, customer={"email": {"value": ANN.title()}}),
        order(number=4, customer={"id": 9}, notes={"gift": f"for {ANN}"}),
        order(number=5),
    ]
    with confluent_client(desk.broker) as registry:
        write = ProtobufSerializer(order, registry)
        desk.send(topic, *(write(each, SerializationContext(topic, MessageField.VALUE)) for each in orders))
    before, line = desk.stored(topic), f"erase {topic} --field customer.id=4711 --field customer.email={ANN}"
    assert [each["option"] for each in rivven(f"{line} --dry-run -o json")["near_misses"]] == [
        "--field number=ID",
        "--field customer.email=ID --ignore-case",
        "--field notes.gift=ID --in-text",
    ]
    await_orders(desk, rivven(f"{line} --field notes.gift={ANN} --ignore-case --in-text --yes"))
    assert desk.stored(topic) == [before[1], before[4]]


def erase_by_the_recipe(desk, rivven, prefix):
    """Follows the guide for a customer whose key has changed from 4711 to 9001, and returns what is left."""
    topics = [f"{prefix}.public.customers", f"{prefix}.public.orders"]
    for topic in topics:
        desk.admin.alter_topic(topic, ERASABLE)
    search, erase = (block for _, block in blocks(GUIDE, "Changes from a database"))
    assert "in the header field __debezium.oldkey.id" in follow_guide(rivven, search, "shop", prefix)
    printed = follow_guide(rivven, erase, "shop", prefix)
    assert "near misses" not in printed and len(await_orders(desk, printed)) == 2
    return [desk.stored(topic) for topic in topics]


def test_guides_recipe_erases_a_customer_from_the_changes_of_the_postgres_source(desk, rivven):
    with Postgres() as postgres:
        shop = Shop(postgres, desk.broker)
        shop.sql("create table customers (id int primary key, email text)")
        shop.sql("alter table orders add customer_id numeric(12)")
        shop.sql("alter table customers replica identity full; alter table orders replica identity full")
        shop.sql("insert into customers values (4711, 'ann@old.example'), (1, 'bob@example.com')")
        with shop.streaming("customers", "orders"):
            shop.sql("insert into orders values (1, 'for ann', 4711), (2, 'for bob', 1)")
            shop.sql("update customers set email = 'ann@example.com' where id = 4711")
            shop.sql("update customers set id = 9001 where id = 4711")
            shop.sql("update orders set customer_id = 9001 where id = 1")
            shop.sql("delete from orders where id = 1; delete from customers where id = 9001")
            shop.sql("insert into customers values (2, 'eve'); insert into orders values (3, 'for eve', 2)")
            shop.read(2, "customers")
            shop.read(3)
    customers, orders = erase_by_the_recipe(desk, rivven, shop.name)
    assert [json.loads(key)["id"] for _, _, key, _ in customers] == [1, 2]
    assert [(json.loads(key)["id"], value is None) for _, _, key, value in orders] == [
        (2, False),
        (1, True),
        (3, False),
    ]


def test_guides_recipe_erases_a_customer_from_changes_in_debeziums_avro(desk, rivven):
    prefix = fresh("shop")
    number = {"type": "bytes", "logicalType": "decimal", "precision": 12, "scale": 0}

    def send(table, column, changes):
        topic = desk.topic(name=f"{prefix}.public.{table}")
        row = json.loads(record({"name": "id", "type": "int"}, column, name="Value"))
        images = {"name": "before", "type": ["null", row]}, {"name": "after", "type": ["null", "Value"]}
        with confluent_client(desk.broker) as registry:
            key_of = AvroSerializer(registry, record({"name": "id", "type": "int"}, name="Key"))
            value_of = AvroSerializer(registry, record(*images, name="Envelope"))
            for before, after, headers in changes:
                key = key_of({"id": (after or before)["id"]}, SerializationContext(topic, MessageField.KEY))
                context = SerializationContext(topic, MessageField.VALUE)
                value = value_of({"before": before, "after": after}, context)
                tombstones = [] if after else [(key, None)]
                desk.send(topic, (key, value), *tombstones, headers=headers)

    old, new, bob = ({"id": id_, "email": email} for id_, email in ((4711, ANN), (9001, ANN), (1, "bob")))
    changes = [
        (None, old, {}),
        (None, bob, {}),
        (old, None, {"__debezium.newkey": '{"id":9001}'}),
        (None, new, {"__debezium.oldkey": '{"id":4711}'}),
        (new, None, {}),
    ]
    send("customers", "email", changes)
    hers, his = {"id": 1, "customer_id": Decimal(4711)}, {"id": 2, "customer_id": Decimal(1)}
    send(
        "orders",
        {"name": "customer_id", "type": number},
        [(None, hers, {}), (None, his, {}), (hers, None, {})],
    )
    [deletion] = desk.find(f"{prefix}.public.orders", fields={"after.customer_id": [4711]}).near_misses
    assert (deletion.option, deletion.positions) == ("--field before.customer_id=ID", [(0, 2)])

    customers, orders = erase_by_the_recipe(desk, rivven, prefix)
    assert [offset for _, offset, _, _ in customers] == [1]
    assert [(offset, value is None) for _, offset, _, value in orders] == [(1, False), (3, True)]
