"""Transactions on one node beside Apache Kafka, and what read_committed costs the broker."""

from __future__ import annotations

import time
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from statistics import median
from typing import NamedTuple

from benches.harness import measures
from benches.harness.brokers import Rivven
from benches.harness.clusters import until
from benches.harness.librdkafka import consume_all, produce_in_rounds
from benches.harness.report import Report
from benches.scenarios.replication import RECORD_BYTES, WARM_BYTES
from tests.conformance.client import Client, batch
from tests.interop.programs import java_programs
from tests.shipped.apache_kafka import ApacheKafka
from tests.shipped.connection import Connection

GROUP = "transactions"
PARTITIONS = 3
ROUNDS = 7
PAIRS = 10
SHAPES = {"100 records": (100, 0.0), "100 ms": (1000, 0.1)}
"""The records that the client is given at a time, and for how long before it commits or flushes."""
CLIENT = {"enable.idempotence": "true", "queue.buffering.max.kbytes": 32_768, "retry.backoff.ms": 1}
"""The short pause matters where a broker answers CONCURRENT_TRANSACTIONS while it writes markers."""


class Candidate(NamedTuple):
    name: str
    connection: Connection
    config: Mapping[str, str] = {}

    @contextmanager
    def topic(self) -> Iterator[str]:
        with Client(self.connection) as client:
            name = client.create_topic(None, PARTITIONS, **self.config)
            for index in range(PARTITIONS):
                until(lambda index=index: not client.produce(name, batch(b"x"), partition=index).error_code)
            yield name
            client.delete_topic(name)

    def produce(self, topic: str, shape: str, transactional: bool, seconds: float) -> tuple[int, float]:
        conf = self.connection.librdkafka() | CLIENT | ({"transactional.id": topic} if transactional else {})
        records, round_seconds = SHAPES[shape]
        if round_seconds:
            measures.warm_memory(min(WARM_BYTES, int(seconds * 1e9)))
        return produce_in_rounds(
            conf,
            topic,
            partitions=PARTITIONS,
            record_bytes=RECORD_BYTES,
            seconds=seconds,
            records=records,
            round_seconds=round_seconds,
        )

    def throughput(self, shape: str, transactional: bool, seconds: float) -> float:
        with self.topic() as topic:
            records, elapsed = self.produce(topic, shape, transactional, seconds)
        time.sleep(measures.SETTLE_SECONDS)
        return records * RECORD_BYTES / 1e6 / elapsed


def measure(report: Report, directory: Path, seconds: float) -> None:
    java, reason = java_programs()
    rivven = Rivven(directory / "rivven", protocols=("plaintext",))
    with rivven.shipped, ExitStack() as stack:
        candidates = [Candidate(rivven.name, rivven.connection("plaintext"))]
        _isolation(report, candidates[0], rivven.pid, seconds)
        if java is None:
            report.note(f"transactions: Apache Kafka was not measured, because {reason}")
        else:
            kafka = Connection(
                stack.enter_context(ApacheKafka(directory / "kafka", java.server_command)).bootstrap
            )
            candidates += [
                Candidate(f"Kafka {java.kafka_version}, defaults", kafka),
                Candidate(f"Kafka {java.kafka_version}, synced", kafka, {"flush.messages": "1"}),
            ]
            # The JVM compiles what it has run often.
            candidates[1].throughput("100 records", True, 12 * seconds)
            candidates[1].throughput("100 ms", True, seconds)
            report.note(
                f"transactions: one librdkafka producer, 1 kB, {PARTITIONS} partitions, medians of {ROUNDS}"
                " interleaved rounds. Rivven syncs records, markers and the coordinator's state. Kafka is"
                " warmed up and syncs nothing, or only the topic (synced)"
            )
        for shape in SHAPES:
            _compare(report, candidates, shape, seconds / 2)


def _compare(report: Report, candidates: list[Candidate], shape: str, seconds: float) -> None:
    cases = {True: f"a commit after {shape}", False: f"no transactions, a flush after {shape}"}
    order = [(candidate, transactional) for transactional in cases for candidate in candidates]
    found: dict[tuple[str, bool], list[float]] = {}
    for number in range(ROUNDS):
        for candidate, transactional in reversed(order) if number % 2 else order:
            speed = candidate.throughput(shape, transactional, seconds)
            found.setdefault((candidate.name, transactional), []).append(speed)
    for (name, transactional), values in found.items():
        report.add(GROUP, name, cases[transactional], median(values), "MB/s")
    for base in candidates[1:]:
        ratio = measures.Pair(found[base.name, True], found["Rivven", True]).ratio()
        report.add(GROUP, f"Rivven / {base.name}", cases[True], ratio, "times")


def _isolation(report: Report, rivven: Candidate, pid: int, seconds: float) -> None:
    def cost(level: str) -> float:
        conf, before = rivven.connection.librdkafka(isolation_level=level), measures.processor_seconds(pid)
        if consume_all(conf, topic, partitions=PARTITIONS, records=records)[0] < records:
            raise RuntimeError("committed records were not read")
        return (measures.processor_seconds(pid) - before) * 1e9 / (records * RECORD_BYTES)

    levels = "read_uncommitted", "read_committed"
    with rivven.topic() as topic:
        records, _ = rivven.produce(topic, "100 records", True, 2 * seconds)
        cost(levels[1])
        pairs = measures.in_turns(PAIRS, *(partial(cost, level) for level in levels))
    for level, values in zip(levels, pairs, strict=True):
        report.add(GROUP, rivven.name, f"processor time, {level}", median(values), "ms/MB")
    ratios = [committed / uncommitted for uncommitted, committed in zip(*pairs, strict=True)]
    for word, pick in (("lowest", min), ("median", median), ("highest", max)):
        case = f"read_committed / read_uncommitted, {word} of {PAIRS} pairs"
        report.add(GROUP, rivven.name, case, pick(ratios), "times")
