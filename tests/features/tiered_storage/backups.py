"""What the tests of backups with real processes share."""

from __future__ import annotations

import json
import shutil
import time
from contextlib import closing
from uuid import UUID

from confluent_kafka import Consumer, Producer, TopicPartition

from rivven.remote.manifest import HEAD_NAME, decode_head
from rivven.remote.sealing import strip_signature
from rivven_client.admin.http import path
from rivven_client.admin.security import Rule
from tests.conformance.client import Client
from tests.features.data_rules.canary import CARDS, make_reader, masked_order, order
from tests.features.tiered_storage.tiered import consume, produce
from tests.shipped.command import RIVVEN, execute
from tests.shipped.connection import Account
from tests.shipped.tenants import admin_of, api_of, make_tenant
from tests.shipped.waiting import until

FEW_PARTITIONS = {"offsets.topic.num.partitions": 2, "transaction.state.log.num.partitions": 1}
SCHEMA = '{"type":"record","name":"Order","fields":[{"name":"id","type":"long"}]}'
ORDERS = [f"order {number}".encode() * 20 for number in range(200)]
AGE = "rivven_remote_backup_age_seconds"


def backed_up(remote):
    """The top-level keys of a node with this `storage.remote`. Its keyring lies in its key store."""
    return {"storage": {"encryption": {"enabled": True}, "remote": remote}}


def key_store(node):
    return node.data.with_name(f"{node.data.name}-keys")


def offline(node, *arguments):
    """A command that takes the node's configuration. Its `facts` are what it has printed."""
    done = execute([RIVVEN, *arguments, "--config", node.config_path, "-o", "json"], timeout=120)
    done.facts = json.loads(done.stdout) if done.returncode == 0 else None
    return done


def restore(node, *arguments):
    return offline(node, "cluster", "restore", *arguments)


def status(node):
    return api_of(node).get(path("remote"))


def refused(done, code):
    assert done.returncode == code, done.stderr
    return done.stderr


def pieces(seaweed, remote, topic_id):
    return [key for key in seaweed.keys(f"{remote['prefix']}{topic_id}/0/") if not key.endswith("/head")]


def topic_id(node, name):
    [found] = [each for each in api_of(node).get(path("metadata"))["items"] if each.get("name") == name]
    return str(UUID(found["id"]))


def flipped(content, position):
    changed = bytearray(content)
    changed[position] ^= 1
    return bytes(changed)


def wait_for_backup(node):
    """Wait until the bucket has all that was acknowledged before, and return the status."""
    now_ms = time.time() * 1000
    api = api_of(node)  # All polls share one connection.

    def complete():
        found = api.get(path("remote"))
        return found if (found["complete_ms"] or 0) > now_ms else None

    return until(complete, 120, lambda: f"{status(node)} {node.tail()}")


def wait_for_partition(node, read, topic, index=0, but_last=0):
    """Wait until the bucket has one partition's records, which no status tells while another is held back.

    `read` returns an object by its key below the prefix. `but_last` is the number of records left out.
    """
    settings = node.connection().librdkafka(group_id="unused", isolation_level="read_uncommitted")
    with closing(Consumer(settings)) as consumer:
        _, end = consumer.get_watermark_offsets(TopicPartition(topic, index), 60)
    end -= but_last
    folder = f"{topic_id(node, topic)}/{index}/"
    node.until(lambda: decode_head(folder, strip_signature(read(folder + HEAD_NAME))).end >= end, 120)


def lose_disks(node, kept):
    """Delete the data directory and the key store, after copying the keyring."""
    shutil.copy2(key_store(node) / "keyring", kept)
    shutil.rmtree(key_store(node))
    shutil.rmtree(node.data)
    return kept


