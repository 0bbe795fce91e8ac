"""What a broker deletes under its prefix on SeaweedFS, and what it never touches."""

from uuid import uuid4

import pytest

from rivven.errors import ErrorCode
from tests.conformance.client import Client
from tests.features.tiered_storage.tiered import QUICK, TIERED, consume, delete_records, produce, segments
from tests.shipped.broker import ShippedBroker

pytestmark = pytest.mark.slow

VALUES = [b"%04d" % number * 100 for number in range(150)]


def broker_on(remote, folder):
    storage = {"storage": {"remote": remote}}
    return ShippedBroker(folder, settings=QUICK, protocols=("sasl_plaintext",), extra=storage)


def alerts(broker, reason):
    return broker.metric(f'rivven_remote_faults{{reason="{reason}"')


def uploaded_topic(broker):
    connection = broker.connection("sasl_plaintext")
    with Client(connection) as client:
        topic = client.create_topic(**TIERED)
        topic_id = client.topic_id(topic)
    produce(connection, topic, VALUES)
    broker.until(lambda: len(segments(broker, topic_id)) == 1)
    return topic, topic_id


def test_lost_bucket_manifest_is_not_recreated_and_cleanup_removes_only_objects_of_deleted_topics(
    tmp_path, seaweed
):
    remote = seaweed.settings()
    stranger = f"{remote['prefix']}{uuid4()}/0/head"
    seaweed.write(stranger, b"of nobody")
    with broker_on(remote, tmp_path) as broker:
        topic, topic_id = uploaded_topic(broker)
        folder = f"{remote['prefix']}{topic_id}/"
        broker.until(lambda: alerts(broker, "unknown_topic") == 1)
        broker.stop()
        seaweed.delete(f"{folder}0/head")
        pieces = seaweed.keys(folder)

        broker.start()
        broker.until(lambda: "the manifest's head is missing, but the local log begins at" in broker.logged())
        broker.until(lambda: alerts(broker, "missing_object") == 1)
        with Client(broker.connection("sasl_plaintext")) as client:
            assert client.fetch(topic, 0).error_code == ErrorCode.KAFKA_STORAGE_ERROR
            assert seaweed.keys(folder) == pieces
            [base] = segments(broker, topic_id)
            assert delete_records(client, topic, base).low_watermark == base
            broker.until(lambda: alerts(broker, "missing_object") == 0)
            assert client.delete_topic(topic) == 0
        broker.until(lambda: not seaweed.keys(folder))
    assert seaweed.read(stranger) == b"of nobody"


def test_broker_leaves_the_bucket_prefix_of_another_cluster_untouched(tmp_path, seaweed):
    remote = seaweed.settings()
    leftover = f"{remote['prefix']}{uuid4()}/0/head"
    seaweed.write(f"{remote['prefix']}owner", b'{"cluster_id": "theirs", "generation": 0, "version": 1}')
    seaweed.write(leftover, b"theirs")
    before = seaweed.keys(remote["prefix"])
    with broker_on(remote, tmp_path) as broker:
        connection = broker.connection("sasl_plaintext")
        with Client(connection) as client:
            topic = client.create_topic(**TIERED)
        produce(connection, topic, VALUES)
        broker.until(lambda: alerts(broker, "foreign_prefix") == 1)
        broker.until(lambda: "belongs to the cluster 'theirs', so nothing is written" in broker.logged())
        assert consume(connection, topic) == {0: list(enumerate(VALUES))}
    assert seaweed.keys(remote["prefix"]) == before
