"""Brokers and clusters as the two ends of a bridge, driven with librdkafka and the SDK."""

from __future__ import annotations

from contextlib import closing
from functools import cache

from confluent_kafka import (
    OFFSET_BEGINNING,
    Consumer,
    ConsumerGroupTopicPartitions,
    Producer,
    ShareConsumer,
    TopicPartition,
)
from confluent_kafka.admin import AdminClient, NewTopic

from rivven.api.configs import BRIDGE_RESOURCE, ConfigResource
from rivven.features.bridges.mirror_plan import NAME_TAKEN
from rivven.protocol.api import ApiKey
from rivven.protocol.messages.configs import DescribeConfigsRequest
from rivven_client.admin.groups import set_start_offsets
from rivven_client.admin.http import path
from rivven_client.failures import ClientFailed
from tests.conformance.client import Client
from tests.shipped.cluster import ShippedCluster
from tests.shipped.connection import Account
from tests.shipped.tenants import admin_of, api_of, rivven_as
from tests.shipped.waiting import until

SECONDS = 90

PATIENT = """
from rivven.features.bridges import connection, controller, node_calls, service
for module, name in (
    (connection, "CONNECT_SECONDS"),
    (controller, "_PATIENCE_SECONDS"),
    (node_calls, "_ASK_SECONDS"),
    (service, "_QUERY_SECONDS"),
    (service, "_TRY_SECONDS"),
):
    assert getattr(module, name) < 30
    setattr(module, name, 30)
"""
"""A patch for a target whose list of losses a test compares. After a few seconds it would rightly say that
its source is silent, and a busy machine takes longer than that."""


def told_to_bridge(connection, key):
    """Returns what a source answers a bridge that asks for this key."""
    resource = DescribeConfigsRequest.DescribeConfigsResource(
        resource_type=ConfigResource.TOPIC, resource_name=BRIDGE_RESOURCE, configuration_keys=[key]
    )
    with Client(connection) as client:
        [answer] = client.call(
            ApiKey.DESCRIBE_CONFIGS, 4, DescribeConfigsRequest(resources=[resource])
        ).results
    assert not answer.error_code, answer
    return "".join(entry.value for entry in answer.configs)


def share_until(connection, name, last):
    """Reads the topic `name` in the share group `name` up to the value `last`, and returns the values.

    Unlike a worker, librdkafka's share consumer sets nothing on its group.
    """
    found = []

    def polled():
        found.extend(each.value().decode() for each in consumer.poll(0.2))
        return last in found

    with closing(ShareConsumer(connection.librdkafka(group_id=name))) as consumer:
        consumer.subscribe([name])
        until(polled, SECONDS)
        consumer.commit_sync()
    return found


class Site:
    """A running broker or cluster. With `account`, clients and consents are those of a namespace."""

    def __init__(self, served, account=None):
        self.served, self.account = served, account

    @property
    def node(self):
        return self.served[self.served.running[0]] if isinstance(self.served, ShippedCluster) else self.served

    def settings(self, **more):
        return self.served.connection("sasl_ssl", self.account).librdkafka(**more)

    def rivven(self, *words, code=0):
        """The operator's command; returns all that it has printed."""
        done = rivven_as(self.node, None, *words)
        assert done.returncode == code, f"{words}: {done.stdout}{done.stderr}{self.served.tail()}"
        return done.stdout + done.stderr

    def until(self, condition):
        return until(condition, SECONDS, self.served.tail)

    def admin_call(self, method, *given, **named):
        """The results of a call of librdkafka's AdminClient."""
        client = AdminClient(self.settings())
        return [future.result(SECONDS) for future in getattr(client, method)(*given, **named).values()]

    def create(self, topic, partitions=1, **config):
        config = {name.replace("_", "."): str(value) for name, value in config.items()}
        self.admin_call("create_topics", [NewTopic(topic, partitions, config=config)])

    def produce(self, topic, values, partition=0, **settings):
        """Returns the errors of the deliveries."""
        producer, errors = Producer(self.settings(enable_idempotence=True, **settings)), []
        for value in values:
            producer.produce(
                topic, value, partition=partition, on_delivery=lambda e, _: e and errors.append(e)
            )
        assert not producer.flush(SECONDS)
        return errors

    def read(self, topic, count, partition=0, group="reader", start=OFFSET_BEGINNING):
        """The offsets and values of the first `count` committed records."""
        consumer, found = Consumer(self.settings(group_id=group, enable_auto_commit=False)), []
        consumer.assign([TopicPartition(topic, partition, start)])

        def polled():
            messages = consumer.consume(count - len(found), 0.1)
            found.extend((each.offset(), each.value().decode()) for each in messages if not each.error())
            return len(found) == count

        try:
            self.until(polled)
        finally:
            consumer.close()
        return found

    def commit(self, group, topic, offset, partition=0):
        asked = ConsumerGroupTopicPartitions(group, [TopicPartition(topic, partition, offset)])
        [answer] = self.admin_call("alter_consumer_group_offsets", [asked])
        assert not answer.topic_partitions[0].error

    def committed(self, group):
        [answer] = self.admin_call("list_consumer_group_offsets", [ConsumerGroupTopicPartitions(group)])
        return {(each.topic, each.partition): each.offset for each in answer.topic_partitions}

    def begin_share_group(self, group, topic):
        with admin_of(self.node, self.account) as admin:
            set_start_offsets(admin.connection, group, {(topic, 0): 0})

    def allow(self, name, topics, groups=("*",), **more):
        """Consent to a bridge; returns the connection with its login."""
        body = {"name": name, "topics": [*topics], "groups": [*groups], **more}
        made = api_of(self.node, self.account).post(path("bridge-consents"), body)
        account = Account(f"rivven-token:{made['token_id']}", made["kafka_password"])
        return self.served.connection("sasl_ssl", account).with_mechanism("SCRAM-SHA-256")

    def bridge(self, name, source, topics, groups=("*",), **more):
        """Create a bridge from another site into this one."""
        file = source.allow(name, topics, groups).librdkafka_file(self.node.directory / f"{name}.properties")
        with admin_of(self.node) as admin:
            return admin.create_bridge(name, file, topics=topics, groups=groups, **more)

    def status(self, name):
        return api_of(self.node).get(path("bridges", name))

    def until_status(self, name, condition):
        last = {}
        kept_api_of = cache(api_of)  # The polls of one node share a connection.

        def holds():
            try:
                last.update(kept_api_of(self.node).get(path("bridges", name)))
            except ClientFailed:  # An election may be under way.
                return False
            return condition(last)

        until(holds, SECONDS, lambda: f"{last}{self.served.tail()}")
        return last

    def caught_up(self, name):
        """Waits for a lag of 0, or for that of each mirror if a taken name leaves the bridge's unknown."""

        def is_level(status):
            if set(status["topic_problems"].values()) == {NAME_TAKEN}:
                return {row["lag"] for row in status["partitions"]} == {0}
            return status["lag"] == 0 and status["partitions"]

        return self.until_status(name, is_level)
