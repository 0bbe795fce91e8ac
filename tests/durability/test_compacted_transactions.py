"""The shipped broker compacts an encrypted topic with transactions, and a stock consumer reads the result."""

import json

import pytest

from tests.conformance.client import Client
from tests.conformance.fetch_promises import delete_records
from tests.conformance.transactional import Transactional
from tests.durability.transacting import SETTINGS, read_by_librdkafka
from tests.shipped.broker import RIVVEN, ShippedBroker
from tests.shipped.command import execute
from tests.shipped.waiting import until

pytestmark = [pytest.mark.durability, pytest.mark.slow]


def test_compaction_removes_aborted_records_and_an_open_transaction_supersedes_nothing(tmp_path):
    with ShippedBroker(
        tmp_path, settings=SETTINGS, extra={"storage": {"encryption": {"enabled": True}}}
    ) as broker:
        with Client(broker.connection()) as client:
            topic = client.create_topic(
                cleanup_policy="compact", segment_bytes="1024", min_cleanable_dirty_ratio="0"
            )
            directory = broker.data / "partitions" / f"{client.topic_id(topic)}-0"
            old, kept, aborted, pending = (bytes([letter]) * 1000 for letter in b"okap")
            producer = Transactional(client)
            assert not producer.init()
            for value in (old, kept, aborted):
                assert not producer.send(topic, value) and not producer.end(value != aborted)
            assert not producer.send(topic, pending) and not producer.send(topic, pending)
            other = client.create_topic()

            def compacted():
                # Compaction waits for a checkpoint, and a deletion of records writes one at once.
                client.produced(other, b"x")
                delete_records(client, other, -1)
                return not {old, aborted} & set(client.values(topic))

            until(compacted)
        broker.kill()
        broker.start()
        assert read_by_librdkafka(broker.connection(), [topic]) == {topic: [kept]}
    dumped = execute([RIVVEN, "log", "dump", "-o", "json", *sorted(directory.glob("*.log"))]).stdout
    markers = {row["base_offset"]: row.get("marker") for row in map(json.loads, dumped.splitlines())}
    assert (markers[3], markers[5]) == ("commit", "abort")
