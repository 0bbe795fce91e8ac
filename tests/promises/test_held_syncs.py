"""While its real sync calls are held back, the shipped broker neither acknowledges a write nor shows it."""

import os
import sys
from contextlib import closing
from functools import partial

import pytest

from rivven.api.offsets import LATEST
from rivven.errors import ErrorCode
from rivven.log.committer import SYNCFS_FROM
from rivven.log.wal_format import WAL_NAMES
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from rivven.types import Operation, ResourceType
from tests.conformance.client import Client, batch, fresh, now_ms, produce_request, read_all
from tests.conformance.sharing import ACCEPT, configure, queue
from tests.conformance.transactional import Transactional, committed_values, worst
from tests.features.caches.web import web
from tests.promises.sync_gate import SyncGate
from tests.shipped.broker import ShippedBroker
from tests.shipped.cluster import ShippedCluster
from tests.shipped.waiting import until

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="names the synced files by /proc (Linux)")

PROTOCOL = "sasl_plaintext"
OFFSETS = "__consumer_offsets"
TRANSACTIONS = "__transaction_state"
MAX_TIMESTAMP = -3
SETTINGS = {"offsets.topic.num.partitions": 1, "transaction.state.log.num.partitions": 1}
PATIENT = {"replica.lag.time.max.ms": 300_000}

# The write-ahead log begins after a number of syncs that only its own test reaches, however slow they are.
SMALL_WAL = """
from rivven.log import wal
wal.FILE_BYTES = 1 << 20
wal.SYNC_WEIGHT_MAX = 1
wal.WANTED_SYNCS = 140
wal.WANTED_SECONDS = 1e12
"""


class Node:
    """A broker behind a gate. `writer` waits for the held syncs, and `reader` looks meanwhile."""

    def __init__(self, broker, gate, writer, reader):
        self.broker = broker
        self.gate = gate
        self.writer = writer
        self.reader = reader
        self.data = broker.data.resolve()

    def segment(self, topic, partition=0, base=0):
        return self.data / "partitions" / f"{self.reader.topic_id(topic)}-{partition}" / f"{base:020}.log"

    def hold(self, paths, request, meanwhile=None):
        return self.gate.hold(paths, request, meanwhile or (lambda _: self.reader.metadata()))

    def produce(self, topic, partitions=1, acks=-1, size=20):
        batches = [batch(os.urandom(size)) for _ in range(partitions)]
        request = produce_request(topic, *batches, acks=acks, timeout_ms=300_000)
        assert worst(self.writer.call(ApiKey.PRODUCE, 9, request, timeout=120)) == 0

    def produce_held(self, topic, offset, partitions=1, **arguments):
        segments = [self.segment(topic, index) for index in range(partitions)]

        def is_hidden(unsynced):
            for segment in unsynced:
                entry = self.reader.fetch(topic, offset, partition=segments.index(segment))
                assert (entry.error_code, entry.high_watermark, read_all(entry.records)) == (0, offset, [])

        self.hold(segments, partial(self.produce, topic, partitions, **arguments), is_hidden)

    def fast_requests(self, api):
        return self.broker.metric(f'rivven_request_paths_total{{api="{api}",path="fast"', required=False)


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    extra = {"storage": {"encryption": {"enabled": True}}}
    broker = ShippedBroker(
        tmp_path_factory.mktemp("held"), settings=SETTINGS, protocols=(PROTOCOL,), extra=extra
    )
    with (
        closing(SyncGate()) as gate,
        broker.patch(gate.patch + SMALL_WAL).unharmed(),
        Client(broker.connection(PROTOCOL)) as writer,
        Client(broker.connection(PROTOCOL)) as reader,
    ):
        assert writer.commit("first", writer.create_topic(), 0) == 0
        yield Node(broker, gate, writer, reader)


@pytest.fixture(params=["false", "true"], ids=["plain", "encrypted"])
def create_topic(request, node):
    return partial(node.writer.create_topic, encryption_enabled=request.param)


