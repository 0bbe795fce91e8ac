"""Three encrypted nodes carry a mix of the sustained loads, and one of them is killed and started again.

It fails if an acknowledged record is lost, or if memory or disk use still grows at the end. It judges no
speed, so the machine may be busy. Kafka's tools do not say which records were acknowledged, so the clients
are librdkafka's.
"""

from __future__ import annotations

import hashlib
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from statistics import median

from confluent_kafka import Consumer, KafkaError, Message, Producer

from benches.harness import measures
from benches.harness.checkouts import OURS
from benches.harness.deployments import MB, Deployment, rivven_deployment
from benches.harness.loads import SECURE
from benches.harness.report import Report
from rivven.log.wal_format import WAL_NAMES
from tests.conformance.client import Client
from tests.shipped.connection import Connection
from tests.shipped.on_disk import statuses
from tests.shipped.waiting import until

GROUP = "endurance"
SECONDS = 1800
RETAINED_SECONDS = 150
"""Retention keeps what is written in this time, so a consumer may lag that far."""
LEVEL_SECONDS_MIN = 600
"""In the second half of a shorter run, the topics may still be filling."""
GROWTH_MAX = 1.1
PATIENCE_SECONDS, DOWN_SECONDS, STEP_SECONDS = 180, 20, 0.1
KEYS, NUMBER_BYTES, RESTARTED_NODE = 20_000, 8, 1


