"""The source's side of a bridge: consents, regions, masks and schemas, between real brokers."""

from __future__ import annotations

import json
import shlex
import signal
import struct
import sys
from contextlib import contextmanager, suppress

import pytest
from confluent_kafka import (
    ConsumerGroupTopicPartitions,
    KafkaError,
    KafkaException,
    Producer,
)
from confluent_kafka.admin import AdminClient, ConfigResource

from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from rivven_client.failures import ClientFailed
from tests.architecture.source import ROOT
from tests.conformance import sharing, wire
from tests.conformance.client import Client
from tests.conformance.web import web_of
from tests.console.pages import Console
from tests.console.visitor import Visitor
from tests.dev.runbook import blocks
from tests.dev.transcript import strip_output
from tests.features.bridges.consents import consume, login, properties
from tests.features.data_rules import canary
from tests.shipped import trail
from tests.shipped.broker import ShippedBroker
from tests.shipped.browser import CHROMIUM
from tests.shipped.cluster import ShippedCluster
from tests.shipped.connection import Account
from tests.shipped.registry import RegistryHttp, record, user_with
from tests.shipped.tenants import admin_of, make_tenant, rivven_as

pytestmark = pytest.mark.slow

CENTRAL, WEST, FAR = "eu-central-1", "eu-west-1", "us-west-2"
CARD = "4111-1111-1111-1234"
HURRY = """
from rivven.features.bridges import controller
controller.ROUND_SECONDS = 0.2
from rivven.features.bridges.serving import bridge_admission
bridge_admission.PERIOD_SECONDS = 0.2
"""


@contextmanager
def broker_in(region, directory, **residency):
    cluster = {"region": region} | ({"data_residency": residency} if residency else {})
    broker = ShippedBroker(directory, extra={"cluster": cluster})
    broker.init()  # Otherwise all would have one cluster id.
    broker.program = directory / "hurried"
    broker.program.write_text(
        f"#!{sys.executable}{HURRY}from rivven_cli.entry import main\nraise SystemExit(main())"
    )
    broker.program.chmod(0o700)
    with broker.unharmed(), admin_of(broker) as broker.sdk:
        yield broker


@pytest.fixture(scope="module")
def source(tmp_path_factory):
    residency = {"allow_cross_region": True, "allowed_regions": [CENTRAL, WEST, FAR]}
    with broker_in(CENTRAL, tmp_path_factory.mktemp("central"), **residency) as broker:
        yield broker


@pytest.fixture(scope="module")
def target(tmp_path_factory):
    with broker_in(WEST, tmp_path_factory.mktemp("west")) as broker:
        yield broker


def produce(connection, topic, *values):
    errors, producer = [], Producer(connection.librdkafka())
    for value in values:
        producer.produce(topic, value, on_delivery=lambda error, _: errors.append(error))
    assert producer.flush(60) == 0
    return [error.code() for error in errors if error]


def new_topic(connection, *values):
    with Client(connection) as client:
        topic = client.create_topic()
        client.produced(topic, *values)
    return topic


def end_of(connection, topic):
    with Client(connection) as client:
        return None if client.describe_topic(topic).error_code else client.list_offset(topic, -1).offset


def problem_of(broker, name, topic=None):
    status = broker.sdk.bridge_status(name)
    return status["problem"] if topic is None else status["topic_problems"].get(topic, "")


def refusal(broker, resource, text):
    return trail.wait_for(
        broker,
        lambda e: (e["event_type"], e["resource"]) == ("residency", resource) and text in (e["reason"] or ""),
    )


def mask(topic, name, *fields, **config):
    config = {"fields": fields, "mask_patterns": dict.fromkeys(fields, "****"), **config}
    return {"name": name, "topics": [topic], "type": "MaskField", "config": config}


def put_rules(admin, *rules):
    admin.api.put("/v1/rules", {"rules": rules})


def avro(schema_id, *texts):
    return struct.pack(">bi", 0, schema_id) + b"".join(bytes([2 * len(t)]) + t.encode() for t in texts)


