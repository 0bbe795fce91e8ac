"""An application and an operator work at random on both sides of a bridge, which is then promoted.

The source is its own model: at the end, ordinary consumers read and decode both sides. Each record, offset
and setting that the target lacks must be on the list of the status that was taken just before the promotion.
A history without mishaps must end with an empty list, so a status that names everything fails too.
"""

from __future__ import annotations

import itertools
from contextlib import closing
from typing import NamedTuple

import pytest
from confluent_kafka import OFFSET_BEGINNING, OFFSET_STORED, Consumer, KafkaError, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, ConfigSource
from confluent_kafka.schema_registry import (
    header_schema_id_serializer,
    record_subject_name_strategy,
    topic_record_subject_name_strategy,
    topic_subject_name_strategy,
)
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.serialization import MessageField, SerializationContext

from rivven.features.bridges.losses import Cause, Loss
from rivven_client.failures import ClientFailed
from tests.cli.in_process import Terminal
from tests.features.bridges.sites import PATIENT, SECONDS, Site
from tests.generated.bridge.sources import KafkaSource, RivvenSource
from tests.generated.defaults import set_cluster_default
from tests.generated.driver import Scenario, play, step
from tests.seeds import seeds
from tests.shipped.apache_kafka import ACCOUNT, ApacheKafka
from tests.shipped.pki import make_pki
from tests.shipped.plain_logins import PlainLoginBroker
from tests.shipped.registry import RegistryHttp, confluent_client, record
from tests.shipped.tenants import admin_of, rivven_as

SEEDS = seeds(3)
STEPS = 16
BRIDGE = "from-source"
PARTITIONS = {"orders": 2, "events": 1}
GROUPS = ("billing", "shipping")
STRATEGIES = (topic_subject_name_strategy, record_subject_name_strategy, topic_record_subject_name_strategy)
DAY_MS = 86_400_000
RETENTIONS_MS = (7 * DAY_MS, 30 * DAY_MS)
"""The first is the default of both sides."""

CHOSEN_STEPS = (
    *("write", "write_transaction", "commit", "set_retention", "catch_up", "evolve_schema", "write"),
    *("change_default", "rehearse", "try_group_at_target", "restart_target", "recreate_topic", "write"),
    *("commit", "lose_permission", "write"),
)


class Lack(NamedTuple):
    """Something that the target lacks, and the entries of the list of which one must name it."""

    what: str
    entries: frozenset[tuple[str, str]]


