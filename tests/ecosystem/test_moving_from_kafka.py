"""Bridges from Apache Kafka. A Java group and a transactional producer move as the manual's page says."""

from __future__ import annotations

import re
import shlex
import shutil
from contextlib import closing
from pathlib import Path

import pytest
import yaml
from confluent_kafka import Consumer, Producer, ShareConsumer, TopicPartition
from confluent_kafka.admin import (
    AclBinding,
    AclBindingFilter,
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    ScramCredentialInfo,
    ScramMechanism,
    UserScramCredentialUpsertion,
)

from rivven.protocol.api import ApiKey
from rivven.protocol.messages.quotas import AlterClientQuotasRequest as Alter
from tests.conformance.client import Client
from tests.dev.runbook import blocks
from tests.ecosystem.installing import java_command
from tests.ecosystem.manual import Topics
from tests.features.bridges.sites import Site, share_until
from tests.shipped.apache_kafka import ACCOUNT, ApacheKafka
from tests.shipped.connection import Account, Connection
from tests.shipped.pki import make_pki
from tests.shipped.ports import free_port
from tests.shipped.tenants import admin_of, rivven_as
from tests.shipped.waiting import until

pytestmark = pytest.mark.nightly

PAGE = Path(__file__).parents[2] / "docs/start/move-from-kafka.md"
RECORDS_PER_TRANSACTION = 30


@pytest.fixture(scope="module")
def source(java, tmp_path_factory):
    directory = tmp_path_factory.mktemp("kafka")
    pki, settings = make_pki(directory / "pki"), {"log.cleaner.backoff.ms": 200}
    settings["authorizer.class.name"] = "org.apache.kafka.metadata.authorizer.StandardAuthorizer"
    settings["super.users"] = f"User:{ACCOUNT.user};User:ANONYMOUS"
    for name in ("replication.factor", "min.isr", "num.partitions"):
        settings[f"share.coordinator.state.topic.{name}"] = 1
    with ApacheKafka(directory, java.tool_command, pki=pki, settings=settings) as kafka:
        yield Topics(Connection(kafka.secure_addresses[1], pki.ca, ACCOUNT))


def follow(manual, source, heading):
    """Write the files of a section, and run its commands. Returns what they have printed."""
    replaced = {"kafka.example.com:9093": source.connection.bootstrap}
    replaced |= {"USER": ACCOUNT.user, "PASSWORD": ACCOUNT.password}
    site, printed = Site(manual.broker), ""
    for language, text in blocks(PAGE, heading):
        if language == "sh":
            for words, _, file in (line.partition(" > ") for line in text.splitlines()):
                done = rivven_as(site.node, None, *shlex.split(words)[1:], cwd=Path.cwd())
                assert not done.returncode, done.stdout + done.stderr
                printed += done.stdout + done.stderr
                if file:
                    Path(file).write_text(done.stdout)
        else:
            filled = re.sub("|".join(map(re.escape, replaced)), lambda found: replaced[found[0]], text)
            Path(text.split()[1]).write_text(filled)
    return printed


class Application:
    def __init__(self, manual, name, connection):
        self.name = name
        settings = connection.java_file(Path(f"{name}-client.properties"))
        self.tool = manual.start(name, java_command("connect", "Moving", settings, name))

    def said(self, word):
        return re.findall(rf"^{word} (.*)\n", self.tool.log.read_text(), re.MULTILINE)

    def goes_on(self, word, count):
        before = len(self.said(word))
        self.tool.until(lambda: len(self.said(word)) >= before + count)

    def stop(self, what):
        Path(f"{self.name}-stop-{what}").touch()


def stored(topics, topic):
    found = topics.messages(topic)
    return sorted(
        (each.partition(), each.offset(), each.timestamp(), each.key(), each.value()) for each in found
    )


