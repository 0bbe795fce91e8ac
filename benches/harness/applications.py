"""What Python applications do besides streaming, with confluent-kafka and aiokafka at their defaults.

Each application is a context manager that connects, and yields a `Run`. When it is left, it asks the broker
for all that the runs have counted, and raises RuntimeError if anything is missing.
"""

from __future__ import annotations

import asyncio
import json
import random
import time
import uuid
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager
from functools import cache, partial
from itertools import cycle, islice

from aiokafka import AIOKafkaProducer
from confluent_kafka import OFFSET_END, Consumer, KafkaError, KafkaException, Producer, TopicPartition

from tests.conformance.client import Client
from tests.shipped.connection import Connection

PARTITIONS, PATIENCE_S = 12, 60
EVENT_BYTES = 290
"""About the size of each of `events`."""
COMMITTERS, TRANSACTIONAL_PRODUCERS, WAITING_PRODUCERS = 8, 4, 20
EVENTS_OF_A_TRANSACTION = 20
QUEUED_EVENTS_MAX = 60_000
"""Below librdkafka's own limit, at which `produce` would raise."""
CODECS = ("none", "gzip", "snappy", "lz4", "zstd")
"""In the order of their numbers in a batch's attributes."""
_CODEC_BYTE, _CODEC_MASK = 22, 0b111

Run = Callable[[float], int]
"""Works for so many seconds, and returns how many units of its work the broker has confirmed."""
Application = Callable[[Connection, str], AbstractContextManager[Run]]
"""Takes a connection, and an empty topic of `PARTITIONS` partitions."""


@cache
def events() -> list[bytes]:
    """Orders as JSON. They compress as real ones do, because none repeats within a batch."""
    chance = random.Random(1)

    def line() -> dict[str, object]:
        sku = f"A-{chance.randrange(10_000)}"
        return {"sku": sku, "count": chance.randrange(10), "cents": chance.randrange(10_000)}

    def order() -> dict[str, object]:
        return {
            "id": str(uuid.UUID(bytes=chance.randbytes(16))),
            "type": "order.placed",
            "customer": chance.randrange(1_000_000),
            "lines": [line() for _ in range(4)],
        }

    return [json.dumps(order()).encode() for _ in range(4096)]


@contextmanager
def commits(connection: Connection, topic: str) -> Iterator[Run]:
    """The consumers of one group each commit one offset after another, and wait for every answer."""
    offsets = [0] * COMMITTERS

    def commit(index: int) -> None:
        offsets[index] += 1
        position = TopicPartition(topic, index, offsets[index])
        [answer] = consumers[index].commit(offsets=[position], asynchronous=False)
        if answer.error:
            raise KafkaException(answer.error)

    with ExitStack() as stack:
        consumers = [stack.enter_context(_consumer(connection, topic)) for _ in offsets]
        for index, consumer in enumerate(consumers):  # This waits for the coordinator.
            consumer.committed([TopicPartition(topic, index)], PATIENCE_S)
        yield partial(_on_threads, commit, COMMITTERS)
        _expect_committed(consumers[0], topic, offsets)


@contextmanager
def transactions(connection: Connection, topic: str) -> Iterator[Run]:
    """Each producer commits one transaction after another, with keyed events and a consumer's offset."""
    offsets = [0] * TRANSACTIONAL_PRODUCERS
    producers = [_producer(connection, transactional_id=f"{topic}-{index}") for index in range(len(offsets))]
    supplies = [cycle(events()[index :: len(offsets)]) for index in range(len(offsets))]

    def transact(index: int) -> None:
        producer = producers[index]
        offsets[index] += 1
        producer.begin_transaction()
        for event in islice(supplies[index], EVENTS_OF_A_TRANSACTION):
            producer.produce(topic, event, key=event[:20])
        position = TopicPartition(topic, index, offsets[index])
        producer.send_offsets_to_transaction([position], group, PATIENCE_S)
        producer.commit_transaction(PATIENCE_S)

    with _consumer(connection, topic, isolation_level="read_committed") as consumer:
        group = consumer.consumer_group_metadata()
        for index, producer in enumerate(producers):
            producer.list_topics(topic, PATIENCE_S)
            producer.init_transactions(PATIENCE_S)
            transact(index)
        yield partial(_on_threads, transact, len(producers))
        _expect_committed(consumer, topic, offsets)
        _read_from_the_start(consumer, topic, EVENTS_OF_A_TRANSACTION * sum(offsets))
    producers.clear()