@pytest.mark.parametrize(("partitions", "acks"), [(1, -1), (1, 1), (2, 1), (SYNCFS_FROM, -1)])
def test_produce_waits_for_the_sync_on_the_general_and_the_fast_path(node, create_topic, partitions, acks):
    topic = create_topic(partitions=partitions)
    before = node.fast_requests("PRODUCE")
    for offset in range(4):
        node.produce_held(topic, offset, partitions, acks=acks)
    assert 0 < node.fast_requests("PRODUCE") - before < 4


def test_large_batch_waits_for_the_sync(node, create_topic):
    topic = create_topic()
    node.produce(topic)
    node.produce_held(topic, 1, size=900_000)


def test_first_record_of_a_segment_waits_for_the_sync_of_its_directory(node, create_topic):
    topic = create_topic(segment_bytes=str(1 << 20))
    for base in range(2):
        segment = node.segment(topic, base=base)
        node.hold([segment, segment.parent], partial(node.produce, topic, size=600_000))


def test_record_over_http_waits_for_the_sync_and_is_hidden_until_then(node, create_topic):
    topic = create_topic()
    node.writer.produced(topic, b"old")
    route = f"/rest/topics/{topic}/records"
    with web(node.broker) as http:

        def is_hidden(_):
            assert [each["value"] for each in http.get(f"{route}?from=earliest").json()["records"]] == ["old"]

        answer = node.hold([node.segment(topic)], partial(http.post, route, content=b"new"), is_hidden)
    assert answer.status_code == 200


def assert_only_two_records_show(reader, topic, later):
    """A further one has the timestamp `later`. A repeated fetch takes the fast path."""
    for isolation in (0, 1):
        for offset in (2, 2, 1, 1, 0):
            entry = reader.fetch(topic, offset, isolation_level=isolation, max_wait_ms=1)
            assert (entry.high_watermark, entry.last_stable_offset) == (2, 2)
            assert [each.offset for each in read_all(entry.records)] == [*range(offset, 2)]
    assert reader.list_offset(topic, LATEST).offset == 2
    assert reader.list_offset(topic, later).offset == -1
    assert reader.list_offset(topic, MAX_TIMESTAMP).offset < 2
    kind = m.OffsetForLeaderEpochRequest
    epoch = kind.OffsetForLeaderPartition(
        leader_epoch=reader.describe_topic(topic).partitions[0].leader_epoch
    )
    request = kind(topics=[kind.OffsetForLeaderTopic(topic=topic, partitions=[epoch])])
    assert reader.call(ApiKey.OFFSET_FOR_LEADER_EPOCH, 4, request).topics[0].partitions[0].end_offset == 2
    kind = m.DeleteRecordsRequest
    beyond = kind.DeleteRecordsTopic(name=topic, partitions=[kind.DeleteRecordsPartition(offset=3)])
    assert (
        worst(reader.call(ApiKey.DELETE_RECORDS, 2, kind(topics=[beyond], timeout_ms=10_000)))
        == ErrorCode.OFFSET_OUT_OF_RANGE
    )


@pytest.mark.parametrize("cached", [False, True])
def test_fetch_and_list_offsets_show_no_unsynced_record(node, create_topic, cached):
    topic = create_topic()
    reader = node.reader
    later = now_ms() + 600_000
    for offset in range(2):
        node.writer.produced(topic, b"old")
        if cached:
            reader.fetch(topic, offset)

    def is_hidden(_):
        assert_only_two_records_show(reader, topic, later)

    before = node.fast_requests("FETCH")
    node.hold(
        [node.segment(topic)], partial(node.writer.produced, topic, b"new", timestamps=[later]), is_hidden
    )
    assert node.fast_requests("FETCH") > before
    assert reader.values(topic) == [b"old", b"old", b"new"]


def test_share_group_gets_no_unsynced_record_and_its_acknowledgement_waits_for_the_sync(node):
    with Client(node.broker.connection(PROTOCOL)) as client:
        topic, member, _ = queue(client, b"old")
        assert member.wait() == [(b"old", 1)]
        assert node.hold([node.segment(OFFSETS)], partial(member.acknowledge, (0, 0, ACCEPT))) == 0

        def is_hidden(_):
            assert member.fetch() == []

        node.hold([node.segment(topic)], partial(node.writer.produced, topic, b"new"), is_hidden)
        assert member.wait() == [(b"new", 1)]