def test_bridge_token_allows_reading_only_the_consented_topics_and_their_offsets(source):
    own = source.connection()
    topic, other = new_topic(own, b"one"), new_topic(own, b"secret")
    with Client(own) as client:
        assert client.commit("shop", topic, 1) == client.commit("hidden", topic, 1) == 0
    with pytest.raises(ClientFailed, match="the target lies in ap-south-1, but the data of this cluster"):
        source.sdk.allow_bridge("nowhere", topics=[topic], region="ap-south-1")
    refusal(source, "bridge-consent:nowhere", "ap-south-1")
    consent = source.sdk.allow_bridge("reads", topics=[topic, "__*"], groups=["sho*"], region=WEST)
    with pytest.raises(ClientFailed, match="a bridge consent token with this name exists already"):
        source.sdk.allow_bridge("reads", topics=["*"])
    given = source.connection(account=login(consent))

    assert consume(given, topic, 1) == [b"one"]
    assert produce(given, topic, b"two") == [KafkaError.TOPIC_AUTHORIZATION_FAILED]
    admin = AdminClient(given.librdkafka())
    assert other not in admin.list_topics(timeout=60).topics
    [settings] = admin.describe_configs([ConfigResource("topic", topic)]).values()
    assert "retention.ms" in settings.result(60)
    offsets = {
        g: admin.list_consumer_group_offsets([ConsumerGroupTopicPartitions(g)])[g] for g in ("shop", "hidden")
    }
    assert [each.offset for each in offsets["shop"].result(60).topic_partitions] == [1]
    with pytest.raises(KafkaException, match="GROUP_AUTHORIZATION_FAILED"):
        offsets["hidden"].result(60)
    with Client(given) as client:
        assert client.fetch(other, 0).error_code == KafkaError.TOPIC_AUTHORIZATION_FAILED
        assert client.commit("shop", topic, 0) == KafkaError.GROUP_AUTHORIZATION_FAILED
        assert client.fetch("__consumer_offsets", 0).error_code == KafkaError.POLICY_VIOLATION
    assert web_of(source).with_token(consent["token"]).get("/v1/tokens").status == 401


def test_bridge_needs_the_sources_consent_for_its_region_and_stops_when_that_is_revoked(source, target):
    topic = new_topic(source.connection(), b"one", b"two")
    with pytest.raises(ClientFailed, match="needs this cluster's consent"):
        target.sdk.create_bridge("password", properties(source, source.admin), topics=[topic])
    elsewhere = source.sdk.allow_bridge("far", topics=[topic], region=FAR)
    with pytest.raises(ClientFailed, match=f"is for a target in {FAR}, but this one lies in {WEST}"):
        target.sdk.create_bridge("far", properties(source, login(elsewhere)), topics=[topic])
    refusal(source, "bridge", "consent")
    refusal(source, "bridge-consent:far", WEST)
    refusal(target, "bridge:far", "the source refuses")

    consent = source.sdk.allow_bridge("west", topics=[topic], region=WEST)
    make_tenant(target, "local", regions=[WEST])
    with pytest.raises(ClientFailed, match=f"the source lies in {CENTRAL}, but the data of tenant local"):
        target.sdk.create_bridge("in", properties(source, login(consent)), topics=[topic], into="local/prod")
    refusal(target, "bridge:in", CENTRAL)
    target.sdk.create_bridge("west", properties(source, login(consent)), topics=[topic])
    target.until(lambda: end_of(target.connection(), topic) == 2)
    assert consume(target.connection(), topic, 2) == [b"one", b"two"]

    trail.wait_for(source, lambda e: e["action"] == "bridge-read" and e["details"]["consent"] == "west")
    assert source.sdk.revoke_bridge_consent("west")["state"] == "revoked"
    trail.wait_for(
        source, lambda e: e["event_type"] == "session" and "token is revoked" in (e["reason"] or "")
    )
    target.until(lambda: problem_of(target, "west"))
    target.sdk.delete_bridge("west")