@contextmanager
def web(connection: Connection, topic: str) -> Iterator[Run]:
    """aiokafka producers that each wait for every event, as the processes of a web application do."""
    supply, sent = cycle(events()), 0

    async def send_until(producer: AIOKafkaProducer, end: float) -> None:
        nonlocal sent
        while True:
            event = next(supply)
            await producer.send_and_wait(topic, event, key=event[:20])
            sent += 1
            if time.monotonic() >= end:
                return

    async def connect() -> AIOKafkaProducer:
        producer = AIOKafkaProducer(**connection.aiokafka(), acks="all")
        await producer.start()
        await send_until(producer, 0)
        return producer

    async def send_for(seconds: float) -> int:
        before, end = sent, time.monotonic() + seconds
        await asyncio.gather(*(send_until(producer, end) for producer in producers))
        return sent - before

    with asyncio.Runner() as runner:
        producers = [runner.run(connect()) for _ in range(WAITING_PRODUCERS)]
        try:
            yield lambda seconds: runner.run(send_for(seconds))
        finally:
            for producer in producers:
                runner.run(producer.stop())
    _expect(topic, "records", sum(_ends(connection, topic)), sent)


@contextmanager
def bulk(codec: str, connection: Connection, topic: str) -> Iterator[Run]:
    """One producer sends events without keys as fast as they go. If it compresses, it lingers 20 ms."""
    lingering = {} if codec == "none" else {"linger_ms": 20}
    producer, sent = _producer(connection, compression_type=codec, **lingering), 0

    def run(seconds: float) -> int:
        nonlocal sent
        before, end = sent, time.monotonic() + seconds
        while time.monotonic() < end:
            for event in events():
                producer.produce(topic, event)
            sent += len(events())
            while len(producer) > QUEUED_EVENTS_MAX:
                producer.poll(0.002)
        _flush(producer)
        return sent - before

    producer.list_topics(topic, PATIENCE_S)
    events()
    yield run
    ends = _ends(connection, topic)
    _expect(topic, "records", sum(ends), sent)
    if sent:  # librdkafka silently sends plain batches to a broker that seems to lack the codec.
        _expect(
            topic, "the codec", _codec_at(connection, topic, ends.index(max(ends)), max(ends) // 2), codec
        )


@contextmanager
def scripts(connection: Connection, topic: str) -> Iterator[Run]:
    """A new producer for each event, as a script has: TLS, SCRAM, metadata and one send."""
    sent = 0

    def send(_: int) -> None:
        nonlocal sent
        producer = _producer(connection)
        producer.list_topics(topic, PATIENCE_S)
        producer.produce(topic, events()[0], partition=0)
        _flush(producer)
        sent += 1

    send(0)
    yield partial(_on_threads, send, 1)
    _expect(topic, "records", sum(_ends(connection, topic)), sent)


def _on_threads(step: Callable[[int], None], threads: int, seconds: float) -> int:
    """Each thread repeats the step with its own index, at least once. Returns the steps of all."""
    end = time.monotonic() + seconds

    def repeat(index: int) -> int:
        steps = 0
        while not steps or time.monotonic() < end:
            step(index)
            steps += 1
        return steps

    with ThreadPoolExecutor(threads) as pool:
        return sum(pool.map(repeat, range(threads)))


def _producer(connection: Connection, **settings: object) -> Producer:
    """A record that is refused makes `poll` or `flush` raise. The others cost no call of Python."""

    def refused(error: KafkaError, _: object) -> None:
        raise KafkaException(error)

    reports = {"delivery.report.only.error": True, "on_delivery": refused}
    return Producer(connection.librdkafka(**settings) | reports)


def _flush(producer: Producer) -> None:
    if waiting := producer.flush(PATIENCE_S):
        raise RuntimeError(f"{waiting} records were not acknowledged")


def _consumer(connection: Connection, topic: str, **settings: object) -> AbstractContextManager[Consumer]:
    return closing(Consumer(connection.librdkafka(group_id=topic, enable_auto_commit=False, **settings)))


def _read_from_the_start(consumer: Consumer, topic: str, count: int) -> int:
    consumer.assign([TopicPartition(topic, index, 0) for index in range(PARTITIONS)])
    messages = consumer.consume(count, PATIENCE_S)
    consumer.unassign()
    _expect(topic, "records read", sum(not message.error() for message in messages), count)
    return count


def _ends(connection: Connection, topic: str) -> list[int]:
    with _consumer(connection, topic) as consumer:
        latest = [TopicPartition(topic, index, OFFSET_END) for index in range(PARTITIONS)]
        return [each.offset for each in consumer.offsets_for_times(latest, PATIENCE_S)]


def _codec_at(connection: Connection, topic: str, partition: int, offset: int) -> str:
    with Client(connection) as client:
        batch = client.fetch(topic, offset, partition=partition, partition_max_bytes=1).records
    return CODECS[bytes(batch)[_CODEC_BYTE] & _CODEC_MASK]


def _expect_committed(consumer: Consumer, topic: str, offsets: Sequence[int]) -> None:
    stored = consumer.committed([TopicPartition(topic, index) for index in range(len(offsets))], PATIENCE_S)
    _expect(topic, "committed offsets", [each.offset for each in stored], offsets)


def _expect(topic: str, what: str, found: object, counted: object) -> None:
    if found != counted:
        raise RuntimeError(f"{topic}: {what}: the broker has {found}, and should have {counted}")
