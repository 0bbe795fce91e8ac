"""No reader gets an unencrypted batch with a wrong checksum from the broker's memory."""

from contextlib import closing

import confluent_kafka
import pytest

from rivven.errors import StorageFailed
from tests.conformance.client import Client, fresh
from tests.conformance.sharing import queue
from tests.features.rest.door import Door
from tests.features.rest.reading import get
from tests.shipped.broker import ShippedBroker

pytestmark = [pytest.mark.slow, pytest.mark.durability]

PLAIN = "sasl_plaintext"
VALUES = [b'{"id": %d, "amount": 100, "note": "%s"}' % (number, b"x" * 50_000) for number in range(60)]
"""Large enough for `sendfile`, and for no cache of recent batches."""


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    unchecked = {"storage": {"check_bytes_per_second": 0}}
    directory = tmp_path_factory.mktemp("broker")
    with ShippedBroker(directory, protocols=("sasl_ssl", PLAIN), extra=unchecked) as running:
        yield running


@pytest.fixture
def client(broker):
    with Client(broker.connection()) as connected:
        yield connected


@pytest.fixture
def topic(broker, client):
    """Its first amount has become 900. In the end, it must be offline, and the log must name the place."""
    name = client.create_topic()
    for value in VALUES:
        client.produced(name, value)
    (segment,) = (broker.data / "partitions" / f"{client.topic_id(name)}-0").glob("*.log")
    with segment.open("r+b") as file:
        file.seek(file.read().index(b"100,"))
        file.write(b"9")
    yield name
    (line,) = (each for each in broker.logged().splitlines() if f"{segment.parent.name} is offline" in each)
    assert "position 0: the batch's CRC-32C does not match" in line
    assert client.fetch(name, 1).error_code == StorageFailed.code


def test_librdkafka_gets_no_damaged_record_over_tls(broker, topic):
    large = {"max.partition.fetch.bytes": 5 << 20}
    settings = broker.connection().librdkafka(group_id=fresh("g")) | large
    before, messages = broker.logged().count("is offline"), []
    with closing(confluent_kafka.Consumer(settings)) as consumer:
        consumer.assign([confluent_kafka.TopicPartition(topic, 0, 0)])
        broker.until(
            lambda: (
                messages.extend(consumer.consume(100, 0.05))
                or messages
                or broker.logged().count("is offline") > before
            )
        )
    assert not [message for message in messages if not message.error()]


def test_fetch_that_is_too_small_for_sendfile_gets_no_damaged_record_without_tls(broker, topic):
    with Client(broker.connection(PLAIN)) as plain:
        answer = plain.fetch(topic, 0, partition_max_bytes=1 << 20)
    assert answer.error_code == StorageFailed.code and not answer.records


def test_share_fetch_gets_no_damaged_record(broker, client, topic):
    _, worker, _ = queue(client, name=topic)

    def is_refused():
        assert not worker.fetch(max_wait_ms=100)
        parts = [part for each in worker.answer.responses for part in each.partitions]
        return any(part.error_code == StorageFailed.code for part in parts)

    broker.until(is_refused)


def test_http_read_gets_no_damaged_record(broker, topic):
    with Door(broker).client() as web:
        answer = get(web, topic, "earliest")
    assert answer.status_code >= 500 and "amount" not in answer.text


def test_search_by_time_trusts_no_damaged_batch(client, topic):
    assert client.list_offset(topic, 1).error_code == StorageFailed.code