def test_bridge_copies_masks_and_schemas_before_records_and_keeps_them(source, target):
    acme, mirror = make_tenant(source, "acme"), make_tenant(target, "acme")
    here, there, topic = acme.connection(), mirror.connection(), "orders"
    with (
        acme.admin() as giver,
        mirror.admin() as keeper,
        RegistryHttp(source, acme.account()) as registry,
        RegistryHttp(target, mirror.account()) as copy,
        Client(here) as writer,
    ):
        password = keeper.api.post("/v1/users", {"name": "bob"})["password"]
        keeper.api.post("/v1/roles/consumer/members", {"members": ["user:bob"]})
        reader = there.as_user(Account("bob@acme/prod", password))
        registry.register("unrelated", record("other", name="Other"))
        schema = registry.register("orders-value", record("card", "name"))
        writer.create_topic(topic)
        writer.produced(topic, avro(schema, CARD, "Ann"))
        put_rules(giver, mask(topic, "cards", "card"))

        masked = giver.allow_bridge("masked", topics=[topic], region=WEST)
        target.sdk.create_bridge("masks", properties(source, login(masked)), topics=[topic], into="acme/prod")
        target.until(lambda: "lacks unmask" in problem_of(target, "masks", topic))
        assert end_of(there, topic) == 0
        clear = giver.allow_bridge("clear", topics=[topic], region=WEST, unmask=["*"])
        assert consume(source.connection(account=login(clear)), topic, 1) == KafkaError.POLICY_VIOLATION
        target.sdk.update_bridge("masks", properties(source, login(clear)))
        assert consume(reader, topic, 1) == [avro(schema, "****", "Ann")]
        assert consume(there, topic, 1) == [avro(schema, CARD, "Ann")]
        assert copy.read(f"/schemas/ids/{schema}") == registry.read(f"/schemas/ids/{schema}")

        # Nobody at the target lifts the mask. A paused bridge cannot learn of the new one before it fetches.
        put_rules(keeper)
        copy.ask("DELETE", "/subjects/orders-value")
        assert copy.ask("DELETE", "/subjects/orders-value", permanent="true") == "E42206"
        target.sdk.pause_bridge("masks")
        put_rules(giver, mask(topic, "cards", "card"), mask(topic, "names", "name"))
        writer.produced(topic, avro(schema, CARD, "Bea"))
        target.sdk.resume_bridge("masks")
        assert consume(reader, topic, 2)[1] == avro(schema, "****", "****")

        taken = copy.register("local", record("local", name="Local"))
        assert registry.register("later", record("later", name="Later")) == taken
        writer.produced(topic, avro(taken, CARD))
        target.until(lambda: f"schema id {taken} is another" in problem_of(target, "masks", topic))
        assert end_of(there, topic) == 2
        # Until the schemas are here, a rule that selects by their tags could not take the old one's place.
        by_tag = mask(topic, "cards", tags=["CARDHOLDER_DATA"])
        put_rules(giver, by_tag, mask(topic, "names", "name"))
        target.until(
            lambda: any(
                b"CARDHOLDER_DATA" in each.read_bytes()
                for each in target.data.glob("metadata*")
                if each.is_file()
            )
        )
        assert consume(reader, topic, 1) == [avro(schema, "****", "****")]

        target.sdk.promote_bridge("masks", force=True)
        rules = keeper.api.get("/v1/rules")["rules"]
        assert [(rule["name"], rule["topics"]) for rule in rules] == [
            (name, [topic]) for name in ("cards", "names", "cards-2")
        ]
        assert consume(reader, topic, 1) == [avro(schema, "****", "****")]


def test_mirror_keeps_its_masks_when_the_source_topic_is_recreated_without_masks(source, target):
    source, target = target, source  # This one limits no regions, so a topic without rules has no terms.
    topic = new_topic(source.connection(), json.dumps({"card": CARD}).encode())
    put_rules(source.sdk, mask(topic, "cards", "card"))
    consent = source.sdk.allow_bridge("anew", topics=[f"{topic}*"], region=CENTRAL, unmask=["cards"])
    target.sdk.create_bridge("anew", properties(source, login(consent)), topics=[f"{topic}*"])
    target.until(lambda: end_of(target.connection(), topic) == 1)
    with Client(source.connection()) as client:
        client.call(ApiKey.DELETE_TOPICS, 4, m.DeleteTopicsRequest(topic_names=[topic], timeout_ms=60_000))
        put_rules(source.sdk)
        client.create_topic(topic)
        for name in (f"{topic}-1", f"{topic}-2"):  # The round that finds the first ends before the second.
            client.create_topic(name)
            target.until(lambda name=name: end_of(target.connection(), name) == 0)
    reader = target.connection(account=user_with(target, {f"topic:{topic}": ["consume"]}))
    assert json.loads(consume(reader, topic, 1)[0]) == {"card": "****"}
    target.sdk.pause_bridge("anew")


