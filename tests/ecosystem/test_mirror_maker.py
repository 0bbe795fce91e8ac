"""MirrorMaker 2 between Apache Kafka and the broker, in both directions."""

from __future__ import annotations

import shlex

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AlterConfigOpType, ConfigEntry, ConfigResource, NewPartitions

from tests.dev.runbook import blocks
from tests.ecosystem.installing import java_command
from tests.ecosystem.manual import GUIDES, Topics
from tests.shipped.connection import Connection
from tests.shipped.waiting import until

pytestmark = pytest.mark.nightly

MIGRATION = GUIDES.parent / "start/move-from-kafka.md"


def start_mirror_maker(manual):
    main = "org.apache.kafka.connect.mirror.MirrorMaker"
    return manual.start("mirror", java_command("connect", main, "mirror.properties"))


def retention(topics, topic):
    [answer] = topics.admin.describe_configs([ConfigResource("topic", topic)]).values()
    return answer.result()["retention.ms"].value


class Direction:
    """A topic and a group that are copied from `source` to `target`."""

    def __init__(self, source, target, topic, group):
        self.source, self.target, self.topic, self.group = source, target, topic, group
        source.create_topic(topic, 2, {"retention.ms": "86400000"})
        source.write(topic, [b"", None], partition=1, key="gone")

    def feed(self):
        """Write records, and let the group have read them."""
        self.source.write(self.topic, map(str, range(100)), partition=0, key="k", headers={"h": b"\xff"})
        end = TopicPartition(self.topic, 0, self.source.end_offsets(self.topic)[0])
        with Consumer(self.source.connection.librdkafka(group_id=self.group)) as consumer:
            consumer.commit(offsets=[end], asynchronous=False)

    def alter(self):
        longer = ConfigEntry("retention.ms", "172800000", incremental_operation=AlterConfigOpType.SET)
        change = ConfigResource("topic", self.topic, incremental_configs=[longer])
        self.source.admin.incremental_alter_configs([change])[change].result()
        self.source.admin.create_partitions([NewPartitions(self.topic, 3)])[self.topic].result()

    def arrived(self):
        return self._state(self.target) == self._state(self.source)

    def _state(self, side):
        offset = side.committed(self.group)  # Until there is one, the topic may not exist.
        return offset and (offset, side.end_offsets(self.topic), retention(side, self.topic))


def test_mirror_maker_copies_records_settings_and_offsets_in_both_directions(manual, kafka):
    manual.replaced["kafka.example.com:9092"] = kafka.bootstrap
    manual.follow("mirror", "MirrorMaker 2")
    here, there = manual.topics, Topics(Connection(kafka.bootstrap))
    both = Direction(there, here, "orders", "shipping"), Direction(here, there, "invoices", "accounting")
    for direction in both:
        direction.feed()
    mirror = start_mirror_maker(manual)
    mirror.until(lambda: all(direction.arrived() for direction in both))

    mirror.stop()
    for direction in both:
        direction.feed()
        direction.alter()
    mirror.start()
    mirror.until(lambda: all(direction.arrived() for direction in both))

    for direction in both:
        copied = direction.target.read(direction.topic)
        assert len(copied) == 202 and copied == direction.source.read(direction.topic)
    assert not manual.unused_rights()


def abort_and_commit(topics, topic, committed):
    producer = Producer(topics.connection.librdkafka(transactional_id="shop"))
    producer.init_transactions(120)
    for value, end in ("aborted", producer.abort_transaction), (committed, producer.commit_transaction):
        producer.begin_transaction()
        producer.produce(topic, value)
        assert producer.flush(120) == 0
        end(120)


def test_mirror_maker_copies_no_aborted_record_in_either_direction(manual, kafka):
    manual.replaced["kafka.example.com:9092"] = kafka.bootstrap
    manual.follow("mirror", "MirrorMaker 2")
    here, there = manual.topics, Topics(Connection(kafka.bootstrap))
    abort_and_commit(there, there.create_topic("orders"), "order")
    abort_and_commit(here, here.create_topic("invoices"), "invoice")
    mirror = start_mirror_maker(manual)
    mirror.until(lambda: "order" in here.values("orders") and "invoice" in there.values("invoices"))
    assert (here.values("orders"), there.values("invoices")) == (["order"], ["invoice"])


def test_way_back_of_the_migration_guide_gives_kafka_each_committed_record_once(manual, kafka):
    here, there = manual.topics, Topics(Connection(kafka.bootstrap))
    history = [f"old {number}" for number in range(100)]
    there.write(there.create_topic("orders"), history)
    source = there.connection.librdkafka_file(manual.directory / "kafka.properties")
    api = "--admin-url", manual.broker.admin_url()
    manual.rivven(*api, "bridge", "create", "from-kafka", "--from", source, "--topics", "orders*")
    until(lambda: here.values("orders") == history, 120)
    manual.rivven(*api, "bridge", "promote", "from-kafka")

    manual.replaced["kafka.example.com:9092"] = kafka.bootstrap
    manual.follow("mirror", "MirrorMaker 2")
    manual.grant("topic:orders", "describe")
    manual.grant("group:way-back", "describe")
    (_, command), (_, lines) = blocks(MIGRATION, "The way back")
    manual.rivven(*api, *shlex.split(command)[1:])
    with (manual.directory / "mirror.properties").open("a") as file:
        file.write(lines)
    # MirrorMaker remembers its place in a partition only once it has copied a record there.
    mirror = start_mirror_maker(manual)
    mirror.until(lambda: "offset for partition orders-0" in mirror.log.read_text())

    for value in "before the first copy", "after it":
        mirror.stop()
        abort_and_commit(here, "orders", value)
        mirror.start()
        mirror.until(lambda value=value: value in there.values("orders"))
    assert there.values("orders") == here.values("orders") == [*history, "before the first copy", "after it"]
