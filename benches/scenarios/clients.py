"""How fast Python programs produce and consume through `rivven_client`, beside confluent-kafka and aiokafka.

All three have the same settings and one answer for each record; they take turns within one run. Consuming
record by record is compared with confluent-kafka's `poll`, and consuming batches with its `consume`.
"""

from __future__ import annotations

import asyncio
import gc
import time
from collections.abc import Awaitable, Callable
from functools import partial
from statistics import median
from typing import Any

from benches.harness.report import Report
from rivven.testing import Broker
from rivven_client import Consumer, PipelinedClient, Producer

RECORDS, ROUNDS = 100_000, 5

WINDOW = 10_000
"""Records without an answer, for all of them."""

NOT_DURABLE = {"log.flush.interval.messages": 1_000_000}
"""The clients are compared, not the disk."""

Measured = tuple[float, float]
"""Records a second, and processor time of the program for each in µs."""


class Clock:
    """Runs from the first answer to the last, without what connecting and closing take."""

    def __init__(self, count: int) -> None:
        self._count = count
        self.measured: Measured = 0.0, 0.0

    def __enter__(self) -> None:
        gc.collect()
        self._began = time.perf_counter(), time.process_time()

    def __exit__(self, *_: object) -> None:
        wall, processor = time.perf_counter() - self._began[0], time.process_time() - self._began[1]
        self.measured = self._count / wall, processor / self._count * 1e6


def confluent_produces(broker: Broker, topic: str, value: bytes, count: int) -> Measured:
    from confluent_kafka import Producer as Raw

    answered = 0

    def answer(error: Any, _: Any) -> None:
        nonlocal answered
        assert error is None
        answered += 1

    producer = Raw(broker.settings_for("confluent") | {"linger.ms": 5, "enable.idempotence": True})
    producer.produce(topic, value)
    producer.flush()
    clock = Clock(count)
    with clock:
        for number in range(count):
            producer.produce(topic, value, on_delivery=answer)
            producer.poll(0)
            while number - answered > WINDOW:
                producer.poll(0.01)
        producer.flush()
    assert answered == count
    return clock.measured


def login(broker: Broker) -> dict[str, Any]:
    return {"servers": broker.bootstrap_servers, "tls": False}


