"""Large answers stay in their files until they are sent, and stay right while their consumer stalls."""

import os
import random
import select
from contextlib import closing, contextmanager, suppress
from pathlib import Path

import confluent_kafka
import pytest

from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from rivven.server.file_span_sender import ANSWER_BYTES_MIN
from tests.conformance.client import Client, fetch_request, fresh, read_all
from tests.conformance.transactional import Transactional
from tests.features.data_rules.canary import CARDS, make_reader, masked_order, order, planted_batch
from tests.shipped.broker import ShippedBroker
from tests.shipped.file_systems import off_overlay
from tests.shipped.page_cache import evict, needs_spans
from tests.shipped.tenants import admin_of
from tests.shipped.waiting import until

pytestmark = pytest.mark.slow

PLAIN = "sasl_plaintext"
VALUES = [random.Random(number).randbytes(300_000) for number in range(40)]
"""Three times what a socket takes."""
SIZE = sum(map(len, VALUES))
PATIENT = "from rivven.server import file_span_sender\nfile_span_sender.HELD_SECONDS_MAX = 600"
"""A patch. Without it, an answer is read into memory if a busy machine stalls its consumer for a second."""


@pytest.fixture(scope="module")
def broker(tmp_path_factory, request):
    with off_overlay(tmp_path_factory.mktemp("sendfile"), 4096) as directory:
        needs_spans(directory)
        made = ShippedBroker(directory, protocols=("sasl_ssl", PLAIN))
        if hasattr(request, "param"):
            made.patch(request.param)
        with made.unharmed():
            yield made


@pytest.fixture
def admin(broker):
    with Client(broker.connection(PLAIN)) as client:
        yield client


@pytest.fixture
def connection(broker):
    return broker.connection(PLAIN)


@pytest.fixture
def topic(admin):
    name = admin.create_topic(segment_bytes=str(4 << 20))
    for value in VALUES:
        admin.produced(name, value)
    return name


def of_the_loop(broker, counter):
    """`wchar` counts what `sendfile` moves, but not `send`. `read_bytes` counts what comes from the disk."""
    lines = Path(f"/proc/{broker.pid}/task/{broker.pid}/io").read_text().splitlines()
    return int(dict(line.split(": ") for line in lines)[counter])


def open_files(broker, folder):
    found = []
    for link in Path(f"/proc/{broker.pid}/fd").iterdir():
        with suppress(OSError):
            found.append(os.readlink(link))
    return [name for name in found if name.startswith(str(folder))]


def folder_of(broker, admin, topic):
    return broker.data / "partitions" / f"{admin.topic_id(topic)}-0"


def consumed(connection, topic, count):
    settings = connection.librdkafka(group_id=fresh("g"), check_crcs=True, isolation_level="read_committed")
    messages = []
    with closing(
        confluent_kafka.Consumer(settings | {"fetch.wait.max.ms": 10, "max.partition.fetch.bytes": 5 << 20})
    ) as consumer:
        consumer.assign([confluent_kafka.TopicPartition(topic, 0, 0)])
        until(lambda: messages.extend(consumer.consume(count, 0.05)) or len(messages) >= count)
    return [message.error() or message.value() for message in messages]


@contextmanager
def stalled(connection, topic):
    """A consumer whose answer has begun. What is yielded reads the values."""
    with Client(connection, receive_buffer=1 << 16) as client:
        correlation = client.send(ApiKey.FETCH, 12, fetch_request(topic, 0))
        assert select.select([client.sock], [], [], 30)[0]

        def values():
            entry = client.receive(ApiKey.FETCH, 12, correlation).responses[0].partitions[0]
            assert client.metadata().brokers, "the connection goes on"
            return [record.value for record in read_all(entry.records)]

        yield values


@pytest.mark.parametrize("broker", [PATIENT], ids=["patient"], indirect=True)
def test_librdkafka_gets_cached_pages_by_sendfile_and_others_by_reads(broker, admin, topic):
    before, fetched = of_the_loop(broker, "wchar"), broker.metric("rivven_fetched_bytes_total")
    assert consumed(broker.connection(PLAIN), topic, len(VALUES)) == VALUES
    assert of_the_loop(broker, "wchar") - before > SIZE - ANSWER_BYTES_MIN  # A small last answer is read.
    assert broker.metric("rivven_fetched_bytes_total") - fetched > SIZE
    for path in folder_of(broker, admin, topic).glob("*.log"):
        evict(path)
    assert consumed(broker.connection(PLAIN), topic, len(VALUES)) == VALUES
    assert consumed(broker.connection(), topic, len(VALUES)) == VALUES


def test_small_fetch_response_is_read_at_once_instead_of_using_sendfile(broker, admin, topic):
    before = of_the_loop(broker, "wchar")
    records = admin.fetch(topic, 0, partition_max_bytes=1 << 20).records
    assert [record.value for record in read_all(records)] == VALUES[:3]
    assert of_the_loop(broker, "wchar") - before < len(VALUES[0])


def test_event_loop_reads_no_page_evicted_during_a_sendfile_response(broker, admin, topic, connection):
    paths = list(folder_of(broker, admin, topic).glob("*.log"))
    with stalled(connection, topic) as values:
        admin.metadata()  # The loop has filled the socket, so no page goes between a check and its send.
        before = of_the_loop(broker, "read_bytes")
        for path in paths:
            evict(path)
        assert values() == VALUES
    assert of_the_loop(broker, "read_bytes") - before < len(VALUES[0])


def test_sendfile_response_survives_topic_deletion_and_keeps_no_file_open_when_stalled(
    broker, admin, topic, connection
):
    folder = folder_of(broker, admin, topic)
    with stalled(connection, topic):
        pass  # This consumer leaves in the middle of its answer.
    with stalled(connection, topic) as early, stalled(connection, topic) as late:
        assert admin.delete_topic(topic) == 0
        admin.produced(admin.create_topic(topic), b"x" * 300_000)
        assert early() == VALUES
        until(lambda: not open_files(broker, folder))
        assert late() == VALUES


def test_sendfile_response_survives_retention_deleting_its_segments(broker, admin, topic, connection):
    oldest = min(folder_of(broker, admin, topic).glob("*.log"))
    place = m.DeleteRecordsRequest.DeleteRecordsPartition(partition_index=0, offset=len(VALUES))
    topics = [m.DeleteRecordsRequest.DeleteRecordsTopic(name=topic, partitions=[place])]
    with stalled(connection, topic) as values:
        admin.call(ApiKey.DELETE_RECORDS, 2, m.DeleteRecordsRequest(topics=topics, timeout_ms=10_000))
        until(lambda: not oldest.exists())
        assert values() == VALUES


def test_aborted_records_stay_hidden_in_sendfile_responses(broker, admin):
    topic, producer = admin.create_topic(), Transactional(admin)
    assert producer.init() == 0
    for value, commit in ((VALUES[0], False), (VALUES[1], True)):
        assert producer.send(topic, value) == 0 and producer.end(commit) == 0
    assert consumed(broker.connection(PLAIN), topic, 1) == [VALUES[1]]


def test_masks_apply_to_batches_large_enough_for_sendfile(broker, admin):
    with admin_of(broker) as operator:
        operator.apply_data_rules([CARDS])
        account, topic = make_reader(admin, operator), admin.create_topic(fresh("masked"))
    batch = planted_batch([order(number) for number in range(2000)])
    assert len(batch) > 1 << 16 and admin.produce(topic, batch).error_code == 0
    assert consumed(broker.connection(PLAIN, account), topic, 2000) == list(map(masked_order, range(2000)))
