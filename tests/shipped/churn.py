"""Context managers that make and use topics, groups or namespaces, and delete them at their end.

Each takes the `Site` of a broker or a cluster, and a word that is part of all its names. `alive`
counts objects in brokers that run `census.without_collector`.
"""

import json
from collections import Counter
from contextlib import closing, contextmanager

from confluent_kafka import Consumer, Producer, ShareConsumer, TopicPartition
from confluent_kafka.schema_registry import Schema

from rivven.protocol import messages as m
from rivven_client.admin import rest
from rivven_client.admin.data_rules import patch_rules
from tests.cluster.served import move
from tests.conformance import sharing, streaming
from tests.conformance.client import Client
from tests.conformance.transactional import Transactional, settled, worst
from tests.features.bridges.sites import Site
from tests.features.data_rules.masks import CARD, mask
from tests.features.tenants import clients
from tests.features.tenants.exchanging import give
from tests.features.tiered_storage.tiered import EARLIEST_LOCAL, TIERED
from tests.shipped.census import take_census
from tests.shipped.cluster import ShippedCluster
from tests.shipped.registry import confluent_client
from tests.shipped.tenants import api_of, make_tenant
from tests.shipped.waiting import until

SETTINGS = {
    "log.cleaner.backoff.ms": 100,
    "log.retention.check.interval.ms": 100,
    "offsets.retention.check.interval.ms": 100,
    "group.streams.initial.rebalance.delay.ms": 0,
    "transactional.id.expiration.ms": 2000,
}

PARTITIONS = {"PartitionLog", "LogWriter", "WriteQueue", "LogReader", "_HostedTopic"}
"""The names of the classes of which each topic has objects. The next sets are those of other things."""
GROUPS = {"ConsumerGroup", "ShareGroup", "StreamsGroup"}
# A classic `Group` is an object only while it has members.
MEMBERS = {"Group", "Member", "ConsumerMember", "StreamsMember", "ShareSession"}

ORDER = json.dumps({"card": CARD, "note": "x" * 3000})


def begin_counting(site):
    """Later counts leave out all that exists now, so the internal topics are made first."""
    with _coordinator(site, "first", key_type=1) as client:
        assert not Transactional(client, "first").init()
    for node in _nodes(site):
        take_census(node)


def alive(site, kinds):
    """How many objects of these classes all nodes have. An object in a cycle counts for ever."""
    counts = sum((take_census(node).alive for node in _nodes(site)), Counter())
    return {kind: counts[kind] for kind in kinds if counts[kind]}


def wait_until_freed(site, kinds):
    until(lambda: not alive(site, kinds), 30, lambda: f"these are left: {alive(site, kinds)}")


def _nodes(site):
    return site.served.nodes.values() if isinstance(site.served, ShippedCluster) else [site.served]


def connect(site, node=None):
    return Client((node or site.node).connection(account=site.account))


def _fill(site, name):
    producer = Producer(site.settings(enable_idempotence=True, batch_size=4000))
    for number in range(20):
        producer.produce(name, ORDER, f"key {number % 2}", partition=0)
    assert not producer.flush(60)
    assert site.read(name, 1)


@contextmanager
def topics(site, word):
    """A plain topic, one with a data rule and a pending flush, and a compacted one."""
    kinds = {
        f"{word}-plain": {"segment_bytes": 20_000},
        f"{word}-masked": {"flush_messages": 1000, "flush_ms": 3_600_000},
        f"{word}-compacted": {"cleanup_policy": "compact", "segment_bytes": 20_000},
    }
    api = api_of(site.node, site.account)
    patch_rules(api, [mask(f"{word}-masked", word, when="write")], [])
    for name, config in kinds.items():
        site.create(name, 3, **config)
        _fill(site, name)
    site.until(lambda: site.read(f"{word}-compacted", 1)[0][0] > 0)
    yield
    site.admin_call("delete_topics", list(kinds))
    patch_rules(api, [], [word], lift=[word])


@contextmanager
def tiered_topic(site, word):
    """Its records are read back from the bucket."""
    site.create(word, **TIERED)
    _fill(site, word)
    with connect(site) as client:
        site.until(lambda: client.list_offset(word, EARLIEST_LOCAL).offset > 0)
    assert site.read(word, 20)
    yield
    site.admin_call("delete_topics", [word])


@contextmanager
def moved_topic(site, word):
    """A topic with one partition, whose leader and one of whose two followers have moved away."""
    site.served.create_topic(replicas=[[1, 2, 3]], name=word)
    _fill(site, word)
    move(site.served, word, [3])
    yield
    site.admin_call("delete_topics", [word])


def _coordinator(site, key, key_type=0):
    """A connection to the node that coordinates a group, or with `key_type` 1 a transactional id."""
    with connect(site) as client:
        node_id = settled(client, 3, m.FindCoordinatorRequest(key=key, key_type=key_type)).node_id
    return connect(site, getattr(site.served, "nodes", {}).get(node_id))


def use_groups(site, word):
    """Makes a group of each kind, whose member reads the topic `word` and leaves."""
    site.create(word, 2)
    _fill(site, word)
    for protocol in "classic", "consumer":
        login = site.served.connection("sasl_ssl", site.account)
        with clients.subscribed(login, f"{word}-{protocol}", word, protocol) as consumer:
            clients.first(consumer)
            consumer.commit(asynchronous=False)
    with _coordinator(site, f"{word}-share") as client:
        assert not sharing.configure(client, f"{word}-share", auto_offset_reset="earliest")
    with closing(ShareConsumer(site.settings(group_id=f"{word}-share"))) as consumer:
        consumer.subscribe([word])
        site.until(lambda: consumer.poll(0.1))
        consumer.commit_sync()
    with _coordinator(site, f"{word}-streams") as client:
        thread = streaming.Thread(client, f"{word}-streams", streaming.part(word))
        assert not thread.join()
        thread.wait_for(2)
        assert not thread.commit(client.topic_id(word), 0, thread.epoch)
        assert not thread.beat(member_epoch=-1)


def _use_transaction(site, word):
    """Commits a record and an offset of the group `word`-classic. The transactional id soon expires."""
    producer = Producer(site.settings(transactional_id=word))
    with closing(Consumer(site.settings(group_id=f"{word}-classic"))) as consumer:
        group = consumer.consumer_group_metadata()
    producer.init_transactions(60)
    producer.begin_transaction()
    producer.produce(word, b"tea", partition=1)
    producer.send_offsets_to_transaction([TopicPartition(word, 0, 1)], group, 60)
    producer.commit_transaction(60)


def _delete_groups(site, word):
    for group in (f"{word}-{kind}" for kind in ("classic", "consumer", "share", "streams")):
        with _coordinator(site, group) as client:
            assert not worst(settled(client, 2, m.DeleteGroupsRequest(groups_names=[group]))), group


@contextmanager
def groups(site, word):
    use_groups(site, word)
    _use_transaction(site, word)
    yield
    _delete_groups(site, word)
    site.admin_call("delete_topics", [word])


@contextmanager
def namespace(site, word):
    """The namespace `word`/prod, with a topic, groups, a role, a rule and a schema. Its tenant stays."""
    made = make_tenant(site.node, word)
    use_groups(Site(site.served, made.account()), word)
    give(made.api(), "readers", f"user:{made.user}", ("topic:*", "consume"))
    patch_rules(made.api(), [mask(word)], [])
    with confluent_client(site.node, made.account()) as registry:
        registry.register_schema("orders-value", Schema('"string"', "AVRO"))
    yield
    rest.delete_namespace(api_of(site.node), word, "prod")
