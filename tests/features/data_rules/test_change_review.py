"""A change of schemas, settings or rules neither uncovers nor hides nor strands records without a word."""

from __future__ import annotations

import json
from uuid import uuid4

import pytest
from confluent_kafka import KafkaError, KafkaException, Producer
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource
from confluent_kafka.schema_registry import Schema
from confluent_kafka.schema_registry.avro import AvroSerializer
from confluent_kafka.schema_registry.error import SchemaRegistryError
from confluent_kafka.serialization import SerializationContext

from rivven_cli.exits import Exit
from rivven_client.failures import ClientFailed
from rivven_client.payloads import Payloads
from rivven_keys.keyring_file import keyring_at
from tests.cli.in_process import QUICK_LOGINS, Terminal
from tests.conformance.client import Client, fresh, now_ms, read_all
from tests.features.bridges.sites import PATIENT, Site
from tests.features.data_rules.patience import PATIENT_RULES
from tests.shipped import trail
from tests.shipped.broker import ShippedBroker
from tests.shipped.registry import RegistryHttp, confluent_client, record, user_with
from tests.shipped.tenants import admin_of, make_tenant

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

EMAIL = "ada@example.com"
PERSON = json.dumps({"email": EMAIL})
TAGGED = {"name": "email", "type": "string", "confluent:tags": ["PII"]}
CONTACT = {"name": "contact", "type": ["null", json.loads(record("email", name="Contact"))], "default": None}
COMPACT = {"cleanup.policy": "compact"}
AN_HOUR_AGO_MS = now_ms() - 3_600_000


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    extra = {"data_governance": {"protect_masks": True}, **QUICK_LOGINS}
    settings = {"num.partitions": 1, "delete.topic.grace.ms": 3_600_000}
    directory = tmp_path_factory.mktemp("change-review")
    patient = ShippedBroker(directory, settings=settings, extra=extra).patch(PATIENT + PATIENT_RULES)
    with patient.unharmed() as started:
        yield started


@pytest.fixture(scope="module")
def admin(broker):
    with admin_of(broker) as opened:
        yield opened


@pytest.fixture
def registry(broker):
    with RegistryHttp(broker) as http:
        yield http


def mask(topic, **config):
    return {"name": topic, "topics": [topic], "type": "MaskField", "config": config}


def produce(broker, topic, key, value, account=None, **options):
    producer, errors = Producer(broker.connection(account=account).librdkafka()), []
    producer.produce(topic, value, key, on_delivery=lambda error, _: errors.append(error), **options)
    assert (producer.flush(120), errors) == (0, [None])


def topic_with_a_record(broker, admin, **settings):
    admin.create_topic(topic := fresh(), settings=settings)
    produce(broker, topic, EMAIL, PERSON, timestamp=AN_HOUR_AGO_MS)
    return topic


def read_keys(broker, topic, account=None):
    with Client(broker.connection(account=account)) as client:
        return [each.key for each in read_all(client.fetch(topic, 0).records)]


def standing_warnings(admin, topic):
    found = admin.api.unhurried().get("/v1/rules/warnings")
    assert topic not in found["unchecked"]
    return [each["warning"] for each in found["warnings"] if each["topic"] == topic]


def set_cleanup_policy(broker, kind, name, setting):
    entry = ConfigEntry(setting, "compact", incremental_operation=AlterConfigOpType.SET)
    client = AdminClient(broker.connection().librdkafka())
    [future] = client.incremental_alter_configs(
        [ConfigResource(kind, name, incremental_configs=[entry])]
    ).values()
    future.result(120)


def test_key_schema_lifts_a_protected_mask_only_if_an_administrator_names_it(
    broker, admin, registry, tmp_path
):
    topic, rivven = topic_with_a_record(broker, admin), Terminal(broker)
    app = user_with(broker, {f"topic:{topic}": ["produce", "consume"]})
    registry.register(f"{topic}-value", record(TAGGED, name="Value"))
    admin.add_data_rules([mask(topic, tags=["PII"])])
    key_schema, subject = record("email", name="Key"), f"{topic}-key"
    with confluent_client(broker, app) as theirs, pytest.raises(SchemaRegistryError) as refused:
        AvroSerializer(theirs, key_schema)({"email": EMAIL}, SerializationContext(topic, "key"))
    assert refused.value.error_code == 42205 and "key field email" in refused.value.error_message
    with RegistryHttp(broker, app) as theirs:
        assert (
            theirs.ask("POST", f"/subjects/{subject}/versions", {"schema": key_schema}, lift="*") == "E42205"
        )
        assert "Alter on the cluster" in theirs.message

    (file := tmp_path / "key.avsc").write_text(key_schema)
    assert "would be lifted" in rivven(f"schema check {subject} {file}", Exit.REFUSED).err
    rivven(f"schema create {subject} {file} --lift other", Exit.REFUSED)
    (plan := tmp_path / "apply.yaml").write_text(
        json.dumps({"schemas": [{"subject": subject, "file": file.name}]})
    )
    assert "--allow-delete masks" in rivven(f"apply -f {plan}", Exit.REFUSED).err
    assert subject not in registry.read("/subjects")
    assert f"the mask {topic} is lifted" in rivven(f"apply -f {plan} --allow-delete masks").err
    trail.wait_for(
        broker, lambda each: each.get("details", {}).get("lifted") == [topic] and "id" in each["details"]
    )
    assert any("key field email" in each for each in standing_warnings(admin, topic))