@pytest.mark.nightly
def test_every_way_to_read_a_mirror_is_masked_also_after_its_bridge_is_deleted(source, target):
    with Client(source.connection()) as owner:
        planted = canary.plant(owner, topic := owner.create_topic("masked-mirror"))
        owner.create_topic("masked-too-many")
    put_rules(source.sdk, canary.CARDS)
    consent = source.sdk.allow_bridge("ways", topics=["masked-*"], region=WEST, unmask=["cards"])
    home, partner = make_tenant(target, "home", quotas={"topics": 1}), make_tenant(target, "partner")
    target.sdk.create_bridge(
        "ways", properties(source, login(consent)), topics=["masked-*"], into="home/prod"
    )
    target.until(lambda: end_of(home.connection(), topic) == len(planted.shown) + planted.withheld)
    target.until(lambda: "cannot follow here" in problem_of(target, "ways", "masked-too-many"))
    assert web_of(source).with_token(consent["token"]).get("/registry/subjects").status == 401
    with home.admin() as keeper, partner.admin() as importer, Client(home.connection()) as owner:
        password = keeper.api.post("/v1/users", {"name": "bob"})["password"]
        keeper.create_role("reader", {"topic:*": ["consume", "describe"], "group:*": ["join"]})
        keeper.grant("reader", "user:bob")
        bob = Account("bob@home/prod", password)
        keeper.export_topic(topic, to="partner/prod")
        alias = importer.import_topic(f"home/prod/{topic}", alias="theirs")["alias"]
        assert canary.holds_canary(owner.fetch(topic, 0).records)
        assert sharing.configure(owner, topic, auto_offset_reset="earliest") == 0
        with pytest.raises(ClientFailed):
            keeper.bridges()

        def assert_masked():
            for connection, name in ((target.connection(account=bob), topic), (partner.connection(), alias)):
                with Client(connection) as reader:
                    assert (records := reader.fetch(name, 0).records) and not canary.holds_canary(records)
            console = Visitor(web_of(target).as_user(bob))
            assert console.found(topic, text="price") and not console.found(
                topic, text=canary.CANARY.decode()
            )

        assert_masked()
        with Client(target.connection(account=bob)) as reader:
            assert sharing.Sharer(reader, topic).wait() == [(value, 1) for _, value in planted.shown]
        target.sdk.delete_bridge("ways")
        assert_masked()


@pytest.mark.nightly
def test_bridge_receives_all_masks_and_schemas_even_if_they_span_several_responses(source, target):
    big, mirror = make_tenant(source, "big"), make_tenant(target, "big")
    with big.admin() as giver, RegistryHttp(source, big.account()) as registry:
        assert registry.register("shared", record({"name": "a", "type": "string", "doc": "x" * 450_000})) > 0
        topics = [new_topic(big.connection(), b"one") for _ in range(40)]
        config = {"action": "warn", "subjects": ["shared"]}
        put_rules(giver, {"name": "valid", "topics": ["*"], "type": "Validate", "config": config})
        consent = giver.allow_bridge("big", topics=["*"], region=WEST)
    target.sdk.create_bridge("big", properties(source, login(consent)), topics=["*"], into="big/prod")
    for topic in topics:
        target.until(lambda topic=topic: end_of(mirror.connection(), topic) == 1, 30)
    target.sdk.delete_bridge("big")


