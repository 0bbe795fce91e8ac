"""The files of a broker with encryption at rest, after mixed writes, compaction and a restart.

These tests know only the protocol and the stored formats, so they also cover future write paths.
"""

import pytest
from confluent_kafka import Producer

from rivven.protocol.api import ApiKey
from tests.cluster.served import write
from tests.conformance.client import Client, batch, produce_request
from tests.conformance.encrypted import EncryptedUse, encryption, key_directory
from tests.promises.ciphertexts import ciphertexts, kinds_with_a_repeated_nonce
from tests.shipped import erasures
from tests.shipped.broker import ShippedBroker
from tests.shipped.cluster import ShippedCluster
from tests.shipped.on_disk import contents
from tests.shipped.records_http import RecordsHttp
from tests.shipped.tenants import api_of

SECRET = b"plaintext-canary"
OUTDATED = SECRET + b" that compaction removes"
CONTROL = b"in-an-unencrypted-topic"
PARTITIONS = 8


def write_in_every_way(broker):
    """Each call writes the same bytes, so a nonce that a restart repeats meets another position."""
    with Client(broker.connection()) as client:
        small, large = batch(SECRET, keys=[SECRET]), batch(SECRET * 5000)
        for topic in ("synced", "unsynced", "append-time"):
            wide = produce_request(topic, *[small] * PARTITIONS)
            single, queued = produce_request(topic, small), produce_request(topic, large)
            for request in (wide, wide, wide, single, single):
                produce_at_once(client, [request])
            produce_at_once(client, [queued, *[single] * 6, queued, wide])
        client.produced("unencrypted", CONTROL)
        assert client.commit("group", "synced", 1, SECRET.decode()) == 0
    with RecordsHttp(broker) as http:
        assert http.post_batch("synced", SECRET, SECRET).status == 200


def produce_at_once(client, requests):
    sent = [client.send(ApiKey.PRODUCE, 9, request) for request in requests]
    for correlation in sent:
        [topic] = client.receive(ApiKey.PRODUCE, 9, correlation).responses
        assert {partition.error_code for partition in topic.partition_responses} == {0}


def write_updates(client):
    """Each batch keeps one record and loses one, so the cleaner encrypts new bytes."""
    client.produced("compacted", OUTDATED, keys=[SECRET])
    for number in range(12):
        client.produced("compacted", SECRET * 10, SECRET, keys=[SECRET, b"%d" % number])


def order_an_erasure(broker, client):
    """The other records must stay encrypted, although the topic no longer encrypts new ones."""
    client.create_topic("erased", **erasures.ERASABLE)
    for value in (SECRET, erasures.CANARY, SECRET):
        client.produced("erased", SECRET, value)
    EncryptedUse(broker).alter("erased", "encryption.enabled", "false")
    api = api_of(broker)
    erasures.let_erase(api, broker.admin.user)
    erasures.order_erasure(api, erasures.searched(client, "erased"))


def write_a_transaction(broker):
    producer = Producer(broker.connection().librdkafka(transactional_id="writer", retry_backoff_ms=10))
    producer.list_topics("synced", 60)
    producer.init_transactions(60)
    producer.begin_transaction()
    producer.produce("synced", SECRET, SECRET, headers={SECRET.decode(): SECRET})
    producer.commit_transaction(60)


def read_files(broker):
    """The write-ahead log's files are mostly zeros, which are left out."""
    return [
        (path, content.replace(bytes(1 << 16), b""))
        for path, content in contents(broker.data, key_directory(broker))
    ]


@pytest.fixture(scope="module")
def stored(tmp_path_factory):
    """The files of the running and of the stopped broker, and the credentials that it was given."""
    broker = ShippedBroker(
        tmp_path_factory.mktemp("encrypted"),
        settings={"log.cleaner.backoff.ms": 20, **erasures.NO_WAIT},
        extra={"storage": encryption(), "rest": {"enabled": True}},
    )
    with broker.unharmed():
        with Client(broker.connection()) as client:
            client.create_topic("synced", PARTITIONS)
            client.create_topic("unsynced", PARTITIONS, flush_messages="1000000")
            client.create_topic("append-time", PARTITIONS, message_timestamp_type="LogAppendTime")
            client.create_topic("unencrypted", encryption_enabled="false")
            client.create_topic(
                "compacted", cleanup_policy="compact", segment_bytes="2000", min_cleanable_dirty_ratio="0"
            )
            write_updates(client)
        verifier = EncryptedUse(broker).store_verifier("alice")
        write_in_every_way(broker)
        files = read_files(broker)
        broker.restart()
        with Client(broker.connection()) as client:
            order_an_erasure(broker, client)  # It also saves the checkpoint for which the cleaner waits.
            write_in_every_way(broker)
            write_a_transaction(broker)
            broker.until(lambda: OUTDATED not in client.values("compacted"))
            broker.until(lambda: erasures.CANARY not in client.values("erased"))
    return files + read_files(broker), verifier


def test_no_file_holds_plaintext(stored):
    files, verifier = stored
    assert any(CONTROL in content for _, content in files), "the search finds what is not encrypted"
    for text in (SECRET, *verifier, b"PRIVATE KEY"):
        assert [path for path, content in files if text in content] == [], text
    assert {path.name for path, _ in files if path.suffix == ".key"} == {"encryption.key"}


def test_every_segment_is_encrypted_also_those_of_internal_topics(stored):
    files, _ = stored
    segments = [content for path, content in files if path.match("partitions/*/*.log") and content]
    assert {content[:4] for content in segments if CONTROL not in content} == {b"RVNS"}


def test_no_nonce_is_used_twice_for_different_bytes(stored):
    files, _ = stored
    found = {item for path, content in files for item in ciphertexts(path.name, content)}
    kinds = {"batch", "data key", "topic key", "metadata key", "journal key", "journal frame", "secret"}
    assert {kind for kind, _ in found} == kinds
    assert kinds_with_a_repeated_nonce(found) == set()


@pytest.mark.cluster
def test_followers_and_the_raft_journal_are_encrypted_too(tmp_path):
    with ShippedCluster(tmp_path, 2, extra={"storage": encryption()}) as cluster:
        topic = cluster.create_topic(replicas=[[1, 2]], min_insync_replicas="2")
        for _ in range(3):
            write(cluster, topic, SECRET)
        files = read_files(cluster[1]) + read_files(cluster[2])
    assert [path for path, content in files if SECRET in content] == []
    assert [content[:5] for path, content in files if path.name == "quorum.journal"] == [b"RVNJ\2"] * 2
    found = {item for path, content in files for item in ciphertexts(path.name, content)}
    assert sum(kind == "batch" for kind, _ in found) >= 6
    assert kinds_with_a_repeated_nonce(found) == set()