def test_key_schema_that_is_masked_throughout_needs_no_confirmation(broker, admin):
    admin.create_topic(topic := fresh())
    admin.add_data_rules([mask(topic, fields=["email"])])
    app = user_with(broker, {f"topic:{topic}": ["produce", "consume"]})
    with confluent_client(broker, app) as theirs:
        serializer = AvroSerializer(theirs, record("email", name="Key"))
        key = serializer({"email": EMAIL}, SerializationContext(topic, "key"))
    produce(broker, topic, key, PERSON, app)
    [seen] = read_keys(broker, topic, app)
    assert seen[:5] == key[:5] and EMAIL.encode() not in seen


def test_version_that_moves_a_masked_message_is_refused(broker, admin, registry):
    topic = fresh()
    admin.add_data_rules([mask(topic, fields=["email"])])
    customer = "message Customer { string id = 1; string email = 2; }"
    address = "message Address { string street = 1; string city = 2; }"

    def register(*messages):
        return registry.register(
            f"{topic}-value", f'syntax = "proto3"; {" ".join(messages)}', schemaType="PROTOBUF"
        )

    first = register(customer)
    assert register(address, customer) == "E42205" and "Customer" in registry.message
    assert register(customer, address) == first + 1


def test_new_tag_does_not_widen_a_mask_pattern(admin, registry):
    topic = fresh()
    admin.add_data_rules([mask(topic, fields=["card"], tags=["PCI"], mask_patterns={"PCI": "{last4}"})])
    registry.register(f"{topic}-value", record("card"))
    tagged = {"name": "card", "type": "string", "confluent:tags": ["PCI"]}
    assert registry.register(f"{topic}-value", record(tagged)) == "E42205" and "card" in registry.message


def test_move_to_another_context_sheds_no_mask(admin, registry):
    tagged, pointed = fresh(), fresh()
    admin.add_data_rules([mask(tagged, tags=["PII"]), mask(pointed, fields=["/email"])])
    registry.register(f":.eu:{tagged}-value", record(TAGGED))
    for subject, schema in (
        (f"{tagged}-value", record("email")),
        (f":.us:{tagged}-value", record("email", name="Other")),
    ):
        assert registry.register(subject, schema) == "E42205" and "the field email" in registry.message
    assert isinstance(registry.register(f"{tagged}-value", record(TAGGED)), int)

    registry.register(f"{pointed}-value", record("email"))
    assert registry.register(f":.eu:{pointed}-value", record(CONTACT)) == "E42205"
    assert "contact.email" in registry.message


def test_record_type_is_reviewed_for_the_topics_that_may_hold_it(broker):
    account = make_tenant(broker, "types").account()
    with admin_of(broker, account) as admin, RegistryHttp(broker, account) as registry:
        for topic in ("mixed", "named", "european"):
            admin.create_topic(topic)
        admin.add_data_rules([mask(topic, fields=["/email"]) for topic in ("mixed", "named", "european")])
        schema_id = registry.register(":.eu:european-value", record("email"))
        produce(broker, "european", None, b"\0" + schema_id.to_bytes(4) + b"\2a", account)

        answer = registry.import_schema("shop.Customer", record("email", name="Customer"), schema_id)
        assert answer["id"] == schema_id
        [warning] = answer["warnings"]
        assert f"withholds the records of european that have the schema id {schema_id}" in warning

        registry.register("named-value", record("email"))
        moved = record(CONTACT, name="Customer")
        assert registry.register("shop.Customer", moved) == "E42205"
        assert "readers of mixed may newly see the field contact.email" in registry.message
        admin.add_data_rules([mask("mixed", fields=["/email", "/contact/email"])])
        assert isinstance(registry.register("shop.Customer", moved), int)


