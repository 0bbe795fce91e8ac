"""The schemas and schema ids that cross a bridge, as Confluent's serializers name and use them."""

from __future__ import annotations

import json
from contextlib import closing

import pytest
from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition
from confluent_kafka.schema_registry import (
    Schema,
    SchemaReference,
    header_schema_id_serializer,
    record_subject_name_strategy,
    topic_record_subject_name_strategy,
)
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.serialization import MessageField, SerializationContext

from rivven.cluster.metadata.registry.subjects import NAMESPACE_IDS
from rivven.features.bridges.serving.schemas import SCHEMAS_KEY, SUBJECT_KEY
from tests.conformance import wire
from tests.conformance.client import Client
from tests.features.bridges.sites import PATIENT, SECONDS, Site, told_to_bridge
from tests.features.bridges.target_rules import put_rules
from tests.shipped.broker import ShippedBroker
from tests.shipped.cluster import ShippedCluster
from tests.shipped.earlier import NINTH_RELEASE, RELEASED, program_of
from tests.shipped.registry import RegistryHttp, confluent_client, record, user_with
from tests.shipped.tenants import make_tenant, rivven_as

pytestmark = pytest.mark.slow

BY_RECORD = {"subject.name.strategy": record_subject_name_strategy}
BY_TOPIC_AND_RECORD = {"subject.name.strategy": topic_record_subject_name_strategy}
IN_HEADER = {"schema.id.serializer": header_schema_id_serializer}
FIRST = NAMESPACE_IDS.start


@pytest.fixture(scope="module")
def source(tmp_path_factory):
    with ShippedBroker(tmp_path_factory.mktemp("source")).unharmed() as broker:
        yield broker


@pytest.fixture(scope="module")
def target(tmp_path_factory):
    with ShippedBroker(tmp_path_factory.mktemp("target")).patch(PATIENT).unharmed() as broker:
        yield broker


def namespace_at(broker, tenant):
    return Site(broker, make_tenant(broker, tenant).account())


def start_ids_at(first, *registries):
    """Gives namespaces the same ids, as if they had bridged before. Left alone, each has its own."""
    for registry in registries:
        assert registry.ask("PUT", "/schemas/max-id", {"maxId": first - 1}) == {"maxId": first - 1}


def naming(*ids):
    return [b"\0" + each.to_bytes(4) + b"\2a" for each in ids]


def write(site, topic, schema, value, **settings):
    context, producer = SerializationContext(topic, MessageField.VALUE, []), Producer(site.settings())
    with confluent_client(site.served, site.account) as registry:
        payload = AvroSerializer(registry, schema, conf=settings)(value, context)
    producer.produce(topic, payload, headers=context.headers)
    assert not producer.flush(SECONDS)


def decoded(site, topic, count):
    """The first values, each decoded as soon as it can be read."""
    values = []

    def polled():
        for message in consumer.consume(count, 0.05):
            if not message.error():
                context = SerializationContext(topic, MessageField.VALUE, message.headers())
                values.append(AvroDeserializer(registry)(message.value(), context))
        return len(values) >= count

    with (
        closing(Consumer(site.settings(group_id="reader", enable_auto_commit=False))) as consumer,
        confluent_client(site.served, site.account) as registry,
    ):
        consumer.assign([TopicPartition(topic, 0, 0)])
        site.until(polled)
    return values


def test_records_of_every_naming_strategy_decode_after_a_forced_promotion(source, target):
    here, there = namespace_at(source, "shop"), namespace_at(target, "shop")
    paid, money = record("order", "cents", name="shop.Paid"), record("cents", name="shop.Money")
    refund = Schema(
        record({"name": "sum", "type": "shop.Money"}, name="shop.Refund"),
        "AVRO",
        [SchemaReference("shop.Money", "prices-value", 1)],
    )
    values = [{"order": "7", "cents": "1999"}, {"sum": {"cents": "500000"}}, {"reason": "late"}]
    with RegistryHttp(source, here.account) as theirs, RegistryHttp(target, there.account) as ours:
        for topic in ("events", "letters", "payroll"):
            here.create(topic)
        theirs.register("prices-value", money)
        theirs.register(":.eu:events-key", '"string"')
        write(here, "events", paid, values[0], **BY_TOPIC_AND_RECORD)
        write(here, "events", refund, values[1], **BY_RECORD, **IN_HEADER)
        assert theirs.ask("DELETE", "/subjects/events-shop.Paid") == [1]
        # A dead letter has the schema of the topic that it comes from.
        letter = theirs.register("jobs-value", record("job", name="Job"))
        assert not here.produce("letters", [b"\0" + letter.to_bytes(4) + b"\2a"])
        theirs.register("unused-value", record("unused", name="Unused"))
        for subject in ("payroll-value", "payroll-hr.Salary", ":.eu:payroll-value"):
            theirs.register(subject, record("salary", name="hr.Salary"))

        login = here.allow("west", ["events", "letters", "jobs", "unused"])
        file = login.librdkafka_file(target.directory / "west.properties")
        words = "--from", file, "--topics", "events", "--topics", "letters", "--into", "shop/prod"
        there.rivven("bridge", "create", "west", *words)
        there.caught_up("west")
        write(here, "events", record("reason", name="shop.Late"), values[2], **BY_RECORD)
        assert decoded(there, "events", 3) == values
        there.until(lambda: "jobs-value" in ours.read("/subjects"))
        there.rivven("bridge", "promote", "west", "--force", "--yes")

        assert decoded(there, "letters", 1) == [{"job": "a"}]
        assert set(ours.read("/subjects", deleted=True)) == {
            *("events-shop.Paid", "shop.Refund", "shop.Late", "prices-value", "jobs-value"),
            ":.eu:events-key",
        }
        for subject in ("new-value", ":.eu:new-value"):
            assert ours.register(subject, '"long"') == theirs.register(subject, '"long"')