class BridgeHistory(Scenario):
    def __init__(self, source, target, with_mishaps):
        super().__init__()
        self.source, self.target, self.with_mishaps = source, Site(target), with_mishaps
        self._numbers = itertools.count(1)
        self.fields = ["order", "cents"]
        """The fields of the application's records. A wrong schema would swap their values."""
        self.ends = {(topic, index): 0 for topic, count in PARTITIONS.items() for index in range(count)}
        self.denied = set()
        self.is_paused = False

    def begin(self):
        for topic, count in PARTITIONS.items():
            self.source.create(topic, count)
        file = self.source.connect_bridge().librdkafka_file(self.target.node.directory / "source.properties")
        self._call("create_bridge", file, topics=[*PARTITIONS], groups=GROUPS)

    def _call(self, method, *given, **named):
        with admin_of(self.target.node) as admin:
            return getattr(admin, method)(BRIDGE, *given, **named)

    def check(self):
        status = self.target.status(BRIDGE)
        uncopied = [each for each in status["losses"] if each["kind"] == "topic"]
        assert not (uncopied and status["lag"] == 0), status

    # -- the application ---------------------------------------------------------------------------------

    def _send(self, producer, topic, index):
        strategy, in_header = self.pick(STRATEGIES), self.chance(0.3)
        self.note(f"{topic}-{index}, {strategy.__name__}, id in a header: {in_header}")
        settings = {"subject.name.strategy": strategy}
        settings |= {"schema.id.serializer": header_schema_id_serializer} if in_header else {}
        fields = [{"name": name, "type": "string", "default": ""} for name in self.fields]

        def delivered(error, message):
            assert not error, error
            self.ends[topic, index] = message.offset() + 1

        with confluent_client(self.source.registry) as registry:
            serialize = AvroSerializer(registry, record(*fields, name="shop.Order"), conf=settings)
            for _ in range(self.random.randint(1, 5)):
                context = SerializationContext(topic, MessageField.VALUE, [])
                payload = serialize({name: f"{name} {next(self._numbers)}" for name in self.fields}, context)
                producer.produce(
                    topic, payload, partition=index, headers=context.headers, on_delivery=delivered
                )
        assert not producer.flush(SECONDS)

    @step(4)
    def write(self):
        self._send(Producer(self.source.settings(enable_idempotence=True)), *self.pick(self.ends))

    @step(2)
    def write_transaction(self):
        producer, commits = Producer(self.source.settings(transactional_id="shop")), self.chance(0.7)
        self.note(f"commits: {commits}")
        producer.init_transactions(SECONDS)
        producer.begin_transaction()
        for topic, index in self.random.sample(sorted(self.ends), 2):
            self._send(producer, topic, index)
        producer.commit_transaction(SECONDS) if commits else producer.abort_transaction(SECONDS)

    @step(3)
    def commit(self):
        """A group goes on, or is reset."""
        topic, index = self.pick(partition for partition, end in self.ends.items() if end)
        group, offset = self.pick(GROUPS), self.random.randrange(self.ends[topic, index])
        self.note(f"{group} at {topic}-{index}:{offset}")
        self.source.commit(group, topic, offset, index)

    @step(2)
    def evolve_schema(self):
        self.fields = [f"field{next(self._numbers)}", *reversed(self.fields)]
        self.note(self.fields)

    # -- the operator, on any day ------------------------------------------------------------------------

    @step()
    def set_retention(self):
        topic, retention_ms = self.pick(PARTITIONS), self.pick(RETENTIONS_MS)
        self.note(f"{topic}: {retention_ms}")
        entry = ConfigEntry("retention.ms", str(retention_ms), incremental_operation=AlterConfigOpType.SET)
        resource = ConfigResource("topic", topic, incremental_configs=[entry])
        self.source.admin_call("incremental_alter_configs", [resource])

    @step()
    def change_default(self):
        retention_ms = self.pick(RETENTIONS_MS)
        self.note(f"at the target: {retention_ms}")
        set_cluster_default(self.target.node, "log.retention.ms", retention_ms)

    @step(2)
    def catch_up(self):
        """Gives the bridge the time for one round, after which less is excused as not yet copied."""
        self.require(not self.is_paused)

        def has_settled(status):
            return not any(
                "yet" in each["reason"] or "until the bridge" in each["reason"] for each in status["losses"]
            )

        self.target.until_status(BRIDGE, has_settled)

    @step()
    def rehearse(self):
        before = self.target.status(BRIDGE)["state"]
        Terminal(self.target.node)(f"bridge promote {BRIDGE} --dry-run --force")
        assert self.target.status(BRIDGE)["state"] == before

    @step(0.5)
    def restart_target(self):
        self.target.node.restart()

    @step(0.5)
    def restart_source(self):
        self.source.restart()

    # -- the operator, on a bad day ----------------------------------------------------------------------

    @step()
    def pause_or_resume(self):
        self.require(self.with_mishaps)
        self.is_paused = not self.is_paused
        self.note(f"paused: {self.is_paused}")
        self._call("pause_bridge" if self.is_paused else "resume_bridge")

    @step()
    def lose_permission(self):
        self.require(self.with_mishaps)
        resources = {("topic", name) for name in PARTITIONS} | {("group", name) for name in GROUPS}
        resource = self.pick(resources - self.denied)
        self.note(resource)
        self.source.deny(*resource)
        self.denied.add(resource)

    @step()
    def regain_permission(self):
        resource = self.pick(self.denied)
        self.note(resource)
        self.source.lift_denial(*resource)
        self.denied.remove(resource)

    @step(0.5)
    def recreate_topic(self):
        self.require(self.with_mishaps)
        topic = self.pick(PARTITIONS)
        self.note(topic)
        self.source.admin_call("delete_topics", [topic])
        self.source.until(lambda: topic not in list_topics(self.source))
        self.source.create(topic, PARTITIONS[topic])
        self.ends |= {(topic, index): 0 for index in range(PARTITIONS[topic])}

    @step(0.5)
    def delete_mirror(self):
        self.require(self.with_mishaps)
        topic = self.pick(list_topics(self.target) & {*PARTITIONS})
        self.note(topic)
        self.target.admin_call("delete_topics", [topic])

    @step()
    def try_group_at_target(self):
        self.require(self.with_mishaps)
        mirrors = list_topics(self.target)
        topic, index = self.pick(each for each, end in self.ends.items() if end and each[0] in mirrors)
        group = self.pick(GROUPS)
        self.note(f"{group} reads {topic}-{index} to its end")
        self.target.commit(group, topic, self.ends[topic, index], index)

    @step(0.5)
    def register_at_target(self):
        """It may take an id that the source gives out next."""
        self.require(self.with_mishaps)
        self._register_at_target()

    def _register_at_target(self):
        number = next(self._numbers)
        with RegistryHttp(self.target.node) as registry:
            schema = record("cents", "order", name=f"Local{number}")
            assert isinstance(registry.register(f"local{number}-value", schema), int)

    # -- the fail-over -----------------------------------------------------------------------------------

    def finish(self):
        if not self.source.has_registry and (not self.with_mishaps or self.chance(0.5)):
            self._import_schemas()
        if self.with_mishaps:
            losses = self.target.status(BRIDGE)["losses"]
            self._promote()
        else:
            losses = self.target.until_status(BRIDGE, lambda status: not self._avoidable(status))["losses"]
            assert self._avoidable(self._call("promote_bridge")) == []
        self.note("\n      ".join(["the status named:", *(str(each) for each in losses)]))
        self._register_at_target()  # It must not get the id of a copied record.

        named = {(each["kind"], each["name"]) for each in losses}
        unnamed = [lack.what for lack in self._compare_sides() if not lack.entries & named]
        assert not unnamed, f"the status did not name: {unnamed}"

    def _avoidable(self, answer):
        """The losses, except that nobody can compare the registry beside Apache Kafka with this one."""
        unavoidable = "" if self.source.has_registry else Loss(Cause.REGISTRY_UNCHECKED).reason
        return [each for each in answer["losses"] if each["reason"] != unavoidable]

    def _import_schemas(self):
        """As the guide for moving from Kafka says. After a mishap, the ids may be taken."""
        registry, file = self.source.registry, self.target.node.directory / "registry.password"
        file.write_text(registry.admin.password)
        words = "--from", f"{registry.admin_url()}/registry", "--from-user", registry.admin.user
        words += "--from-password-file", str(file), "--from-ca", str(registry.pki.ca)
        done = rivven_as(self.target.node, None, "schema", "import", *words)
        assert done.returncode in ((0, 14) if self.with_mishaps else (0,)), done.stderr

    def _promote(self):
        if self.chance(0.5):
            try:
                self._call("promote_bridge")
            except ClientFailed as refusal:
                self.note(f"refused: {refusal}")
            else:
                return
        self.note("forced")
        self._call("promote_bridge", force=True)

    def _compare_sides(self):
        copied = list_topics(self.target)
        offsets = {group: self.source.committed(group) for group in GROUPS}
        for topic, index in self.ends:
            of_topic = frozenset({("topic", topic)})
            if topic not in copied:
                yield Lack(f"the topic {topic}", of_topic)
                continue
            of_records = of_topic | {("records", topic), ("records", f"{topic}-{index}")}
            subjects = topic, f"{topic}-value", "shop.Order", f"{topic}-shop.Order"
            theirs = read_records(self.source, self.source.registry, topic, index)
            ours = read_records(self.target, self.target.node, topic, index)
            for offset, value in theirs.items():
                assert isinstance(value, dict), value
                if ours.get(offset) != value:
                    of_schemas = {("schema", name) for name in subjects if offset in ours}
                    yield Lack(
                        f"{topic}-{index}:{offset} is {ours.get(offset)}, not {value}",
                        of_records | of_schemas,
                    )

            for group, committed in offsets.items():
                due = {
                    offset
                    for offset in theirs.keys() & ours.keys()
                    if offset >= committed.get((topic, index), float("inf"))
                }
                if due and (
                    skipped := due - read_records(self.target, self.target.node, topic, index, group).keys()
                ):
                    yield Lack(
                        f"{group} skips {topic}-{index}:{sorted(skipped)}", of_topic | {("group", group)}
                    )

            own = read_own_retention(self.source, topic)
            if own and read_own_retention(self.target, topic) != own:
                yield Lack(f"retention.ms={own} of {topic}", of_topic | {("setting", topic)})