def test_first_schema_says_that_it_hides_the_old_records(broker, admin, tmp_path):
    ours, theirs, empty = topic_with_a_record(broker, admin), topic_with_a_record(broker, admin), fresh()
    admin.create_topic(empty)
    admin.add_data_rules([mask(topic, fields=["email"], tags=["PII"]) for topic in (ours, theirs, empty)])
    assert not standing_warnings(admin, theirs)
    rivven, said = Terminal(broker), "withholds the records of {} that have no schema id"
    (file := tmp_path / "value.avsc").write_text(record(TAGGED))
    assert said.format(ours) in rivven(f"schema check {ours}-value {file}").err
    assert said.format(ours) in rivven(f"schema check :.{fresh()}:{ours}-value {file}").err
    assert said.format(ours) in rivven(f"schema create {ours}-value {file}").err
    assert "withholds" not in rivven(f"schema create {empty}-value {file}").err

    with confluent_client(broker) as client:
        schema_id = client.register_schema(f"{theirs}-value", Schema(record(TAGGED), "AVRO"))
    assert broker.logs(said.format(theirs))
    # The old record is still found behind more new ones than a sample takes.
    with Client(broker.connection()) as client:
        client.produced(theirs, *[b"\0" + schema_id.to_bytes(4) + b"\2a"] * 300)
    assert any("withholds stored records" in each for each in standing_warnings(admin, theirs))


def topic_with_a_copy(broker, admin, registry):
    """Returns a topic with a record of another topic's schema, and that schema's id."""
    admin.create_topic(topic := fresh())
    copied = registry.register(f"{fresh()}-value", record("email", name=f"Copied{uuid4().hex}"))
    produce(broker, topic, None, b"\0" + copied.to_bytes(4) + b"\2a")
    return topic, copied


def test_schema_in_a_further_context_does_not_take_over_the_id_of_a_copied_record(broker, admin, registry):
    topic, copied = topic_with_a_copy(broker, admin, registry)
    registry.register(f"{topic}-value", record("email", "phone"))
    admin.add_data_rules([mask(topic, fields=["email"])])
    assert registry.import_schema(f":.{fresh()}:{topic}-value", record("note"), copied) == "E42205"
    assert "read by another schema" in registry.message


@pytest.mark.parametrize("when", ["read", "write"])
def test_doctor_names_a_mask_whose_records_are_in_doubt(broker, admin, registry, when):
    topic, copied = topic_with_a_copy(broker, admin, registry)
    assert registry.import_schema(f":.{fresh()}:other-value", record("note"), copied)["id"] == copied
    admin.add_data_rules([mask(topic, fields=["email"], when=when)])
    [warning] = standing_warnings(admin, topic)
    assert "several contexts" in warning


def test_doctor_names_a_mask_that_withholds_sealed_records(broker, admin, tmp_path):
    admin.create_topic(topic := fresh())
    (keyring := keyring_at(tmp_path / "keyring")).create()
    with Payloads(keyring, fields={topic: ["/email"]}) as payloads:
        value, headers = payloads.seal(topic, PERSON)
    produce(broker, topic, None, value, headers=headers)
    admin.add_data_rules([mask(topic, fields=["email"])])
    [warning] = standing_warnings(admin, topic)
    assert "sealed" in warning


def test_doctor_names_a_validated_topic_whose_producer_has_used_a_deleted_version(broker, admin, registry):
    admin.create_topic(topic := fresh())
    schema_id = registry.register(f"{topic}-value", record("email"))
    admin.add_data_rules([{"name": topic, "topics": [topic], "type": "Validate", "config": {}}])
    produce(broker, topic, None, b"\0" + schema_id.to_bytes(4) + b"\2a")
    assert not standing_warnings(admin, topic)
    admin.delete_schema(f"{topic}-value")
    [warning] = standing_warnings(admin, topic)
    assert "version of the schema was deleted" in warning


def test_permanent_deletion_of_a_record_type_says_that_it_hides_records(broker, admin, registry):
    admin.add_data_rules([mask(fresh(), fields=["email"])])
    schema_id = registry.register("shop.Gone", record("note", name="Gone"))
    printed = Terminal(broker)("schema delete shop.Gone --permanent --yes")
    assert f"withhold any stored record that has the schema id {schema_id}" in printed.err