@pytest.mark.nightly
def test_bridge_credentials_appear_in_no_api_response_or_log_line(source, target):
    consent = source.sdk.allow_bridge("quiet", topics=["*"], region=WEST)
    given, secret, said = properties(source, login(consent)), consent["kafka_password"], []
    given["ssl.ca.pem"] = source.pki.ca.read_text()
    del given["ssl.ca.location"]
    wrong = [{"sasl.password": [secret]}, {"sasl.password": secret + "x"}, {"ssl.ca.pem": secret}]
    wrong += [{"ssl.key.pem": secret, "ssl.certificate.pem": secret}, {"sasl.mechanism": secret}]
    for change in wrong:
        with pytest.raises(ClientFailed) as refused:
            target.sdk.api.post(
                "/v1/bridges", {"name": "q", "topics": ["none*"], "properties": given | change}
            )
        said.append(refused.value)
    said.append(target.sdk.api.post("/v1/bridges", {"name": "q", "topics": ["none*"], "properties": given}))
    said += [target.sdk.bridge_status("q"), target.sdk.bridges(), source.sdk.bridge_consents()]
    target.sdk.delete_bridge("q")
    trail.wait_for(
        target, lambda e: e["resource"] == "bridge:q" and e["details"].get("operation") == "delete"
    )
    assert secret not in "".join(map(str, said)) + source.logged() + target.logged()
    for file in (*source.data.rglob("*"), *target.data.rglob("*")):
        with suppress(OSError):
            assert secret.encode() not in file.read_bytes(), file


@pytest.mark.nightly
@pytest.mark.interop
@pytest.mark.skipif(CHROMIUM is None, reason="chromium is not installed")
def test_the_console_shows_a_bridge_and_edits_regions(source, target, tmp_path):
    topic = new_topic(source.connection(), b"one")
    consent = source.sdk.allow_bridge("shown", topics=[topic], region=WEST)
    target.sdk.create_bridge("shown", properties(source, login(consent)), topics=[topic], groups=["shop*"])
    with Console(tmp_path, target.pki.certificate) as console:
        console.open(f"{target.admin_url()}/console")
        console.sees("Log in")
        console.log_in(target.admin)
        console.go("bridges")
        console.sees("shown following", f"{topic} shop* 1")
        console.go("tenants")
        console.click("New tenant")
        console.submit("Create", name="vega", admin="vera", regions=f"{WEST} {CENTRAL}")
        console.secret()
        console.go("tenant?name=vega")
        console.sees(f"{CENTRAL}, {WEST}")
        console.click("Edit")
        console.submit("Save", regions="")
        assert target.sdk.api.get("/v1/tenants/vega")["regions"] == []
        assert not console.errors


@pytest.mark.nightly
def test_tenant_region_limits_apply_along_chained_bridges_and_narrowing_them_revokes_consents(
    source, target, tmp_path
):
    zeta = make_tenant(source, "zeta", regions=[CENTRAL, WEST])
    topic = new_topic(zeta.connection(), b"one")
    with zeta.admin() as giver, broker_in(FAR, tmp_path) as far:
        with pytest.raises(ClientFailed, match="the data of tenant zeta"):
            giver.allow_bridge("far", topics=["*"], region=FAR)
        first = giver.allow_bridge("west", topics=["*"], region=WEST)
        target.sdk.create_bridge("chain", properties(source, login(first)), topics=[topic])
        target.until(lambda: end_of(target.connection(), topic) == 1)

        second = target.sdk.allow_bridge("onward", topics=[topic], region=FAR)
        far.sdk.create_bridge("onward", properties(target, login(second)), topics=[topic])
        far.until(lambda: f"may only be in {CENTRAL}, {WEST}" in problem_of(far, "onward", topic))
        assert consume(target.connection(account=login(second)), topic, 1) == KafkaError.POLICY_VIOLATION
        assert end_of(far.connection(), topic) == 0
        source.sdk.alter_tenant("zeta", regions=[CENTRAL, WEST, FAR])
        far.until(lambda: end_of(far.connection(), topic) == 1)

        source.sdk.alter_tenant("zeta", regions=[CENTRAL])
        target.until(lambda: problem_of(target, "chain"))
        assert [each["state"] for each in giver.bridge_consents()] == ["refused"]
        refusal(source, "bridge-consent:west", "the data of tenant zeta")


@pytest.mark.nightly
def test_bridge_pauses_when_the_target_tenant_no_longer_allows_its_region(source, target):
    topic, nova = new_topic(source.connection(), b"one"), make_tenant(target, "nova")
    consent = source.sdk.allow_bridge("nova", topics=[topic], region=WEST)
    target.sdk.create_bridge("nova", properties(source, login(consent)), topics=[topic], into="nova/prod")
    target.until(lambda: end_of(nova.connection(), topic) == 1)
    target.sdk.alter_tenant("nova", regions=[WEST])
    target.until(lambda: target.sdk.bridge_status("nova")["state"] == "paused")
    refusal(target, "bridge:nova", "the data of tenant nova")