def test_java_group_and_transactional_producer_migrate_from_kafka_without_gap_or_duplicate(
    manual, source, monkeypatch
):
    monkeypatch.chdir(manual.directory)
    shutil.copy(source.connection.ca, "kafka-ca.pem")
    source.create_topic("orders", 3)
    before = Application(manual, "kafka", source.connection)
    before.goes_on("read", 1000)

    follow(manual, source, "Before you begin")
    follow(manual, source, "1. Bridge")
    before.tool.until(lambda: manual.topics.committed("shipping"))
    assert "orders" in follow(manual, source, "2. Watch")
    with pytest.raises(AssertionError, match="still moves"):
        follow(manual, source, "4. Promote")

    before.stop("consuming")
    before.tool.until(lambda: len(before.said("left")) == 2)
    before.goes_on("committed", 20)
    before.stop("producing")
    assert before.tool.process.wait(120) == 0
    assert source.has_open_transaction("orders")
    follow(manual, source, "3. Stop the producers")
    assert re.search(
        r"aborted here.*: orders-\d+ \(\S+ of producer \d+", follow(manual, source, "4. Promote")
    )
    assert stored(manual.topics, "orders") == stored(source, "orders")
    assert not manual.topics.has_open_transaction("orders")

    after = Application(manual, "rivven", manual.broker.connection())
    after.goes_on("committed", 20)
    follow(manual, source, "5. Point the clients to Rivven")
    after.goes_on("committed", 20)
    after.stop("producing")
    after.tool.until(lambda: after.said("stopped"))
    committed = before.said("committed") + after.said("committed")
    written = {f"{each} {index}" for each in committed for index in range(RECORDS_PER_TRANSACTION)}
    after.tool.until(lambda: written <= {*before.said("read"), *after.said("read")})
    assert sorted(before.said("read") + after.said("read")) == sorted(written)
    assert any(value.startswith("kafka") for value in after.said("read"))


def test_acls_and_quotas_exported_from_apache_kafka_can_be_applied(manual, source, monkeypatch):
    monkeypatch.chdir(manual.directory)
    shutil.copy(source.connection.ca, "kafka-ca.pem")
    words = [
        ("TOPIC", "sales-", "PREFIXED", "User:CN=shop,O=Acme", "*", "READ", "ALLOW"),
        ("TOPIC", "sales-", "PREFIXED", "User:CN=shop,O=Acme", "*", "CREATE", "ALLOW"),
        ("TOPIC", "*", "LITERAL", "User:intern", "10.0.0.1", "ALL", "DENY"),
        ("GROUP", "odd*", "LITERAL", "User:intern", "*", "DESCRIBE", "ALLOW"),
        ("TRANSACTIONAL_ID", "no", "LITERAL", "User:*", "*", "WRITE", "ALLOW"),
        ("BROKER", "kafka-cluster", "LITERAL", "User:intern", "*", "IDEMPOTENT_WRITE", "ALLOW"),
        ("TOPIC", "sales-eu", "LITERAL", "Team:north", "*", "READ", "DENY"),
    ]
    acls = [AclBinding(*each) for each in words]
    for created in source.admin.create_acls(acls).values():
        created.result()
    quotas = [
        {"entity": {"client-id": None, "user": "shop"}, "values": {"producer_byte_rate": 1_000_000}},
        {"entity": {"ip": "10.0.0.1"}, "values": {"connection_creation_rate": 5}},
        {"entity": {"user": "intern"}, "values": {"request_percentage": 12.5}},
    ]
    entries = [
        Alter.EntryData(
            entity=[
                Alter.EntityData(entity_type=kind, entity_name=name) for kind, name in each["entity"].items()
            ],
            ops=[Alter.OpData(key=key, value=value) for key, value in each["values"].items()],
        )
        for each in quotas
    ]
    with Client(source.connection) as client:
        answer = client.call(ApiKey.ALTER_CLIENT_QUOTAS, 1, Alter(entries=entries))
    assert not any(each.error_code for each in answer.entries)

    until(lambda: follow(manual, source, "Before you begin").count("entity:") == len(quotas), 60)
    assert "left out (deny Team:north on topic:sales-eu)" in follow(manual, source, "Before you begin")
    every = AclBindingFilter("ANY", None, "ANY", None, None, "ANY", "ANY")
    here = manual.topics.admin.describe_acls(every).result()
    assert {*acls} - {*here} == {acls[-1]}
    assert {each for each in here if each.principal in {acl.principal for acl in acls}} <= {*acls}
    exported = yaml.safe_load(rivven_as(manual.broker, None, "export").stdout)["quotas"]
    assert sorted(exported, key=str) == sorted(quotas, key=str)


def login_of_new_user(manual, source, name):
    user = Account(name, "another-password")
    scram = ScramCredentialInfo(ScramMechanism.SCRAM_SHA_256, 4096)
    upsertion = UserScramCredentialUpsertion(user.user, scram, user.password.encode())
    source.admin.alter_user_scram_credentials([upsertion])[user.user].result()
    connection = Connection(source.connection.bootstrap, source.connection.ca, user)
    return connection.librdkafka_file(manual.directory / f"{name}.properties")


def add_acls(source, user, *acls):
    bindings = [AclBinding(*each[:3], f"User:{user}", "*", *each[3:]) for each in acls]
    for created in source.admin.create_acls(bindings).values():
        created.result()


