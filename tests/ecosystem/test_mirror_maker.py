"""MirrorMaker 2 between Apache Kafka and the broker, in both directions."""

from __future__ import annotations

import pytest
from confluent_kafka import Consumer, TopicPartition
from confluent_kafka.admin import AlterConfigOpType, ConfigEntry, ConfigResource, NewPartitions

from tests.ecosystem.installing import java_command
from tests.ecosystem.manual import Topics
from tests.shipped.connection import Connection

pytestmark = pytest.mark.nightly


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
    main = "org.apache.kafka.connect.mirror.MirrorMaker"
    mirror = manual.start("mirror", java_command("connect", main, "mirror.properties"))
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