@dataclass(frozen=True)
class Stream:
    """The traffic of one topic. `clients` is the number of its producers, and of its group's consumers."""

    name: str
    partitions: int
    rate: int
    record_bytes: int
    clients: int = 1
    settings: Mapping[str, object] = field(default_factory=dict)
    pause_seconds: float = STEP_SECONDS
    """How long consumers wait once they have caught up."""
    compacted: bool = False

    def topic_config(self) -> dict[str, str]:
        if self.compacted:
            return {"segment.bytes": str(2 * MB), "cleanup.policy": "compact"}
        retained = RETAINED_SECONDS * self.rate * self.record_bytes // self.partitions
        return {"segment.bytes": str(MB), "retention.bytes": str(max(MB, retained))}

    def key(self, number: int) -> int:
        """Of a compacted topic, a few keys are never updated, and must survive every pass."""
        if self.compacted and number % 499:
            return number % KEYS
        return KEYS + number

    def value(self, number: int) -> bytes:
        head = number.to_bytes(NUMBER_BYTES)
        return head + hashlib.shake_128(head).hexdigest((self.record_bytes - NUMBER_BYTES) // 2).encode()


STREAMS = (
    Stream("steady", 6, 1000, 1024),
    Stream("many", 8, 40, 2048, clients=8),
    Stream("compacted", 3, 3000, 100, settings={"compression.type": "zstd"}, compacted=True),
    # The pause outlasts the cache of the newest batches, and spans the kill.
    Stream("backlog", 1, 40, 200, settings={"batch.num.messages": 1}, pause_seconds=45),
)


class Ledger:
    """The number of the newest record of each key: as acknowledged, and as read."""

    def __init__(self, stream: Stream) -> None:
        self.stream = stream
        self.acknowledged = 0
        self.errors: list[str] = []
        self._written: dict[int, int] = {}
        self._read: dict[int, int] = {}

    def note_delivery(self, number: int, error: KafkaError | None, _: Message | None = None) -> None:
        if error:
            self.errors.append(f"record {number} was refused: {error}")
            return
        self.acknowledged += 1
        self._written[self.stream.key(number)] = number

    def note_read(self, key: bytes, value: bytes) -> None:
        number = int.from_bytes(value[:NUMBER_BYTES])
        if (int(key), value) != (self.stream.key(number), self.stream.value(number)):
            self.errors.append(f"record {number} is corrupt")
        self._read[int(key)] = number

    def missing(self) -> int:
        return sum(self._read.get(key, -1) < number for key, number in self._written.items())


def growth(samples: Sequence[float]) -> float:
    """The median of the last quarter, divided by that of the quarter before."""
    quarter = max(1, len(samples) // 4)
    return median(samples[-quarter:]) / median(samples[-2 * quarter : -quarter])


def measure(report: Report, directory: Path, seconds: float) -> None:
    with ExitStack() as stack:
        nodes = stack.enter_context(rivven_deployment(OURS, directory / "nodes", 3))
        ledgers = {
            stack.enter_context(nodes.side.topic(SECURE, each.partitions, each.topic_config())): Ledger(each)
            for each in STREAMS
        }
        usage = _run(nodes, ledgers, seconds)
        report.add(GROUP, "Rivven", "duration", seconds / 60, "minutes")
        problems = _lost_records(report, list(ledgers.values())) + _growing(report, usage, seconds)
        if problems:
            raise RuntimeError("; ".join(problems))
        until(partial(all_in_sync, nodes, list(ledgers)), PATIENCE_SECONDS, lambda: "A replica lags.")


def _run(nodes: Deployment, ledgers: Mapping[str, Ledger], seconds: float) -> dict[str, list[float]]:
    ending, flushed = threading.Event(), threading.Event()
    with ThreadPoolExecutor(2 * len(ledgers)) as threads:
        writers = [threads.submit(_write, nodes.connection, *each, ending) for each in ledgers.items()]
        readers = [threads.submit(_read, nodes.connection, *each, flushed) for each in ledgers.items()]

        def progress() -> str:
            for client in (*writers, *readers):
                if client.done():
                    client.result()
            return f"{sum(each.acknowledged for each in ledgers.values()):,} acknowledged"

        try:
            usage = _watch(nodes, seconds / 4, progress)
            print(f"killing node {RESTARTED_NODE}", flush=True)
            nodes.kill(RESTARTED_NODE)
            time.sleep(min(DOWN_SECONDS, seconds / 4))
            nodes.start(RESTARTED_NODE)
            for name, samples in _watch(nodes, seconds * 3 / 4, progress).items():
                usage[name] += samples
            ending.set()
            for writer in writers:
                writer.result()
        finally:
            ending.set()
            flushed.set()
    for reader in readers:
        reader.result()
    return usage


def _watch(nodes: Deployment, seconds: float, progress: Callable[[], str]) -> dict[str, list[float]]:
    """Samples the MB of memory and disk of each node, and prints them every minute."""
    usage: dict[str, list[float]] = defaultdict(list)
    next_line = time.monotonic()
    end = next_line + seconds
    while not usage or time.monotonic() < end:
        time.sleep(min(5, seconds))
        nodes.require_running()
        for node, process in nodes.processes.items():
            files = statuses(nodes.home / f"data-{node}").items()
            # The write-ahead log has a fixed size, and comes and goes with the load.
            stored = sum(status.st_size for path, status in files if path.name not in WAL_NAMES)
            usage[f"node {node}, memory"].append(measures.anonymous_megabytes(process.pid))
            usage[f"node {node}, disk use"].append(stored / MB)
        if time.monotonic() >= next_line:
            next_line += 60
            latest = (f"{name} {samples[-1]:.0f} MB" for name, samples in usage.items())
            print(time.strftime("%X"), progress(), *latest, sep="; ", flush=True)
    return usage


def _write(connection: Connection, topic: str, ledger: Ledger, ending: threading.Event) -> None:
    stream, number, due = ledger.stream, 0, time.monotonic()
    settings = {**connection.librdkafka(enable_idempotence=True, linger_ms=20), **stream.settings}
    producers = [Producer(settings) for _ in range(stream.clients)]
    while not ending.wait(max(0, due - time.monotonic())):
        due = max(due + STEP_SECONDS, time.monotonic() - 1)
        for producer in producers:
            producer.poll(0)
        if sum(map(len, producers)) > 10 * stream.rate:
            continue
        for _ in range(round(stream.rate * STEP_SECONDS)):
            key, delivered = str(stream.key(number)), partial(ledger.note_delivery, number)
            producers[number % len(producers)].produce(
                topic, stream.value(number), key, on_delivery=delivered
            )
            number += 1
    if unanswered := sum(producer.flush(PATIENCE_SECONDS) for producer in producers):
        ledger.errors.append(f"{unanswered} records got no response")


def _read(connection: Connection, topic: str, ledger: Ledger, flushed: threading.Event) -> None:
    def catch_up() -> None:
        for consumer in consumers:
            while messages := consumer.consume(1000, 0):
                for message in messages:
                    if message.error():
                        print(f"a consumer of {stream.name} reports {message.error()}", flush=True)
                    else:
                        ledger.note_read(message.key(), message.value())

    stream = ledger.stream
    settings = connection.librdkafka(group_id=topic, auto_offset_reset="earliest")
    if stream.pause_seconds > STEP_SECONDS:
        settings["queued.min.messages"] = 1  # Otherwise librdkafka would fetch during the pause.
    if stream.compacted:
        flushed.wait()  # Only what compaction has left counts.
    with ExitStack() as stack:
        consumers = [stack.enter_context(closing(Consumer(settings))) for _ in range(stream.clients)]
        for consumer in consumers:
            consumer.subscribe([topic])
        while not flushed.wait(stream.pause_seconds):
            catch_up()
            if stream.pause_seconds > STEP_SECONDS:
                for _ in range(10):  # Fetching resumes a second after the queue was emptied.
                    flushed.wait(1)
                    catch_up()
        deadline = time.monotonic() + PATIENCE_SECONDS
        while ledger.missing() and time.monotonic() < deadline:
            time.sleep(1)
            catch_up()


def all_in_sync(nodes: Deployment, topics: Sequence[str]) -> bool:
    with Client(nodes.side.listeners[SECURE][0]) as client:
        partitions = [each for topic in topics for each in client.describe_topic(topic).partitions]
    return {len(each.isr_nodes) for each in partitions} == {len(nodes.processes)}


def _lost_records(report: Report, ledgers: Sequence[Ledger]) -> list[str]:
    problems = []
    for ledger in ledgers:
        name, missing = ledger.stream.name, ledger.missing()
        report.add(GROUP, "Rivven", f"{name}, acknowledged", ledger.acknowledged, "records")
        report.add(GROUP, "Rivven", f"{name}, lost", missing, "records", "<= 0")
        problems += [f"{name}: {error}" for error in ledger.errors[:3]]
        if missing or not ledger.acknowledged:
            problems.append(f"{name}: {missing} of {ledger.acknowledged} acknowledged records were not read")
    return problems


def _growing(report: Report, usage: Mapping[str, Sequence[float]], seconds: float) -> list[str]:
    for name, samples in usage.items():
        report.add(GROUP, "Rivven", f"{name}, peak", max(samples), "MB")
    if seconds < LEVEL_SECONDS_MIN:
        report.note(f"`endurance` ran for less than {LEVEL_SECONDS_MIN} s, so it did not check for growth")
        return []
    growths = {name: growth(samples) for name, samples in usage.items()}
    for name, factor in growths.items():
        report.add(GROUP, "Rivven", f"{name}, last quarter / third", factor, "times", f"<= {GROWTH_MAX}")
    return [f"{name} still grows" for name, factor in growths.items() if factor > GROWTH_MAX]
