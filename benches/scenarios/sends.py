"""Confirmed sends to a queue beside bare confluent-kafka: one by one, from sixteen threads, and in bursts.

Every side is idempotent and waits for the sync. Ours have their defaults unless a row says otherwise.
"""

from __future__ import annotations

import asyncio
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from statistics import median
from typing import Any

import confluent_kafka

from benches.harness.brokers import Rivven
from benches.harness.measures import in_turns
from benches.harness.report import Report
from rivven_client import Producer, sync

GROUP = "confirmed sends"
TOPIC, PARTITIONS = "jobs", 3
VALUE = 100 * b"x"
ROUNDS = 5
THREADS = 16
TASKS = 100
BURST = 5000

Login = dict[str, Any]


def measure(report: Report, directory: Path, seconds: float) -> None:
    """Each of the 50 turns takes a third of `seconds`."""
    broker = Rivven(directory).start()
    try:
        broker.make_topic(TOPIC, PARTITIONS, {})
        login = {"servers": broker.connection("plaintext").bootstrap, "tls": False}
        _one_by_one(report, login, seconds / 3)
        _from_threads(report, login, seconds / 3)
        _in_bursts(report, login, seconds / 3)
    finally:
        broker.stop()


def _one_by_one(report: Report, login: Login, seconds: float) -> None:
    bare = _bare(login, linger_ms=0)

    def send_bare() -> None:
        errors = []
        bare.produce(TOPIC, VALUE, on_delivery=lambda error, _: errors.append(error))
        while not errors:
            bare.poll(1)
        assert errors == [None], errors

    def milliseconds(send: Callable[[], object]) -> float:
        return 1000 / _rate(send, seconds)

    with sync.Producer(**login) as producer:
        send = partial(producer.send, TOPIC, VALUE)
        pair = in_turns(ROUNDS, partial(milliseconds, send_bare), partial(milliseconds, send))
    case = "one confirmed send"
    report.add(GROUP, "bare, no linger", case, median(pair.first), "ms")
    report.add(GROUP, "`sync.Producer`", case, median(pair.second), "ms")
    report.add(GROUP, "the second to the first", case, pair.ratio(), "x")


def _from_threads(report: Report, login: Login, seconds: float) -> None:
    bare = _bare(login, linger_ms=0)

    def send_bare() -> None:
        confirmed, errors = threading.Event(), []

        def delivered(error: object, _message: object) -> None:
            errors.append(error)
            confirmed.set()

        bare.produce(TOPIC, VALUE, on_delivery=delivered)
        confirmed.wait()
        assert errors == [None], errors

    def rate_of_all(send: Callable[[], object]) -> float:
        with ThreadPoolExecutor(THREADS) as threads:
            return sum(threads.map(_rate, THREADS * [send], THREADS * [seconds]))

    with sync.Producer(**login) as producer, _polled(bare):
        send = partial(producer.send, TOPIC, VALUE)
        pair = in_turns(ROUNDS, partial(rate_of_all, send_bare), partial(rate_of_all, send))
    case = f"{THREADS} threads that each wait"
    report.add(GROUP, "bare, no linger", case, median(pair.first), "/s")
    report.add(GROUP, "`sync.Producer`", case, median(pair.second), "/s")
    report.add(GROUP, "the second to the first", case, pair.ratio(), "x")


def _in_bursts(report: Report, login: Login, seconds: float) -> None:
    """The asyncio producer does not linger by default. These rows show what that costs a burst."""
    bare = _bare(login, linger_ms=1)

    def bare_burst() -> None:
        errors = []
        for _ in range(BURST):
            bare.produce(TOPIC, VALUE, on_delivery=lambda error, _: errors.append(error))
        bare.flush()
        assert errors == BURST * [None]

    async def at_once(producer: Producer) -> None:
        await asyncio.gather(*[producer.send(TOPIC, VALUE) for _ in range(BURST)])

    async def from_tasks(producer: Producer) -> None:
        async def task() -> None:
            for _ in range(BURST // TASKS):
                await producer.send(TOPIC, VALUE)

        await asyncio.gather(*[task() for _ in range(TASKS)])

    def rate(burst: Callable[[Producer], Any], producer: Producer) -> float:
        return BURST * _rate(lambda: runner.run(burst(producer)), seconds)

    at_once_case = f"bursts of {BURST:,}"
    default, lingering = Producer(**login), Producer(linger_ms=1, **login)
    with asyncio.Runner() as runner:
        pair = in_turns(ROUNDS, lambda: BURST * _rate(bare_burst, seconds), partial(rate, at_once, default))
        report.add(GROUP, "bare, 1 ms of linger", at_once_case, median(pair.first), "/s")
        report.add(GROUP, "`Producer`", at_once_case, median(pair.second), "/s")
        report.add(GROUP, "the second to the first", at_once_case, pair.ratio(), "x")
        for case, burst in ((at_once_case, at_once), (f"{TASKS} tasks that each wait", from_tasks)):
            pair = in_turns(ROUNDS, partial(rate, burst, lingering), partial(rate, burst, default))
            report.add(GROUP, "`Producer(linger_ms=1)`", case, median(pair.first), "/s")
            report.add(GROUP, "`Producer()` to that", case, pair.ratio(), "x")
        runner.run(default.close())
        runner.run(lingering.close())


def _bare(login: Login, linger_ms: int) -> confluent_kafka.Producer:
    settings = {"bootstrap.servers": login["servers"], "enable.idempotence": True, "linger.ms": linger_ms}
    return confluent_kafka.Producer(settings)


@contextmanager
def _polled(bare: confluent_kafka.Producer) -> Iterator[None]:
    """Serves the delivery reports on a thread, as programs with a bare producer do."""
    over = threading.Event()

    def poll() -> None:
        while not over.is_set():
            bare.poll(0.1)

    thread = threading.Thread(target=poll)
    thread.start()
    try:
        yield
    finally:
        over.set()
        thread.join()


def _rate(call: Callable[[], object], seconds: float) -> float:
    """Calls a second. The first call may have to connect, and does not count."""
    call()
    count, began = 0, time.perf_counter()
    while (took := time.perf_counter() - began) < seconds:
        call()
        count += 1
    return count / took