def test_source_offers_no_subject_that_the_consent_or_its_user_does_not_cover(source, monkeypatch):
    rights = {"cluster": ["alter", "describe"], "topic:*": ["consume", "describe_configs"]}
    giver = user_with(source, rights)
    operator = Site(source)
    for hidden in ("hr.Salary", "events-secret.Note"):
        operator.rivven(
            *("acl", "create", "--principal", f"User:{giver.user}", "--resource", f"topic:{hidden}"),
            *("--action", "*", "--deny"),
        )
    operator.create("events")
    assert not operator.produce("events", ["one"])
    with RegistryHttp(source) as registry:
        for subject in ("hr.Salary", "events-secret.Note", "payroll-value", "shop.Order", "events-shop.Paid"):
            registry.register(subject, record("a", name=subject.replace("-", "_")))
        login = Site(source, giver).allow("narrow", ["events"])
        text = told_to_bridge(login, SCHEMAS_KEY)
        listing = json.loads(text)
        assert [each["name"] for each in listing["subjects"]] == ["events-shop.Paid", "shop.Order"]
        assert (listing["withheld"], listing["highest_ids"]) == ({"": 1, "events": 1}, {"": 5})
        for subject in ("hr.Salary", "events-secret.Note", "payroll-value"):
            assert subject not in text and not told_to_bridge(login, f"{SUBJECT_KEY}={subject}")

        # A target gets no records under an outdated stamp. One of 0.6.0 shows none.
        monkeypatch.setattr(wire, "CLIENT_ID", "rivven-bridge/")
        with Client(login) as bridge:
            assert bridge.fetch("events", 0, rack_id=listing["stamp"]).records
            registry.register("shop.Later", record("a", name="Later"))
            refused = bridge.fetch("events", 0, rack_id=listing["stamp"])
            assert (refused.error_code, bytes(refused.records)) == (KafkaError.POLICY_VIOLATION, b"")
            assert bridge.fetch("events", 0).records


def test_bridge_names_the_schemas_that_it_cannot_copy_and_reserves_their_ids(source, target):
    here, there = namespace_at(source, "busy"), namespace_at(target, "busy")
    with RegistryHttp(source, here.account) as theirs, RegistryHttp(target, there.account) as ours:
        here.create("events")
        assert ours.import_schema("local-value", '"int"', 1)["id"] == 1
        theirs.import_schema("shop.Paid", record("order", name="shop.Paid"), 1)
        write(here, "events", record("order", name="shop.Paid"), {"order": "7"}, **BY_RECORD)
        outside = theirs.import_schema("outside-value", '"string"', 2)["id"]
        # The second id is from a registry that the source knows nothing of, as with Apache Kafka.
        assert not here.produce("events", naming(outside, 900))
        there.bridge("busy", here, ["events"], into="busy/prod")
        there.caught_up("busy")
        target.restart()
        there.caught_up("busy")
        for words in (("describe",), ("promote", "--dry-run"), ("promote", "--force", "--yes")):
            said = there.rivven("bridge", *words, "busy")
            assert "shop.Paid" in said and "schema id 1 is another" in said and f"({outside}, 900)" in said
    with RegistryHttp(target, there.account) as ours:
        assert ours.ask("PUT", "/schemas/max-id", {"maxId": 1}) == {"maxId": 900}


def test_bridge_names_an_id_that_the_source_keeps_back_and_the_target_has_given_out(source, target):
    here, there = namespace_at(source, "clash"), namespace_at(target, "clash")
    with RegistryHttp(source, here.account) as theirs, RegistryHttp(target, there.account) as ours:
        start_ids_at(FIRST, theirs, ours)
        assert theirs.register("outside-value", '"string"') == ours.register("local-value", '"int"') == FIRST
    here.create("letters")
    assert not here.produce("letters", naming(FIRST))
    there.bridge("clash", here, ["letters"], into="clash/prod")
    status = there.until_status("clash", lambda status: f"schemas here ({FIRST})" in str(status["losses"]))
    assert ("schema", "letters") in [(each["kind"], each["name"]) for each in status["losses"]]