def test_mask_on_write_may_not_change_the_keys_of_a_compacted_topic_with_records(broker, admin, registry):
    topic = topic_with_a_record(broker, admin, **COMPACT)
    detection = {"patterns": ["email"], "actions": [{"type": "mask", "severity": "high"}]}
    for rule in (
        mask(topic, when="write", fields=["email"]),
        mask(topic, **detection) | {"type": "DetectPii"},
    ):
        with pytest.raises(ClientFailed, match="tombstone"):
            admin.add_data_rules([rule])
    admin.add_data_rules([mask(topic, when="write", fields=["email"], key="clear")])
    produce(broker, topic, EMAIL, None)
    assert read_keys(broker, topic) == [EMAIL.encode()] * 2

    admin.create_topic(topic := fresh(), settings=COMPACT)
    admin.add_data_rules([mask(topic, when="write", fields=["email"])])
    produce(broker, topic, EMAIL, PERSON)
    for change in ({"token_domain": "other"}, {"key": "clear"}, {"when": "read"}):
        with pytest.raises(ClientFailed, match="tombstone"):
            admin.add_data_rules(
                [mask(topic, **{"when": "write", "fields": ["email"], **change})], lift=["*"]
            )
    with pytest.raises(ClientFailed, match=r"tombstone.*have the producers write the records"):
        admin.remove_data_rules([topic])
    assert registry.register(f"{topic}-key", record("email")) == "E42205" and "tombstone" in registry.message
    admin.add_data_rules([mask(topic, when="write", fields=["email", "phone"])])
    produce(broker, topic, EMAIL, None)
    [stored, tombstone] = read_keys(broker, topic)
    assert stored == tombstone != EMAIL.encode()
    assert not standing_warnings(admin, topic)

    own = mask(topic, when="write", fields=["email"]) | {"name": f"{topic}.own"}
    admin.add_data_rules([own, mask(fresh(), when="write", fields=["email"]) | {"name": topic}], lift=["*"])
    admin.delete_topic(topic)
    admin.remove_data_rules([own["name"]])


def test_change_of_rules_warns_only_of_the_rules_that_it_concerns(broker, admin):
    misspelt, absent = mask(topic := fresh(), fields=["emial"]), mask(fresh(), fields=["email"])
    admin.create_topic(topic)
    with confluent_client(broker) as client:
        value = AvroSerializer(client, record("email"))(
            {"email": EMAIL}, SerializationContext(topic, "value")
        )
    produce(broker, topic, None, value)
    [warning] = admin.add_data_rules([misspelt])["warnings"]
    assert "the nearest name is email" in warning
    [other] = admin.add_data_rules([misspelt, absent])["warnings"]
    assert f"there is no topic {absent['name']}" in other
    assert admin.add_data_rules([misspelt])["warnings"] == [warning]
    assert not any(topic in each for each in admin.remove_data_rules([absent["name"]])["warnings"])


def test_except_may_gain_a_field_that_no_key_has(broker, admin):
    admin.create_topic(topic := fresh(), settings=COMPACT)

    def keep(*fields):
        admin.add_data_rules([mask(topic, when="write", **{"except": list(fields)})], lift=[topic])

    with confluent_client(broker) as client:
        serialize = AvroSerializer(client, record("id", "email", name="Key"))
        key = serialize({"id": "7", "email": EMAIL}, SerializationContext(topic, "key"))
    keep("id")
    produce(broker, topic, key, PERSON)
    keep("id", "country", "name")
    with pytest.raises(ClientFailed, match="tombstone"):
        keep("id", "country", "name", "email")
    wider = record("id", "email", {"name": "country", "type": "string", "default": ""}, name="Key")
    with RegistryHttp(broker) as registry:
        answer = registry.ask("POST", f"/subjects/{topic}-key/versions", {"schema": wider}, lift=topic)
        assert answer["version"] == 2
    produce(broker, topic, key, None)
    [stored, tombstone] = read_keys(broker, topic)
    assert stored == tombstone != key
    assert not standing_warnings(admin, topic)


