"""Calls of the Python client that wait for the broker each time: confirmed sends, jobs and the cache."""

from __future__ import annotations

import asyncio
from datetime import timedelta
from functools import cache, partial

from benches.features import inputs
from benches.features.inputs import JSON
from benches.features.rows import Peer, Row
from benches.features.sdk import bare_producer
from benches.features.testbed import WAIT_SECONDS_MAX, Testbed, require
from rivven_client import Worker, sync
from tests.shipped.tenants import admin_of


def _confirmed_sends(testbed: Testbed, count: int) -> float:
    values = inputs.lines(JSON, count)
    with testbed.sink(JSON, count, partitions=1) as topic, testbed.meter() as meter:
        producer = bare_producer(testbed, topic, 0)
        for value in values:
            producer.produce(topic, value)
            producer.flush(WAIT_SECONDS_MAX)
        del producer  # That closes it.
    return meter.seconds


def _send(kind: type[sync.Producer | sync.ResilientClient], testbed: Testbed, count: int) -> float:
    values = inputs.lines(JSON, count)
    with (
        testbed.sink(JSON, count, partitions=1) as topic,
        testbed.meter() as meter,
        kind(**testbed.login) as client,
    ):
        for value in values:
            client.send(topic, value)
    return meter.seconds


def _queue(testbed: Testbed, count: int) -> str:
    name = testbed.new_name("queue")
    testbed.execute(*testbed.rivven, "queue", "create", name, "--partitions", 1)
    testbed.execute(*testbed.kcat, "-P", "-t", name, stdin=testbed.file(JSON, count))
    return name


def _threads(slots: int, testbed: Testbed, count: int) -> float:
    def handle(job: object) -> None:
        done.append(job)
        if len(done) >= count:
            worker.stop()

    queue, done = _queue(testbed, count), []
    with testbed.meter() as meter:
        worker = sync.Worker(queue, group=queue, handler=handle, concurrency=slots, **testbed.login)
        worker.run()
    require(len(done) == count, f"{len(done)} jobs")
    return meter.seconds


def _tasks(testbed: Testbed, count: int) -> float:
    async def handle(job: object) -> None:
        done.append(job)
        if len(done) >= count:
            worker.stop()

    queue, done = _queue(testbed, count), []
    with testbed.meter() as meter:
        worker = Worker(queue, group=queue, handler=handle, **testbed.login)
        asyncio.run(worker.run())
    require(len(done) == count, f"{len(done)} jobs")
    return meter.seconds


@cache
def _cache(testbed: Testbed) -> str:
    with admin_of(testbed.broker) as admin:
        admin.create_cache("orders", timedelta(hours=1))
    return "orders"


def _put(testbed: Testbed, count: int) -> float:
    name, values = _cache(testbed), inputs.lines(JSON, count)
    with testbed.meter() as meter, sync.Cache(name, **testbed.login) as entries:
        for number, value in enumerate(values):
            entries.put(str(number), value)
    return meter.seconds


_put_once = cache(_put)


def _get(testbed: Testbed, count: int) -> float:
    _put_once(testbed, count)
    with testbed.meter() as meter, sync.Cache(_cache(testbed), **testbed.login) as entries:
        values = [entries.get(str(number)) for number in range(count)]
    require(values == inputs.lines(JSON, count), "the cached values")
    return meter.seconds


_SENDING = Peer("a confirmed send", _confirmed_sends, 600)
_row = partial(Row, interface="SDK", peer=_SENDING, large=600, unit="calls")
_jobs = partial(_row, large=500, unit="jobs")

ROWS = [
    _row("sdk-confirmed", title="`sync.Producer.send`", work=partial(_send, sync.Producer)),
    _row("sdk-resilient", title="`sync.ResilientClient.send`", work=partial(_send, sync.ResilientClient)),
    _jobs("jobs-one-slot", title="`sync.Worker`, one slot", work=partial(_threads, 1), target=5),
    _jobs("jobs-asyncio", title="asyncio `Worker`, one slot", work=_tasks, target=5),
    _jobs("jobs-sixteen-slots", title="`sync.Worker`, 16 slots", work=partial(_threads, 16), large=5_000),
    _row("cache-put", title="`sync.Cache.put`", work=_put),
    _row("cache-get", title="`sync.Cache.get`", work=_get),
]