def test_bridge_takes_over_a_deleted_id_once_no_other_topic_may_hold_it(source, target):
    def waits_for(text):
        there.until_status("both", lambda status: status["topic_problems"].get("bills", "").endswith(text))

    here, there = namespace_at(source, "both"), namespace_at(target, "both")
    with RegistryHttp(source, here.account) as theirs, RegistryHttp(target, there.account) as ours:
        start_ids_at(FIRST, theirs, ours)
    here.create("bills")
    write(here, "bills", record("sum"), {"sum": "7"})
    write(here, "bills", record("sum", name="shop.Paid"), {"sum": "8"}, **BY_RECORD)
    for topic in ("local", "dlq.local", "cards", "unrelated"):
        there.create(topic)
    put_rules(
        there, {"name": "cards", "topics": ["cards"], "type": "MaskField", "config": {"fields": ["card"]}}
    )
    with RegistryHttp(target, there.account) as ours:
        assert ours.register("local-value", '"int"') == ours.register("shop.Own", '"long"') - 1 == FIRST
        there.bridge("both", here, ["bills"], into="both/prod")
        waits_for("permanently")
        for subject in ("local-value", "shop.Own"):
            assert ours.ask("DELETE", f"/subjects/{subject}") == [1]
            assert ours.ask("DELETE", f"/subjects/{subject}", permanent="true") == [1]
    waits_for(": cards, dlq.local, local")
    there.admin_call("delete_topics", ["local", "dlq.local", "cards"])
    there.caught_up("both")
    there.until_status("both", lambda status: "schema" not in {each["kind"] for each in status["losses"]})
    assert decoded(there, "bills", 2) == [{"sum": "7"}, {"sum": "8"}]


def test_import_confirms_the_ids_that_it_copies_or_finds_equal(source, target, tmp_path):
    here, there = namespace_at(source, "equal"), namespace_at(target, "equal")
    with RegistryHttp(source, here.account) as theirs, RegistryHttp(target, there.account) as ours:
        first = theirs.register("outside-value", '"string"')
        assert ours.register("outside-value", '"string"') == first  # The namespaces have the same name.
        assert theirs.register("further-value", '"int"') == first + 1
        assert theirs.register("letters-value", '"long"') == first + 2
    here.create("letters")
    assert not here.produce("letters", naming(first, first + 1, first + 2))
    there.bridge("equal", here, ["letters"], into="equal/prod")

    def schema_losses(status):
        return " ".join(each["reason"] for each in status["losses"] if each["kind"] == "schema")

    status = there.until_status("equal", lambda status: f"schemas here ({first})" in schema_losses(status))
    assert f"lacks ({first + 1})" in schema_losses(status)
    (password := tmp_path / "password").write_text(here.account.password)
    password.chmod(0o600)
    words = ["schema", "import", "--from", f"{source.admin_url()}/registry", "--from-ca", source.pki.ca]
    words += ["--from-user", here.account.user, "--from-password-file", password]
    done = rivven_as(target, there.account, *words)
    assert done.returncode == 0, done.stderr
    assert not schema_losses(there.status("equal"))


@pytest.mark.nightly
@pytest.mark.parametrize("commit", [RELEASED, NINTH_RELEASE])
def test_single_node_with_a_bridge_can_go_back_to_a_release(source, tmp_path, commit):
    here, broker = namespace_at(source, f"back-{commit}"), ShippedBroker(tmp_path / "target")
    here.create("events")
    write(here, "events", record("order", name="shop.Paid"), {"order": "seven"}, **BY_RECORD)
    with broker:
        Site(broker).bridge("back", here, ["events"])
        Site(broker).caught_up("back")
    write(here, "events", record("order", name="shop.Paid"), {"order": "eight"}, **BY_RECORD)
    broker.program = program_of(commit, tmp_path)
    with broker:
        assert decoded(Site(broker), "events", 2) == [{"order": "seven"}, {"order": "eight"}]


@pytest.mark.nightly
@pytest.mark.cluster
def test_cluster_copies_schemas_first_and_finds_ids_on_every_leader(source, tmp_path):
    here = namespace_at(source, "wide")
    here.create("events", 3)
    with RegistryHttp(source, here.account) as theirs:
        theirs.import_schema("shop.Paid", record("order", name="shop.Paid"), 1)
    write(here, "events", record("order", name="shop.Paid"), {"order": "seven"}, **BY_RECORD)
    for index in range(3):
        assert not here.produce("events", [b"\0" + (901 + index).to_bytes(4) + b"\2a"], index)
    with ShippedCluster(tmp_path) as cluster:
        there = Site(cluster)
        there.bridge("wide", here, ["events"])
        there.caught_up("wide")
        there.rivven("bridge", "promote", "wide", "--force", "--yes")
        with RegistryHttp(there.node) as registry:
            assert registry.read("/subjects") == ["shop.Paid"]
            assert registry.register("new", '"int"') == 904