def test_new_secret_of_tokens_is_warned_of_for_each_compacted_topic_that_holds_some(source):
    account, rivven = make_tenant(source, "hidden").account(), Terminal(source)
    with admin_of(source, account) as theirs:
        theirs.create_topic("private", settings=COMPACT)
        theirs.add_data_rules([mask("private", when="write", fields=["email"])])
    detection = {"patterns": ["email"], "actions": [{"type": "mask", "severity": "high"}]}
    with admin_of(source) as admin:

        def key_forms():
            return [admin.api.get(f"/v1/topics/{each}/masks")["key_form"] for each in ("people", "clear")]

        for topic in ("people", "detected", "clear", "vacant"):
            admin.create_topic(topic, settings=COMPACT)
        admin.create_topic("stream")
        rules = [mask(topic, when="write", fields=["email"]) for topic in ("people", "vacant", "stream")]
        rules += [mask("clear", when="write", fields=["email"], key="clear")]
        admin.add_data_rules([*rules, mask("detected", **detection) | {"type": "DetectPii"}])
        before = key_forms()
        for topic in ("people", "detected", "clear", "stream"):
            produce(source, topic, EMAIL, PERSON)
        assert not rivven("keys rotate --secret token-hash").err
        assert not admin.api.get("/v1/rules/warnings")["warnings"]
        assert key_forms() == before

        expected = "compacted topics: detected, people, and 1 of tenants"
        trial = admin.api.post("/v1/cluster/shared-secrets/rotate", {"dry_run": True})
        assert [each["name"] for each in trial["secrets"] if expected in each["cost"]] == ["mask-token"]
        assert expected in rivven("keys rotate --secret mask-token").err
        assert key_forms()[0] != before[0] and key_forms()[1] == before[1] == ""
    source.restart()
    produce(source, "vacant", EMAIL, PERSON)
    found = {each["tried"] for each in Terminal(source).json("doctor") if "tombstone" in each["found"]}
    assert found == {"topic people", "topic detected"}
    with pytest.raises(KafkaException, match="its secret"):
        set_cleanup_policy(source, "TOPIC", "stream", "cleanup.policy")


def test_topic_with_keys_from_before_a_mask_does_not_become_compacted(broker, admin):
    mixed = topic_with_a_record(broker, admin)
    admin.create_topic(later := fresh())
    admin.add_data_rules([mask(topic, when="write", fields=["email"]) for topic in (mixed, later)])
    produce(broker, later, EMAIL, PERSON)
    for asked in (("TOPIC", mixed, "cleanup.policy"), ("BROKER", "1", "log.cleanup.policy")):
        with pytest.raises(KafkaException) as refused:
            set_cleanup_policy(broker, *asked)
        assert refused.value.args[0].code() == KafkaError.POLICY_VIOLATION
    set_cleanup_policy(broker, "TOPIC", later, "cleanup.policy")


def test_doctor_names_a_compacted_topic_whose_keys_have_changed(broker, admin):
    topic, rivven = topic_with_a_record(broker, admin, **COMPACT), Terminal(broker)
    admin.delete_topic(topic)
    admin.add_data_rules([mask(topic, when="write", fields=["email"])])
    rivven(f"topic restore {topic}")
    found = [each for each in rivven.json("doctor") if each["tried"] == f"topic {topic}"]
    assert [each["result"] for each in found] == ["warning"] and "tombstone" in found[0]["found"]


@pytest.fixture
def source(tmp_path_factory):
    with ShippedBroker(tmp_path_factory.mktemp("source"), extra=QUICK_LOGINS).unharmed() as started:
        yield started


def test_namespace_has_its_own_review_also_of_what_a_bridge_copies(broker, source):
    here, there = Site(source), Site(broker, make_tenant(broker, "far").account())
    here.create("people")
    with admin_of(broker, there.account) as target:
        target.create_topic("latest", settings=COMPACT)
        target.add_data_rules(
            [mask("people", fields=["email"]), mask("latest", when="write", fields=["email"])]
        )
        produce(broker, "latest", EMAIL, PERSON, there.account)
        with pytest.raises(ClientFailed, match="latest is compacted and holds records"):
            target.remove_data_rules(["latest"])
    file = here.allow("west", ["people"]).librdkafka_file(broker.directory / "west.properties")
    key_schema = record("id", name="Key")
    with RegistryHttp(source) as theirs, RegistryHttp(broker, there.account) as ours:
        theirs.register("people-key", key_schema)
        there.rivven("bridge", "create", "west", "--from", file, "--topics", "people", "--into", "far/prod")
        there.until_status("west", lambda status: "protected mask people" in json.dumps(status))
        assert ours.read("/subjects") == []
        (password := source.directory / "password").touch(0o600)
        password.write_text(source.admin.password)
        login = f"--from-user {source.admin.user} --from-password-file {password} --from-ca {source.pki.ca}"
        command, rivven = (
            f"schema import --from {source.admin_url()}/registry {login}",
            Terminal(broker, there.account),
        )
        assert "lifts people" in rivven(command, Exit.REFUSED).err
        assert "the mask people is lifted" in rivven(f"{command} --lift people").err
        there.until_status("west", lambda status: "protected mask people" not in json.dumps(status))
