"""confluent-kafka, the newest librdkafka: the client most users have."""

from __future__ import annotations

import logging
import re
import threading
import time
from collections.abc import Callable

import pytest
from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicPartition

from tests.interop.disk import codecs_on_disk
from tests.interop.groups import SIZES, settle
from tests.interop.reference import Reference
from tests.interop.samples import CODECS, samples
from tests.interop.with_confluent import consume, produce, subscriber
from tests.shipped.broker import ShippedBroker
from tests.shipped.connection import Connection

PARTITIONS = 6


def settled(members: list[Consumer]) -> list[list[int]]:
    def owned() -> list[list[int]]:
        for member in members:
            member.poll(0.02)
        return [[row.partition for row in member.assignment()] for member in members]

    return settle(owned, PARTITIONS)


@pytest.mark.parametrize("codec", CODECS)
def test_confluent_kafka_consumes_the_records_it_produced(
    user: Connection, broker: ShippedBroker, reference: Reference, topic: str, codec: str
) -> None:
    sent = samples(corner_cases=True)
    offsets = produce(user, topic, sent, compression_type=codec, linger_ms=50)
    assert offsets == list(range(len(sent)))
    consumer = subscriber(user, topic, topic, check_crcs=True)
    assert consume(consumer, len(sent)) == sent
    consumer.close()
    assert codecs_on_disk(broker.data, reference.topic_id(topic)) == {codec}


@pytest.mark.parametrize("mechanism", ["SCRAM-SHA-256", "SCRAM-SHA-512"])
def test_confluent_kafka_logs_in_with_both_sasl_mechanisms(
    user: Connection, topic: str, mechanism: str
) -> None:
    assert produce(user, topic, samples(1), sasl_mechanism=mechanism) == [0]


@pytest.mark.medium
@pytest.mark.parametrize("assignor", ["range", "roundrobin", "cooperative-sticky"])
@pytest.mark.nightly_variants
def test_confluent_kafka_group_rebalances_when_members_join_and_leave(
    user: Connection, make_topic: Callable[..., str], assignor: str
) -> None:
    topic = make_topic(PARTITIONS)
    members: list[Consumer] = []
    for size in SIZES:
        while len(members) < size:
            members.append(subscriber(user, topic, topic, partition_assignment_strategy=assignor))
        while len(members) > size:
            members.pop().close()
        settled(members)
    for member in members:
        member.close()


@pytest.mark.medium
def test_static_group_member_gets_its_partitions_back_after_a_restart(
    user: Connection, make_topic: Callable[..., str]
) -> None:
    topic = make_topic(PARTITIONS)
    names = ["first", "second"]
    members = [subscriber(user, topic, topic, group_instance_id=name) for name in names]
    before = settled(members)
    members[0].close()  # a static member does not leave the group when it closes
    members[0] = subscriber(user, topic, topic, group_instance_id=names[0])
    assert settled(members) == before
    for member in members:
        member.close()


@pytest.mark.medium
def test_confluent_kafka_commit_keeps_its_metadata_and_consumer_resumes_there(
    user: Connection, topic: str
) -> None:
    produce(user, topic, samples(10))
    consumer = subscriber(user, topic, topic, enable_auto_commit=False)
    first = consume(consumer, 4)
    assert first == samples(10)[:4]
    consumer.commit(
        offsets=[TopicPartition(topic, 0, 4, metadata="half way", leader_epoch=0)], asynchronous=False
    )
    consumer.close()
    consumer = subscriber(user, topic, topic)
    [committed] = consumer.committed([TopicPartition(topic, 0)], 10)
    assert (committed.offset, committed.metadata) == (4, "half way")
    assert consume(consumer, 6) == samples(10)[4:]
    consumer.close()


def test_confluent_kafka_finds_offsets_by_timestamp(user: Connection, topic: str) -> None:
    rows = samples(20)
    produce(user, topic, rows, linger_ms=100)  # one batch: the answer is inside it
    consumer = Consumer(user.librdkafka(group_id=topic))
    [found] = consumer.offsets_for_times([TopicPartition(topic, 0, rows[7].timestamp)], 10)
    [none] = consumer.offsets_for_times([TopicPartition(topic, 0, rows[-1].timestamp + 1)], 10)
    consumer.close()
    assert found.offset == 7
    assert none.offset == -1  # OFFSET_END: no record is that late