def test_patterns_that_kafkas_acls_hide_in_part_are_named_or_said_to_be_unknown(manual, source):
    file, site = login_of_new_user(manual, source, "copier"), Site(manual.broker)

    def warnings():
        words = "--from", file, "--topics", "hr-*,open*,wages*", "--groups", "hr-*", "--dry-run"
        return rivven_as(site.node, None, "bridge", "create", "b", *words).stderr

    add_acls(
        source,
        "copier",
        ("TOPIC", "hr-", "PREFIXED", "ALL", "ALLOW"),
        ("TOPIC", "open", "PREFIXED", "ALL", "ALLOW"),
        ("TOPIC", "hr-secret", "LITERAL", "ALL", "DENY"),
        ("GROUP", "hr-secret", "PREFIXED", "ALL", "DENY"),
        ("GROUP", "hr-", "PREFIXED", "DESCRIBE", "ALLOW"),
    )
    unknown = r"--topics\): wages\*; it is unknown .*: hr-\* .*, open\* .*; it is unknown .* groups .*: hr-\*"
    until(lambda: re.search(unknown, warnings()), 60, warnings)
    add_acls(source, "copier", ("BROKER", "kafka-cluster", "LITERAL", "DESCRIBE", "ALLOW"))
    until(lambda: "unknown" not in warnings(), 60, warnings)
    told = warnings()
    assert "--topics): hr-*, wages*;" in told and "--groups): hr-*" in told
    assert "open" not in told and "secret" not in told


def bridged(manual, source, topic):
    file = source.connection.librdkafka_file(manual.directory / "source.properties")
    site = Site(manual.broker)
    site.rivven("bridge", "create", "b", "--from", file, "--topics", topic, "--groups", "*")
    return site


def stop_of(site):
    found = site.until_status("b", lambda status: any(each["stopped"] for each in status["partitions"]))
    return found["partitions"][0]["problem"]


def test_bridge_copies_a_compacted_kafka_topic_with_its_gaps_even_after_a_restart(manual, source):
    settings = {"cleanup.policy": "compact", "segment.ms": "100", "min.cleanable.dirty.ratio": "0"}
    source.create_topic("prices", 1, settings)

    def has_compacted(count):
        for key in "abc":
            source.write("prices", ["1", None, "2"], key=key)
        return len(source.messages("prices")) < source.end_offsets("prices")[0] - count

    until(lambda: has_compacted(20), 120)
    site = bridged(manual, source, "prices")
    site.caught_up("b")
    manual.broker.kill()
    until(lambda: has_compacted(60), 120)
    manual.broker.start()
    site.caught_up("b")
    here = stored(manual.topics, "prices")
    assert set(stored(source, "prices")) <= set(here)
    assert len(here) < here[-1][1]


def test_mirror_starts_at_kafkas_log_start_and_goes_on_when_uncopied_records_were_deleted(manual, source):
    def delete_before(offset):
        [deleting] = source.admin.delete_records([TopicPartition("clicks", 0, offset)]).values()
        deleting.result()

    source.create_topic("clicks")
    source.write("clicks", map(str, range(20)))
    delete_before(5)
    site = bridged(manual, source, "clicks")
    site.caught_up("b")
    site.rivven("bridge", "pause", "b")
    source.write("clicks", map(str, range(20, 40)))
    delete_before(30)
    site.rivven("bridge", "resume", "b")
    assert "the offsets 20 to 29 are missing" in site.rivven("bridge", "promote", "b")
    assert stored(manual.topics, "clicks") == stored(source, "clicks")


def alter_group(source, name, settings):
    entries = [ConfigEntry(*each, incremental_operation=AlterConfigOpType.SET) for each in settings.items()]
    group = ConfigResource(ConfigResource.Type.GROUP, name, incremental_configs=entries)
    source.admin.incremental_alter_configs([group])[group].result()


def work_at_kafka(source, name, *jobs):
    """Kafka's start offset trails by one acknowledgement, so each job gets its own."""
    for job in jobs:
        source.write(name, [job])
        assert share_until(source.connection, name, job) == [job]


def test_share_group_of_kafka_keeps_its_start_offset_and_its_settings(manual, source):
    settings = {"share.auto.offset.reset": "earliest", "share.isolation.level": "read_committed"}
    source.create_topic("payouts")
    alter_group(source, "payouts", settings)
    work_at_kafka(source, "payouts", "first", "second", "last")
    producer = Producer(source.connection.librdkafka(transactional_id="payer"))
    producer.init_transactions(120)
    producer.begin_transaction()
    producer.produce("payouts", "cancelled")
    assert not producer.flush(120)
    producer.abort_transaction(120)
    source.write("payouts", ["waiting"])
    site = bridged(manual, source, "payouts")

    assert re.search("at Kafka's start offsets.*: payouts\n", site.rivven("bridge", "promote", "b"))

    with admin_of(site.node) as admin:
        assert admin.group_settings("payouts") == settings
    jobs = share_until(manual.broker.connection(), "payouts", "waiting")
    assert jobs in (["waiting"], ["last", "waiting"])