def go_on(connection, group, topic, count):
    """Read as a member of a group, and commit. A reset fails unless the group is new."""
    consumer = Consumer(
        connection.librdkafka(group_id=group, auto_offset_reset="earliest", enable_auto_commit=False)
    )
    read = []

    def has_enough():
        for message in consumer.consume(count - len(read), 0.05):
            assert message.error() is None, message.error()
            read.append(message)
        return len(read) == count

    try:
        consumer.subscribe([topic])
        until(has_enough)
        consumer.commit(read[-1], asynchronous=False)
    finally:
        consumer.close()
    return [message.offset() for message in read]


def commit(connection, group, topic, offset):
    consumer = Consumer(connection.librdkafka(group_id=group))
    try:
        consumer.commit(offsets=[TopicPartition(topic, 0, offset)], asynchronous=False)
    finally:
        consumer.close()


class Site:
    """One of everything that a restore must bring back. `node` is restarted in place."""

    def __init__(self, node):
        self.node = node
        with admin_of(node) as admin, Client(node.connection()) as client:
            admin.create_topic("orders", partitions=2, settings={"retention.ms": "86400000"})
            admin.create_topic("masked-orders", partitions=1)
            admin.create_topic("stock", partitions=1, settings={"cleanup.policy": "compact"})
            admin.apply_data_rules([CARDS])
            self.reader = make_reader(client, admin)
            client.create_user("guest", "a password for the guest")
            admin.add_rules(Rule("User:guest", "*", "topic", "stock", "literal", "read", "allow"))
            admin.set_quota({"user": "guest"}, consumer_byte_rate=1e6)
            self.schema_id = admin.register_schema("invoices-value", SCHEMA)
            self.token = admin.create_token("deploy")["token"]
            self.tenant = make_tenant(node, "acme")
            with self.tenant.admin() as own:
                own.create_topic("orders", partitions=1)
        produce(node.connection(), "orders", ORDERS)
        produce(node.connection(), "masked-orders", [order(1)])
        produce(node.connection(), "stock", [b"3", b"5"], key=b"apples")
        produce(self.tenant.connection(), "orders", [b"of the tenant"])
        assert go_on(node.connection(), "billing", "orders", 120) == list(range(120))
        commit(node.connection(), "ahead", "orders", 10_000)
        self.described = self.describe()

    def describe(self):
        with admin_of(self.node) as admin:
            topics = [admin.topic(name) for name in ("orders", "stock")]
            settings = [(topic.id, topic.settings) for topic in topics]
            return (
                admin.cluster().cluster_id,
                settings,
                admin.users(),
                admin.rules(),
                admin.roles(),
                admin.quotas(),
            )

    def assert_restored(self):
        node = self.node
        assert consume(node.connection(), "orders", (0, 1)) == {0: list(enumerate(ORDERS)), 1: []}
        assert self.describe() == self.described
        assert go_on(node.connection(), "billing", "orders", 80) == list(range(120, 200))
        assert consume(node.connection(account=self.reader), "masked-orders") == {0: [(0, masked_order(1))]}
        guest = node.connection(account=Account("guest", "a password for the guest"))
        with Client(guest) as client:
            assert client.fetch("stock", 0).high_watermark == 2
        assert consume(node.connection(), "stock") == {0: [(0, b"3"), (1, b"5")]}
        assert consume(self.tenant.connection(), "orders") == {0: [(0, b"of the tenant")]}
        assert api_of(node, token=self.token).get(path("remote"))["generation"] >= 1
        with admin_of(node) as admin:
            assert admin.schema("invoices-value")["id"] == self.schema_id
            assert [each.committed for each in admin.group("ahead").offsets] == [200]
        produce(node.connection(), "orders", [b"afterwards"])
        assert go_on(node.connection(), "ahead", "orders", 1) == [200]


def transactional(node, name):
    producer = Producer(node.connection().librdkafka(transactional_id=name, transaction_timeout_ms=300_000))
    producer.init_transactions(60)
    producer.begin_transaction()
    return producer


def send(producer, topic, value):
    producer.produce(topic, value, value)
    assert producer.flush(60) == 0