def list_topics(site):
    return set(AdminClient(site.settings()).list_topics(timeout=SECONDS).topics)


def read_own_retention(site, topic):
    [settings] = site.admin_call("describe_configs", [ConfigResource("topic", topic)])
    entry = settings["retention.ms"]
    return entry.value if entry.source == ConfigSource.DYNAMIC_TOPIC_CONFIG.value else None


def read_records(site, registry_broker, topic, index, group=None):
    """Returns the committed values by offset, or why one does not decode.

    With a group it begins where that group's consumer would with its default settings.
    """
    values = {}

    def has_reached_the_end():
        for message in consumer.consume(100, 0.1):
            if error := message.error():
                assert error.code() == KafkaError._PARTITION_EOF, error
                return True
            context = SerializationContext(topic, MessageField.VALUE, message.headers())
            try:
                values[message.offset()] = decode(message.value(), context)
            except Exception as failure:  # noqa: BLE001 - a wrong schema fails in many ways
                values[message.offset()] = repr(failure)
        return False

    settings = site.settings(group_id=group or "reader", enable_auto_commit=False, enable_partition_eof=True)
    with closing(Consumer(settings)) as consumer, confluent_client(registry_broker) as registry:
        decode = AvroDeserializer(registry)
        consumer.assign([TopicPartition(topic, index, OFFSET_STORED if group else OFFSET_BEGINNING)])
        site.until(has_reached_the_end)
    return values