def test_offset_commit_waits_for_the_sync(node):
    topic = node.writer.create_topic()
    for offset in range(1, 4):
        assert node.hold([node.segment(OFFSETS)], partial(node.writer.commit, topic, topic, offset)) == 0
        assert node.reader.committed(topic, topic).committed_offset == offset


def test_each_step_of_a_transaction_waits_for_the_sync_even_on_a_topic_with_relaxed_flushing(
    node, create_topic
):
    topic = create_topic(flush_messages="1000000")
    producer = Transactional(node.writer)
    producer.coordinator()
    assert producer.init() == 0
    state = node.segment(TRANSACTIONS)

    def is_hidden(_):
        assert committed_values(node.reader, topic) == []
        for _ in range(3):  # A repeated fetch takes the fast path.
            assert node.reader.fetch(topic, 0, max_wait_ms=1).last_stable_offset == 0

    for segment, step in (
        (state, producer.init),
        (state, partial(producer.add, topic)),
        (node.segment(topic), partial(producer.produce, topic, b"new")),
        (state, partial(producer.add_offsets, topic)),
        (node.segment(OFFSETS), partial(producer.send_offset, topic, topic, 1)),
        (state, producer.end),
    ):
        assert node.hold([segment], step, is_hidden) == 0
    producer.wait_for("CompleteCommit")
    assert committed_values(node.reader, topic) == [b"new"]


def test_metadata_change_waits_for_the_sync_and_is_hidden_until_then(node):
    journal = [node.data / "metadata.journal"]
    topic = fresh()

    def is_hidden(_):
        assert node.reader.describe_topic(topic).partitions == []

    node.hold(journal, partial(node.writer.create_topic, topic), is_hidden)
    node.hold(journal, partial(node.writer.allow, "ann", Operation.READ, ResourceType.TOPIC, topic))
    assert node.hold(journal, partial(configure, node.writer, topic, auto_offset_reset="earliest")) == 0
    assert node.hold(journal, partial(node.writer.delete_topic, topic)) == 0


def test_produce_waits_for_the_sync_of_the_write_ahead_log(node, create_topic):
    topic = create_topic(partitions=8)
    for _ in range(20):
        node.produce(topic, 8)

    def only_the_wal_is_synced(partitions):
        node.produce_held(topic, node.reader.list_offset(topic, LATEST).offset, partitions)
        return all(path.name in WAL_NAMES for path in node.gate.held)

    for partitions in (8, 1):
        node.broker.until(partial(only_the_wal_is_synced, partitions))


def wait_for_leader(client, topic, partitions=1):
    until(lambda: not any(client.fetch(topic, 0, partition=index).error_code for index in range(partitions)))


@pytest.mark.cluster
def test_leader_neither_acknowledges_nor_shows_a_record_until_its_follower_has_synced_it(tmp_path):
    cluster = ShippedCluster(
        tmp_path, 2, settings=SETTINGS | PATIENT, protocols=(PROTOCOL,), cluster={"session_timeout_secs": 60}
    )
    with closing(SyncGate()) as gate:
        cluster[2].patch(gate.patch, after_imports=True)  # So few files need no syncfs.
        with cluster, cluster.client(1) as writer, cluster.client(1) as reader, web(cluster[1]) as http:
            topic = cluster.create_topic(2, replicas=[[1, 2], [1, 2]], min_insync_replicas="2")
            follower = Node(cluster[2], gate, writer, reader)
            segments = [follower.segment(topic)]
            wait_for_leader(reader, topic, 2)
            later = now_ms() + 600_000
            for _ in range(2):
                follower.produce(topic, 2)

            def sync_the_leader(_):
                assert reader.produce(topic, batch(b"new", timestamps=[later]), acks=1).error_code == 0

            def is_hidden(unsynced):
                sync_the_leader(unsynced)
                assert_only_two_records_show(reader, topic, later)

            follower.hold(segments, partial(follower.produce, topic, 2), is_hidden)
            topic = cluster.create_topic(replicas=[[1, 2]], min_insync_replicas="2")
            segments = [follower.segment(topic)]
            wait_for_leader(reader, topic)
            post = partial(http.post, f"/rest/topics/{topic}/records", content=b"new")
            assert follower.hold(segments, post, sync_the_leader).status_code == 200