def test_bridge_reads_are_audited_on_the_source_and_limited_to_the_rights_of_the_consenting_user(tmp_path):
    with ShippedBroker(tmp_path) as broker:
        topic = new_topic(broker.connection(), b"one", b"two")
        rights = {"cluster": ["alter"], f"topic:{topic}": ["consume"]}
        giver, other = user_with(broker, rights), new_topic(broker.connection(), b"secret")
        with admin_of(broker, giver) as admin:
            with pytest.raises(ClientFailed, match="not allowed"):
                admin.allow_bridge("all", topics=["*"], unmask=["*"])
            consent = admin.allow_bridge("all", topics=["*"])
        with Client(broker.connection(account=login(consent))) as client:
            size = len(client.fetch(topic, 0).records)
            assert not client.fetch(topic, 2).records
            assert client.fetch(other, 0).error_code == KafkaError.TOPIC_AUTHORIZATION_FAILED
    [event] = [each for each in trail.events(broker) if each["action"] == "bridge-read"]
    assert (event["principal"], event["resource"]) == (f"user:{giver.user}", f"topic:{topic}")
    assert event["details"] == {"consent": "all", "region": None, "bytes": size, "offsets": ["0:0-2"]}


def test_bridge_fetch_gets_no_records_until_it_has_the_sources_current_masking_rules(source, monkeypatch):
    topic = new_topic(source.connection(), json.dumps({"card": CARD}).encode())
    consent = source.sdk.allow_bridge("stamped", topics=[topic], region=WEST, unmask=["cards"])
    with Client(source.connection()) as owner, Client(source.connection(account=login(consent))) as bridge:
        monkeypatch.setattr(wire, "CLIENT_ID", f"rivven-bridge/{WEST}")

        def stamp():
            asked = m.DescribeConfigsRequest.DescribeConfigsResource(
                resource_type=2, resource_name=topic, configuration_keys=["rivven.bridge.terms="]
            )
            [answer] = bridge.call(
                ApiKey.DESCRIBE_CONFIGS, 4, m.DescribeConfigsRequest(resources=[asked])
            ).results
            return json.loads(answer.configs[0].value)[0]

        def gets(client, stamps):
            answer = client.fetch(topic, 0, rack_id=stamps)
            assert answer.error_code == (0 if answer.records else KafkaError.POLICY_VIOLATION)
            return CARD.encode() in bytes(answer.records)

        unmasked = stamp()
        assert (gets(bridge, ""), gets(bridge, unmasked), gets(owner, unmasked)) == (False, True, False)
        put_rules(source.sdk, mask(topic, "cards", "card"))
        masked = stamp()
        assert (gets(bridge, unmasked), gets(bridge, unmasked + masked)) == (False, True)
        put_rules(source.sdk, mask(topic, "others", "card"))
        assert not gets(bridge, stamp())


@pytest.mark.nightly
def test_documented_commands_grant_and_revoke_a_bridge_consent(source, target, tmp_path):
    page = ROOT / "docs/operate/bridges.md"

    def types(script):
        lines = (shlex.split(line)[1:] for line in strip_output(script).splitlines())
        done = [rivven_as(source, None, *words, cwd=tmp_path) for words in lines]
        assert not any(each.returncode for each in done), [each.stderr for each in done]
        return done[-1].stdout

    with Client(source.connection()) as client:
        for name in ("orders-eu", "cards"):
            client.produced(client.create_topic(name), json.dumps({"card": CARD}).encode())
    put_rules(source.sdk, mask("cards", "cards", "card"))
    [(_, allow)], [(_, revoke)] = blocks(page, "Consent at the source"), blocks(page, "Revoke the consent")
    assert "orders*" in types(allow)
    types(blocks(page, "Masks and schemas")[0][1])
    for name, topic in (("to-west", "orders-eu"), ("with-cards", "cards")):
        target.sdk.create_bridge(name, tmp_path / name / "client.properties", topics=[topic])
        target.until(lambda topic=topic: end_of(target.connection(), topic) == 1)
    reader = target.connection(account=user_with(target, {"topic:cards": ["consume"]}))
    assert json.loads(consume(reader, "cards", 1)[0]) == {"card": "****"}
    types(revoke)
    target.until(lambda: problem_of(target, "to-west"))