@pytest.fixture
def source(tmp_path):
    with PlainLoginBroker(tmp_path / "source") as broker:
        yield broker


@pytest.fixture
def target(tmp_path):
    with PlainLoginBroker(tmp_path / "target").patch(PATIENT) as broker:
        yield broker


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_status_names_what_the_target_lacks_after_a_history_with_most_kinds_of_steps(source, target):
    history = BridgeHistory(RivvenSource(source), target, with_mishaps=True)
    history.begin()
    for name in CHOSEN_STEPS:
        history.random.seed(name)
        getattr(history, name)()
        history.check()
    history.finish()


@pytest.mark.nightly
@pytest.mark.timeout(900)
@pytest.mark.parametrize("seed", SEEDS)
def test_status_names_what_the_target_lacks(source, target, seed):
    history = BridgeHistory(RivvenSource(source), target, with_mishaps=seed % 3 != 0)
    history.begin()
    play(history, seed, STEPS)


@pytest.mark.nightly
@pytest.mark.timeout(900)
@pytest.mark.parametrize("seed", SEEDS[:2])
def test_status_names_what_the_target_lacks_of_apache_kafka(java, source, target, tmp_path, seed):
    pki = make_pki(tmp_path / "pki")
    settings = {
        "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "super.users": f"User:{ACCOUNT.user};User:ANONYMOUS",
        "auto.create.topics.enable": "false",
    }
    with ApacheKafka(tmp_path / "kafka", java.tool_command, pki=pki, settings=settings) as kafka:
        history = BridgeHistory(KafkaSource(kafka, pki.ca, source), target, with_mishaps=seed % 3 != 0)
        history.begin()
        play(history, seed, STEPS)