async def sends(broker: Broker, topic: str, value: bytes, count: int) -> Measured:
    async with Producer(linger_ms=5, **login(broker)) as producer:
        await producer.send(topic, value)
        clock = Clock(count)
        waiting: list[Awaitable[Any]] = []
        with clock:
            for _ in range(count):
                waiting.append(producer.send(topic, value))
                if len(waiting) == WINDOW:
                    for future in waiting[: WINDOW // 2]:
                        await future
                    del waiting[: WINDOW // 2]
            for future in waiting:
                await future
        return clock.measured


async def submits(broker: Broker, topic: str, value: bytes, count: int) -> Measured:
    async with PipelinedClient(linger_ms=5, in_flight=WINDOW, **login(broker)) as client:
        await client.submit(topic, value)
        await client.drain()
        clock = Clock(count)
        with clock:
            for _ in range(count):
                await client.submit(topic, value)
            await client.drain()
        return clock.measured


async def aiokafka_sends(broker: Broker, topic: str, value: bytes, count: int) -> Measured:
    from aiokafka import AIOKafkaProducer

    settings = broker.settings_for("aiokafka") | {"linger_ms": 5, "enable_idempotence": True}
    async with AIOKafkaProducer(max_batch_size=1_000_000, **settings) as producer:
        await producer.send_and_wait(topic, value)
        clock = Clock(count)
        waiting: list[Awaitable[Any]] = []
        with clock:
            for _ in range(count):
                waiting.append(await producer.send(topic, value))
                if len(waiting) == WINDOW:
                    for future in waiting[: WINDOW // 2]:
                        await future
                    del waiting[: WINDOW // 2]
            for future in waiting:
                await future
        return clock.measured


def confluent_consumes(broker: Broker, topic: str, count: int, batches: bool) -> Measured:
    from confluent_kafka import Consumer as Raw

    consumer = Raw(
        broker.settings_for("confluent")
        | {"group.id": f"confluent-{batches}", "auto.offset.reset": "earliest", "enable.auto.commit": False}
        | {"fetch.queue.backoff.ms": 10}  # as our consumer sets it
    )
    consumer.subscribe([topic])
    assert consumer.poll(30) is not None
    clock = Clock(count)
    size = 0
    with clock:
        while count > 0 and not batches:
            size += len(consumer.poll(30).value())
            count -= 1
        while count > 0:
            for message in consumer.consume(1000, 0.05):
                size += len(message.value())
                count -= 1
    consumer.close()
    return clock.measured


async def consumes(broker: Broker, topic: str, count: int) -> Measured:
    size = 0
    async with Consumer(topic, group="ours", commit="manual", **login(broker)) as consumer:
        await anext(consumer)
        clock = Clock(count)
        with clock:
            async for record in consumer:
                size += len(record.value or b"")
                count -= 1
                if not count:
                    break
        return clock.measured


async def consumes_batches(broker: Broker, topic: str, count: int) -> Measured:
    size = 0
    async with Consumer(topic, group="batches", commit="manual", **login(broker)) as consumer:
        await anext(consumer)
        clock = Clock(count)
        with clock:
            async for batch in consumer.batches(1000):
                for record in batch:
                    size += len(record.value or b"")
                    count -= 1
                if count <= 0:
                    break
        return clock.measured


async def aiokafka_consumes(broker: Broker, topic: str, count: int) -> Measured:
    from aiokafka import AIOKafkaConsumer

    settings = broker.settings_for("aiokafka") | {"auto_offset_reset": "earliest"}
    size = 0
    async with AIOKafkaConsumer(topic, group_id="aiokafka", enable_auto_commit=False, **settings) as consumer:
        await anext(consumer)
        clock = Clock(count)
        with clock:
            async for record in consumer:
                size += len(record.value)
                count -= 1
                if not count:
                    break
        return clock.measured


def compare(size: int, count: int, rounds: int) -> dict[str, list[Measured]]:
    """Each client `rounds` times, in turns; producers first, since nobody reads what is not there."""
    value = bytes(size)
    found: dict[str, list[Measured]] = {}
    for number in range(rounds):
        with Broker(topics=["t"], settings=NOT_DURABLE) as broker:
            writing: dict[str, Callable[[], Measured]] = {
                "confluent-kafka produces": partial(confluent_produces, broker, "t", value, count),
                "Producer.send": lambda: asyncio.run(sends(broker, "t", value, count)),
                "PipelinedClient.submit": lambda: asyncio.run(submits(broker, "t", value, count)),
                "aiokafka sends": lambda: asyncio.run(aiokafka_sends(broker, "t", value, count)),
            }
            reading: dict[str, Callable[[], Measured]] = {
                "confluent-kafka polls": partial(confluent_consumes, broker, "t", 4 * count, False),
                "confluent-kafka consumes batches": partial(confluent_consumes, broker, "t", 4 * count, True),
                "Consumer.batches": lambda: asyncio.run(consumes_batches(broker, "t", 4 * count)),
                "Consumer": lambda: asyncio.run(consumes(broker, "t", 4 * count)),
                "aiokafka consumes": lambda: asyncio.run(aiokafka_consumes(broker, "t", 4 * count)),
            }
            for runs in (writing, reading):
                for name in sorted(runs, reverse=number % 2 == 1):
                    found.setdefault(name, []).append(runs[name]())
    return found


def run(report: Report) -> None:
    """Medians of rounds, and what each client reaches of confluent-kafka's rate."""
    for size in (100, 1024):
        found = compare(size, RECORDS, ROUNDS)
        for name, measured in found.items():
            rate = median(rate for rate, _ in measured)
            report.add("python clients", name, f"{size} B", rate, "records/s")
            report.add("python clients", name, f"{size} B", median(cost for _, cost in measured), "us/record")
        for peer, ours in (
            ("confluent-kafka produces", "Producer.send"),
            ("confluent-kafka produces", "PipelinedClient.submit"),
            ("confluent-kafka polls", "Consumer"),
            ("confluent-kafka consumes batches", "Consumer.batches"),
        ):
            ratio = median(mine[0] / its[0] for its, mine in zip(found[peer], found[ours], strict=True))
            report.add("python clients", ours, f"{size} B, of confluent-kafka", 100 * ratio, "%")
        for peer, ours in (
            ("aiokafka sends", "Producer.send"),
            ("aiokafka sends", "confluent-kafka produces"),  # `send` adds its work to this call.
            ("aiokafka consumes", "Consumer"),
        ):
            ratio = median(mine[0] / its[0] for its, mine in zip(found[peer], found[ours], strict=True))
            report.add("python clients", ours, f"{size} B, of aiokafka", ratio, "times")
