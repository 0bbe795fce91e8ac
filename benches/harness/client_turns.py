"""A program that measures one turn of a Python client for each line of its input.

The scenario `clients` starts one for each version of `rivven_client`, which `PYTHONPATH` selects. So it
imports nothing else of this repository.
"""

from __future__ import annotations

import asyncio
import gc
import inspect
import json
import sys
import time
import uuid
from collections.abc import Awaitable, Callable
from typing import Any

import confluent_kafka
from aiokafka import AIOKafkaConsumer, AIOKafkaProducer

import rivven_client
from rivven_client import Consumer, PipelinedClient, Producer, sync

WRITTEN, READ = "written", "read"
"""The topics. The second is filled once, so that all consumers read the same batches."""

VALUE = bytes(100)
BATCH = 1000
LINGER_MS = 5

WINDOW = 10_000
"""Records without an answer, for all producers that do not wait for each."""


class Clock:
    """Runs from the first answer to the last, without what connecting and closing take."""

    def __init__(self) -> None:
        self.wall_s = self.processor_s = 0.0

    def __enter__(self) -> None:
        gc.collect()
        self._began = time.perf_counter(), time.process_time()

    def __exit__(self, *_: object) -> None:
        self.wall_s = time.perf_counter() - self._began[0]
        self.processor_s = time.process_time() - self._began[1]


def _bare_producer(servers: str, linger_ms: int) -> confluent_kafka.Producer:
    settings = {"bootstrap.servers": servers, "linger.ms": linger_ms, "enable.idempotence": True}
    return confluent_kafka.Producer(settings)


def bare_sends(clock: Clock, servers: str, count: int, topic: str = WRITTEN) -> None:
    answered = 0

    def answer(error: Any, _: Any) -> None:
        nonlocal answered
        assert error is None
        answered += 1

    producer = _bare_producer(servers, LINGER_MS)
    producer.produce(topic, VALUE)
    producer.flush()
    with clock:
        for number in range(count):
            producer.produce(topic, VALUE, on_delivery=answer)
            producer.poll(0)
            while number - answered > WINDOW:
                producer.poll(0.01)
        producer.flush()
    assert answered == count


def bare_sends_and_waits(clock: Clock, servers: str, count: int) -> None:
    errors: list[Any] = []
    producer = _bare_producer(servers, linger_ms=0)
    producer.produce(WRITTEN, VALUE)
    producer.flush()
    with clock:
        for number in range(count):
            producer.produce(WRITTEN, VALUE, on_delivery=lambda error, _: errors.append(error))
            while len(errors) == number:
                producer.poll(1)
    assert errors == count * [None]


async def sends(clock: Clock, servers: str, count: int) -> None:
    async with Producer(linger_ms=LINGER_MS, servers=servers, tls=False) as producer:
        await producer.send(WRITTEN, VALUE)
        waiting: list[Awaitable[Any]] = []
        with clock:
            for _ in range(count):
                waiting.append(producer.send(WRITTEN, VALUE))
                if len(waiting) == WINDOW:
                    for future in waiting[: WINDOW // 2]:
                        await future
                    del waiting[: WINDOW // 2]
            for future in waiting:
                await future


def sends_and_waits(clock: Clock, servers: str, count: int) -> None:
    with sync.Producer(servers=servers, tls=False) as producer:
        producer.send(WRITTEN, VALUE)
        with clock:
            for _ in range(count):
                producer.send(WRITTEN, VALUE)


async def submits(clock: Clock, servers: str, count: int) -> None:
    async with PipelinedClient(linger_ms=LINGER_MS, in_flight=WINDOW, servers=servers, tls=False) as client:
        await client.submit(WRITTEN, VALUE)
        await client.drain()
        with clock:
            for _ in range(count):
                await client.submit(WRITTEN, VALUE)
            await client.drain()


async def aiokafka_sends(clock: Clock, servers: str, count: int) -> None:
    async with AIOKafkaProducer(
        bootstrap_servers=servers, linger_ms=LINGER_MS, enable_idempotence=True, max_batch_size=1_000_000
    ) as producer:
        await producer.send_and_wait(WRITTEN, VALUE)
        waiting: list[Awaitable[Any]] = []
        with clock:
            for _ in range(count):
                waiting.append(await producer.send(WRITTEN, VALUE))
                if len(waiting) == WINDOW:
                    for future in waiting[: WINDOW // 2]:
                        await future
                    del waiting[: WINDOW // 2]
            for future in waiting:
                await future


def _new_group() -> str:
    return uuid.uuid4().hex


def bare_consumes(clock: Clock, servers: str, count: int, batches: bool = False) -> None:
    consumer: Any = confluent_kafka.Consumer(
        {
            "bootstrap.servers": servers,
            "group.id": _new_group(),
            "auto.offset.reset": "earliest",
            "enable.auto.commit": False,
            "fetch.queue.backoff.ms": 10,  # as our consumer sets it
        }
    )
    consumer.subscribe([READ])
    assert consumer.poll(30) is not None
    size = 0
    with clock:
        while count > 0 and not batches:
            size += len(consumer.poll(30).value())
            count -= 1
        while count > 0:
            for message in consumer.consume(BATCH, 0.05):
                size += len(message.value())
                count -= 1
    consumer.close()


async def consumes(clock: Clock, servers: str, count: int) -> None:
    size = 0
    async with Consumer(READ, group=_new_group(), servers=servers, tls=False) as consumer:
        await anext(consumer)
        with clock:
            async for record in consumer:
                size += len(record.value or b"")
                count -= 1
                if not count:
                    break
        await consumer.commit()


def consumes_blocking(clock: Clock, servers: str, count: int) -> None:
    size = 0
    with sync.Consumer(READ, group=_new_group(), servers=servers, tls=False) as consumer:
        next(consumer)
        with clock:
            for record in consumer:
                size += len(record.value or b"")
                count -= 1
                if not count:
                    break
        consumer.commit()


async def consumes_batches(clock: Clock, servers: str, count: int) -> None:
    size = 0
    async with Consumer(READ, group=_new_group(), servers=servers, tls=False) as consumer:
        await anext(consumer)
        with clock:
            async for batch in consumer.batches(BATCH):
                for record in batch:
                    size += len(record.value or b"")
                    count -= 1
                if count <= 0:
                    break
        await consumer.commit()


async def aiokafka_consumes(clock: Clock, servers: str, count: int) -> None:
    size = 0
    async with AIOKafkaConsumer(
        READ,
        bootstrap_servers=servers,
        group_id=_new_group(),
        auto_offset_reset="earliest",
        enable_auto_commit=False,
    ) as consumer:
        await anext(consumer)
        with clock:
            async for record in consumer:
                size += len(record.value)
                count -= 1
                if not count:
                    break


def main() -> None:
    """Says where its client is from. Then answers each `[function, arguments]` with the clock's times."""
    print(rivven_client.__file__, flush=True)
    for line in sys.stdin:
        name, arguments = json.loads(line)
        turn: Callable[..., Any] = globals()[name]
        clock = Clock()
        if inspect.iscoroutinefunction(turn):
            asyncio.run(turn(clock, **arguments))
        else:
            turn(clock, **arguments)
        print(json.dumps([clock.wall_s, clock.processor_s]), flush=True)


if __name__ == "__main__":
    main()
