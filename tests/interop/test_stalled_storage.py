"""While a disk or a follower stalls, producers wait, other work goes on, and the broker recovers."""

import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager

import pytest
from confluent_kafka import Consumer, Producer

from rivven.errors import ErrorCode
from rivven.types import Operation, ResourceType
from tests.conformance.client import Client
from tests.features.rest.door import Door
from tests.shipped.broker import ShippedBroker
from tests.shipped.cluster import ShippedCluster
from tests.shipped.disk_stall import Flood, StallingDisk

pytestmark = pytest.mark.slow

POOL_BYTES = 2 << 20
LIMITS = {"limits": {"request_memory_bytes": 4 * POOL_BYTES, "max_batch_size": 2 << 20}}
RECORDS, RECORD_BYTES = 60, 100_000
HELD, APPENDED = "rivven_request_memory_bytes", "rivven_produced_bytes_total"
HEARTBEATS = 'rivven_request_seconds_count{api="HEARTBEAT"'


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    extra = LIMITS | {"storage": {"encryption": {"enabled": True}}}
    broker = ShippedBroker(tmp_path_factory.mktemp("stalled"), extra=extra)
    disk = StallingDisk(broker)
    with broker.unharmed():
        yield broker, disk


@contextmanager
def flooded(broker, topic, stall, **settings):
    """In the block, librdkafka has more to send than its share allows. Afterwards all of it is stored."""
    errors = []
    # A retry after a timeout would store its record twice.
    settings |= {"request_timeout_ms": 300_000, "socket_timeout_ms": 300_000}
    with Client(broker.connection()) as client:
        client.produced(topic, b"first")
        before = broker.metric(APPENDED)
        producer = Producer(broker.connection().librdkafka(batch_num_messages=1, **settings))
        try:
            producer.list_topics(topic, 30)
            with stall:
                for _ in range(RECORDS):
                    producer.produce(
                        topic, bytes(RECORD_BYTES), on_delivery=lambda error, _: errors.append(error)
                    )
                broker.until(lambda: broker.metric(HELD) >= 0.9 * POOL_BYTES)
                with Client(broker.connection()) as reader:
                    assert reader.values(topic) == [b"first"]
                yield
                assert broker.metric(APPENDED) - before <= POOL_BYTES
            producer.flush(60)
            assert errors == [None] * RECORDS
            broker.until(lambda: client.list_offset(topic, -1).offset == 1 + RECORDS)
            broker.until(lambda: broker.metric(HELD) == 0)
        finally:
            del producer


def new_topic(broker, **configs):
    with Client(broker.connection()) as client:
        return client.create_topic(**configs)


@pytest.mark.parametrize(("acks", "flush_messages"), [(-1, "1"), (0, "1"), (1, "1000000"), (0, "1000000")])
def test_heartbeats_go_on_while_producers_wait_for_the_disk(site, acks, flush_messages):
    broker, disk = site
    topic = new_topic(broker, flush_messages=flush_messages)
    settings = broker.connection().librdkafka(group_id=topic, heartbeat_interval_ms=100)
    with closing(Consumer(settings)) as consumer:
        consumer.subscribe([topic])
        broker.until(lambda: consumer.poll(0.1) or consumer.assignment())
        with flooded(broker, topic, disk.stalled(), acks=acks):
            beats = broker.metric(HEARTBEATS, required=False)
            broker.until(lambda: broker.metric(HEARTBEATS, required=False) > beats + 1)


def test_write_over_http_is_not_queued_while_its_user_has_no_room(site):
    broker, disk = site
    topic = new_topic(broker)
    with Door(broker).client() as web:
        assert web.get(f"/topics/{topic}/records").status_code == 200
        with flooded(broker, topic, disk.stalled()):
            assert web.post(f"/topics/{topic}/records", content=b"late").status_code == 503
        assert web.post(f"/topics/{topic}/records", content=b"again").status_code == 200


def test_timeouts_make_no_room_while_their_batches_are_queued(site):
    broker, disk = site
    topic, flood = new_topic(broker), Flood(RECORDS, RECORD_BYTES, timeout_ms=1)
    with Client(broker.connection()) as client, ThreadPoolExecutor(1) as threads:
        client.produced(topic, b"first")
        before = broker.metric(APPENDED)
        with disk.stalled():
            sending = threads.submit(flood.send, client, topic)
            broker.until(lambda: broker.metric(HELD) >= 0.9 * POOL_BYTES)
            with Client(broker.connection()):  # A login takes several turns of the broker's loop.
                assert broker.metric(APPENDED) - before <= POOL_BYTES
        assert sending.result()[ErrorCode.REQUEST_TIMED_OUT]
    broker.until(lambda: broker.metric(HELD) == 0)


@contextmanager
def paused(node):
    node.signal(signal.SIGSTOP)
    try:
        yield
    finally:
        node.signal(signal.SIGCONT)


def test_other_users_replicate_while_producers_wait_for_a_follower(tmp_path):
    # Once the follower is fenced, writes are refused instead of waiting.
    cluster = ShippedCluster(tmp_path, extra=LIMITS, cluster={"session_timeout_secs": 60})
    leader, follower = cluster[1], cluster[3]
    disk = StallingDisk(follower)
    with cluster, cluster.client(1) as admin:
        healthy, *topics = (
            cluster.create_topic(replicas=[[1, node]], min_insync_replicas=2) for node in (2, 3, 3)
        )
        account = admin.create_user()
        admin.allow(account.user, Operation.WRITE, ResourceType.TOPIC, healthy)
        for topic, stall in zip(topics, (disk.stalled(), paused(follower)), strict=True):
            with flooded(leader, topic, stall), cluster.client(1, account) as other:
                other.produced(healthy, b"replicated")
