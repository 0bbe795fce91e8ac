"""The time from the start of a process to its first record, and its memory at rest, beside Apache Kafka.

docs/internals/benchmarks.md has the method.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from statistics import median
from typing import NamedTuple

from benches.harness import measures
from benches.harness.checkouts import Candidate
from benches.harness.comparisons import KAFKA
from benches.harness.report import Report
from benches.harness.sides import apache_kafka
from tests.conformance.client import Client, batch
from tests.conformance.wire import Closed, Refused
from tests.shipped.apache_kafka import ACCOUNT
from tests.shipped.broker import ShippedBroker
from tests.shipped.connection import Connection
from tests.shipped.pki import make_pki
from tests.shipped.waiting import until

START, FIRST_RECORD, IDLE_MEMORY = "start", ("to the first accepted produce", "s"), ("idle memory", "MB")
"""The group, and the cases with their units."""
ROUNDS = 5
TOPIC = "first"
RETRY_SECONDS, START_SECONDS_MAX = 0.01, 60
IDLE_SECONDS = 5


class Node(NamedTuple):
    """One node with SASL_SSL. `spawn` waits for nothing, and returns the id of the process."""

    connection: Connection
    spawn: Callable[[], int]
    stop: Callable[[], object]


class Start(NamedTuple):
    seconds: float
    megabytes: float


def measure(
    report: Report, directory: Path, candidates: Sequence[Candidate], with_kafka: bool, rounds: int | None
) -> None:
    """Only one broker runs at a time."""
    with ExitStack() as stack:
        nodes = {
            each.name: prepared(stack.enter_context(_rivven(each, directory / f"rivven-{place}")))
            for place, each in enumerate(candidates)
        }
        if with_kafka:
            nodes[KAFKA] = prepared(stack.enter_context(_kafka(directory / "kafka")))
        starts: dict[str, list[Start]] = {name: [] for name in nodes}
        for count in range(rounds or ROUNDS):
            for name in reversed(nodes) if count % 2 else nodes:
                starts[name].append(timed_start(nodes[name]))
    for name, found in starts.items():
        for (case, unit), values in zip((FIRST_RECORD, IDLE_MEMORY), zip(*found, strict=True), strict=True):
            report.add(START, name, case, median(values), unit)
            report.add(START, name, f"{case}, least", min(values), unit)
            report.add(START, name, f"{case}, greatest", max(values), unit)
    help_seconds = min(measures.command_seconds("--help") for _ in range(ROUNDS))
    report.add(START, "rivven --help", "whole command", help_seconds, "s")


@contextmanager
def _rivven(candidate: Candidate, directory: Path) -> Iterator[Node]:
    def spawn() -> int:
        broker.spawn()
        return broker.pid

    broker = ShippedBroker(directory)
    candidate.install([broker])
    with broker:
        yield Node(broker.connection(), spawn, broker.end)


@contextmanager
def _kafka(directory: Path) -> Iterator[Node]:
    pki = make_pki(directory / "pki")
    with apache_kafka(directory, pki) as kafka:
        connection = Connection(kafka.secure_addresses[1], pki.ca, ACCOUNT)
        yield Node(connection, partial(kafka.spawn, 1), partial(kafka.stop, 1))


def prepared(node: Node) -> Node:
    """Leave a running node stopped cleanly, with a topic that has a record."""
    with until(partial(_logged_in, node.connection), START_SECONDS_MAX) as client:
        client.create_topic(TOPIC)
    until(partial(_accepts_a_record, node.connection), START_SECONDS_MAX)
    node.stop()
    return node


def timed_start(node: Node) -> Start:
    began = time.monotonic()
    pid = node.spawn()
    while not _accepts_a_record(node.connection):
        if time.monotonic() - began > START_SECONDS_MAX:
            raise TimeoutError(f"no record was accepted within {START_SECONDS_MAX} s of the start")
        time.sleep(RETRY_SECONDS)
    seconds = time.monotonic() - began
    time.sleep(IDLE_SECONDS)
    megabytes = measures.resident_megabytes(pid)
    node.stop()
    return Start(seconds, megabytes)


def _logged_in(connection: Connection) -> Client | None:
    """A node that is starting may not listen yet, or may not know its users."""
    try:
        return Client(connection)
    except ConnectionError, Closed, Refused:
        return None


def _accepts_a_record(connection: Connection) -> bool:
    client = _logged_in(connection)
    if client is None:
        return False
    with client:
        return not client.produce(TOPIC, batch(b"x")).error_code