@pytest.mark.medium
def test_confluent_kafka_read_committed_reads_all_non_transactional_records(
    user: Connection, topic: str
) -> None:
    produce(user, topic, samples(5))
    consumer = subscriber(user, topic, topic, isolation_level="read_committed")
    assert consume(consumer, 5) == samples(5)
    consumer.close()


@pytest.mark.slow
def test_confluent_kafka_idempotent_producer_writes_each_record_once_across_a_restart(
    own_broker: ShippedBroker,
) -> None:
    reference = Reference(own_broker.connection())
    topic = reference.create_topic("steady")
    count, restarted_at = 2000, 600
    errors: list[KafkaError] = []
    sent = threading.Event()
    settings = {"enable_idempotence": True, "linger_ms": 2, "delivery_timeout_ms": 60_000}
    producer = Producer(own_broker.connection().librdkafka(**settings) | {"retry.backoff.ms": 50})

    def send() -> None:
        for index in range(count):
            producer.produce(
                topic,
                str(index).encode(),
                partition=0,
                on_delivery=lambda error, _: errors.append(error) if error else None,
            )
            producer.poll(0.001)
            if index == restarted_at:
                sent.set()
        assert producer.flush(60) == 0

    sender = threading.Thread(target=send)
    sender.start()
    assert sent.wait(30)
    own_broker.restart()
    sender.join(90)
    assert not sender.is_alive() and not errors
    assert [row.value for row in reference.read(topic)] == [str(index).encode() for index in range(count)]


def test_confluent_kafka_with_a_wrong_password_is_refused(wrong_password: Connection) -> None:
    seen: list[KafkaError] = []
    producer = Producer(wrong_password.librdkafka() | {"error_cb": seen.append})
    deadline = time.monotonic() + 15
    while time.monotonic() < deadline and not any(row.code() == KafkaError._AUTHENTICATION for row in seen):
        producer.poll(0.1)
    texts = " ".join(str(row) for row in seen)
    assert any(row.code() == KafkaError._AUTHENTICATION for row in seen), texts
    assert "alice" not in texts  # the answer is the same for users who exist and users who do not


@pytest.mark.medium
def test_confluent_kafka_with_a_wrong_ca_fails_to_connect(wrong_ca: Connection) -> None:
    seen: list[KafkaError] = []
    producer = Producer(wrong_ca.librdkafka() | {"error_cb": seen.append})
    deadline = time.monotonic() + 15
    while time.monotonic() < deadline and not any(row.code() == KafkaError._SSL for row in seen):
        producer.poll(0.1)
    assert any(row.code() == KafkaError._SSL for row in seen), seen


def test_confluent_kafka_gets_an_authorization_error_for_a_denied_topic(
    user: Connection, secret_topic: str
) -> None:
    with pytest.raises(KafkaException) as caught:
        produce(user, secret_topic, samples(1))
    assert caught.value.args[0].code() == KafkaError.TOPIC_AUTHORIZATION_FAILED


def test_confluent_kafka_gets_an_authorization_error_for_a_denied_group(user: Connection, topic: str) -> None:
    consumer = subscriber(user, "closed-group", topic)
    with pytest.raises(KafkaException) as caught:
        consume(consumer, 1)
    consumer.close()
    assert caught.value.args[0].code() == KafkaError.GROUP_AUTHORIZATION_FAILED


@pytest.mark.medium
def test_confluent_kafka_fetches_topics_by_topic_id(user: Connection, topic: str) -> None:
    """By this client's own account of what it sends."""
    lines: list[str] = []
    log = logging.Logger("librdkafka")
    log.addFilter(lambda record: lines.append(record.getMessage()) is None)
    sent = samples()
    produce(user, topic, sent)
    consumer = subscriber(user, topic, topic, debug="protocol", logger=log)
    try:
        assert consume(consumer, len(sent)) == sent
    finally:
        consumer.close()
    versions = {int(found) for line in lines for found in re.findall(r"Sent FetchRequest \(v(\d+)", line)}
    assert versions and min(versions) >= 13, lines