@pytest.mark.nightly
@pytest.mark.cluster
def test_bridge_consent_and_mask_inheritance_work_through_any_cluster_node(source, tmp_path):
    with ShippedCluster(tmp_path, cluster={"region": WEST}) as cluster:
        follower = cluster[next(key for key in cluster.running if key != cluster.quorum().leader_id)]
        with (
            RegistryHttp(source) as registry,
            admin_of(follower) as admin,
            Client(source.connection()) as client,
        ):
            topic = client.create_topic(partitions=3)
            schema = registry.register(f"{topic}-value", record("card"))
            for index in range(3):
                client.produced(topic, avro(schema, CARD), partition=index)
            put_rules(source.sdk, mask(topic, "cards", "card"))
            consent = source.sdk.allow_bridge("cluster", topics=[topic], region=WEST, unmask=["cards"])
            admin.create_bridge("cluster", properties(source, login(consent)), topics=[topic])
            cluster.until(lambda: admin.bridge_status("cluster")["lag"] == 0 and cluster.partitions(topic))
            reader = cluster.connection(account=user_with(follower, {f"topic:{topic}": ["consume"]}))
            # A node refuses a new login until it has heard of it.
            read = cluster.until(lambda: isinstance(found := consume(reader, topic, 1), list) and found)
            assert read == [avro(schema, "****")]
            for node in set(cluster.running) - {cluster.leader(topic)}:
                with cluster.client(node) as near:
                    assert (
                        near.fetch(topic, 0, rack_id="near").error_code == KafkaError.NOT_LEADER_FOR_PARTITION
                    )
            onward = cluster.connection(account=login(admin.allow_bridge("onward", topics=[topic])))
            cluster.until(lambda: consume(onward, topic, 1) == KafkaError.POLICY_VIOLATION)
            admin.promote_bridge("cluster")
            assert [rule["name"] for rule in admin.api.get("/v1/rules")["rules"]] == ["cards"]


@pytest.mark.nightly
@pytest.mark.cluster
def test_source_node_without_quorum_refuses_to_send_possibly_stale_masks_to_a_bridge(tmp_path):
    with ShippedCluster(tmp_path) as cluster, admin_of(cluster[1]) as admin:
        topic = cluster.create_topic()
        account = login(admin.allow_bridge("stale", topics=[topic]))
        asked = m.DescribeConfigsRequest.DescribeConfigsResource(
            resource_type=2, resource_name=topic, configuration_keys=["rivven.bridge.terms=NEWERONE"]
        )
        request = m.DescribeConfigsRequest(resources=[asked])
        with cluster.client(1, account) as bridge:
            cluster.until(lambda: bridge.call(ApiKey.DESCRIBE_CONFIGS, 4, request).results[0].configs)
            try:
                for node in (2, 3):
                    cluster[node].signal(signal.SIGSTOP)
                cluster.until(lambda: not bridge.call(ApiKey.DESCRIBE_CONFIGS, 4, request).results[0].configs)
            finally:
                for node in (2, 3):
                    cluster[node].signal(signal.SIGCONT)


@pytest.mark.nightly
def test_only_tenant_admin_grants_bridge_consent_and_its_token_cannot_be_exchanged(source):
    beta = make_tenant(source, "beta")
    with beta.admin() as admin:
        password = admin.api.post("/v1/users", {"name": "nina"})["password"]
        admin.api.post("/v1/roles/admin/members", {"members": ["user:nina"]})
        consent = admin.allow_bridge("west", topics=["*"], region=WEST)
    with admin_of(source, Account("nina@beta/prod", password)) as manager:
        with pytest.raises(ClientFailed, match="administrator of the whole tenant"):
            manager.allow_bridge("other", topics=["*"])
        assert [each["name"] for each in manager.bridge_consents()] == ["west"]
    with beta.admin("default") as elsewhere:
        assert not elsewhere.bridge_consents()
    assert (
        web_of(source).with_token(consent["token"]).post("/v1/tenants/beta/token/exchange", {}).status == 401
    )