def test_share_group_of_kafka_that_starts_at_latest_and_has_finished_nothing_skips_no_job(manual, source):
    source.create_topic("fresh")
    source.write("fresh", ["oldest"])
    settings = source.connection.librdkafka(group_id="fresh", share_acknowledgement_mode="explicit")
    with closing(ShareConsumer(settings)) as consumer:
        consumer.subscribe(["fresh"])

        def is_working():
            source.write("fresh", ["early"])
            return consumer.poll(1)

        until(is_working, 120)
        source.write("fresh", ["waiting"])
        site = bridged(manual, source, "fresh")
        site.rivven("bridge", "promote", "b")
    assert share_until(manual.broker.connection(), "fresh", "waiting")[:2] == ["oldest", "early"]


def test_share_group_whose_settings_kafka_hides_is_named_and_skips_no_waiting_record(manual, source):
    source.create_topic("tasks")
    alter_group(source, "tasks", {"share.auto.offset.reset": "earliest"})
    work_at_kafka(source, "tasks", "finished")
    source.write("tasks", ["waiting"])
    file = login_of_new_user(manual, source, "narrow")
    add_acls(source, "narrow", ("TOPIC", "tasks", "LITERAL", "ALL", "ALLOW"))
    add_acls(source, "narrow", ("GROUP", "tasks", "LITERAL", "DESCRIBE", "ALLOW"))
    site, words = Site(manual.broker), ("bridge", "create", "b", "--from", file, "--topics", "tasks")
    until(lambda: not rivven_as(site.node, None, *words, "--groups", "tasks").returncode, 60)
    site.until_status("b", lambda status: status["lag"] == 0 and status["queue_warnings"])

    said = site.rivven("bridge", "promote", "b", "--dry-run")
    assert re.search("whose state it cannot tell.*finished jobs run again.*: tasks\n", said)
    site.rivven("bridge", "promote", "b")

    assert share_until(manual.broker.connection(), "tasks", "waiting") == ["finished", "waiting"]


def start_old_kafka(manual):
    """Kafka 2.8 with its ZooKeeper, both on loopback."""
    home, keeper, address = manual.directory, free_port(), f"127.0.0.1:{free_port()}"
    servers = {
        "org.apache.zookeeper.server.ZooKeeperServerMain": (
            f"dataDir={home}/zookeeper clientPortAddress=127.0.0.1 clientPort={keeper}"
            " admin.enableServer=false"
        ),
        "kafka.Kafka": (
            f"log.dirs={home}/old listeners=PLAINTEXT://{address} zookeeper.connect=127.0.0.1:{keeper}"
            " zookeeper.connection.timeout.ms=120000 offsets.topic.replication.factor=1"
            " offsets.topic.num.partitions=1 log.cleaner.enable=false"
        ),
    }
    for main, settings in servers.items():
        (file := home / f"{main}.properties").write_text("\n".join(settings.split()))
        server = manual.start(main, java_command("old-kafka", main, file))
    server.until(lambda: re.search(r"KafkaServer id=\d+\] started", server.log.read_text()))
    return Topics(Connection(address))


def test_bridge_copies_from_kafka_2_8_but_stops_at_records_in_the_old_message_format(manual):
    old = start_old_kafka(manual)
    old.create_topic("events")
    old.write("events", map(str, range(50)))
    with Consumer(old.connection.librdkafka(group_id="readers")) as consumer:
        consumer.commit(offsets=[TopicPartition("events", 0, 30)], asynchronous=False)
    site = bridged(manual, old, "events")
    site.rivven("bridge", "promote", "b")
    assert stored(manual.topics, "events") == stored(old, "events")
    assert manual.topics.committed("readers") == 30

    site.rivven("bridge", "delete", "b", "--yes")
    old.create_topic("ancient", 1, {"message.format.version": "0.10.2"})
    producer = Producer(old.connection.librdkafka())
    producer.produce("ancient", "old")
    assert not producer.flush(120)
    site = bridged(manual, old, "ancient")
    assert "old record format 1" in stop_of(site)
    site.rivven("bridge", "resume", "b", "--accept-gaps", "ancient")
    assert "the offsets 0 to 0 are missing" in site.rivven("bridge", "promote", "b")
