"""A broker with a long history, at a size and at ten times that: its start, its longest stall and its memory.

docs/internals/benchmarks.md has the method. The soak runs the smaller size for its checks alone.
"""

from __future__ import annotations

import os
import shutil
import time
from collections.abc import Callable
from dataclasses import dataclass, field, fields
from pathlib import Path

from benches.harness import measures
from benches.harness.aging import PROTOCOL, USUAL_AGE, History
from benches.harness.brokers import Rivven
from benches.harness.checkouts import OURS, Candidate
from benches.harness.report import Report, number, table
from tests.conformance.client import Client
from tests.shipped.broker import ShippedBroker

SIZES = {"usual": 1, "ten times": 10}
PERIOD_SECONDS = 10
"""How often the broker does the work that it does every five or ten minutes by default."""
SETTINGS = {
    "log.retention.check.interval.ms": 1000 * PERIOD_SECONDS,
    "offsets.retention.check.interval.ms": 1000 * PERIOD_SECONDS,
    "producer.id.expiration.check.interval.ms": 1000 * PERIOD_SECONDS,
    # None restores the default, where tests have fewer partitions.
    "offsets.topic.num.partitions": None,
    "transaction.state.log.num.partitions": None,
}
WATCH_SECONDS = PERIOD_SECONDS + 2
START_SECONDS_MAX = 600
POLL_SECONDS = 0.05


@dataclass(frozen=True, slots=True)
class StartFigures:
    """What one start took. Times count from the start of the process."""

    ready: float = field(metadata={"label": "ready, s"})
    offsets: float = field(metadata={"label": "groups served, s"})
    transactions: float = field(metadata={"label": "transactions served, s"})
    share_groups: float = field(metadata={"label": "share groups served, s"})
    processor: float = field(metadata={"label": "processor time until then, s"})
    stall_ms: float = field(metadata={"label": "longest stall, ms"})
    megabytes: float = field(metadata={"label": "memory, MB"})


def measure(report: Report, directory: Path, beside: Candidate | None) -> None:
    """The other commit, if there is one, writes the history, because it may not read ours."""
    sides = [OURS, beside] if beside else [OURS]
    writer = sides[-1]
    columns: dict[str, list[StartFigures]] = {}
    for size, factor in SIZES.items():
        began = time.monotonic()
        history = History(USUAL_AGE.times(factor))
        broker = aged_broker(directory, history, writer)
        print(f"{size}: aged in {time.monotonic() - began:.0f} s to {history.age}", flush=True)
        aged = shutil.move(broker.data, directory / "aged")
        for side in sides:
            shutil.copytree(aged, broker.data)
            os.sync()  # The broker's first sync would otherwise wait for the copy.
            broker.program = side.program_in(directory)
            starts = [start_and_use(broker, history) for _ in range(2)]
            columns[f"{side.name}, {size}"] = starts
            print(f"{side.name}, {size}:", *starts, sep="\n  ", flush=True)
            shutil.rmtree(broker.data)
        shutil.rmtree(directory)
    method = f"The history was written by {writer.name}; see [the method](../docs/internals/benchmarks.md)."
    report.section("aged broker", f"{figures_table(columns)}\n\n{method}")


def aged_broker(directory: Path, history: History, writer: Candidate) -> ShippedBroker:
    broker = Rivven(directory, SETTINGS, protocols=(PROTOCOL,)).shipped
    writer.install([broker])
    history.write(broker)
    return broker


def start_and_use(broker: ShippedBroker, history: History) -> StartFigures:
    """Start the broker, check what it serves, watch one round of its periodic work, and stop it cleanly."""
    began = time.monotonic()
    broker.spawn()
    try:
        broker.wait_until_ready(START_SECONDS_MAX)
        ready = time.monotonic() - began
        connection = broker.connection(PROTOCOL)
        with measures.probing(connection) as waits, Client(connection) as client:
            checks = [history.serves_offsets, history.serves_transactions, history.serves_share_groups]
            offsets, transactions, share_groups = seconds_until_served(client, checks, began)
            processor = measures.family_seconds(broker.pid)
            history.use_partitions(client)
            time.sleep(WATCH_SECONDS)
        megabytes = measures.resident_megabytes(broker.pid)
        broker.end()
    finally:
        if broker.running:
            broker.kill()
    return StartFigures(ready, offsets, transactions, share_groups, processor, 1000 * max(waits), megabytes)


def seconds_until_served(client: Client, checks: list[Callable[[Client], bool]], began: float) -> list[float]:
    """Try the checks in turn, and return for each when it first held."""
    served = {}
    while True:
        for check in checks:
            if check not in served and check(client):
                served[check] = time.monotonic() - began
        if len(served) == len(checks):
            return [served[check] for check in checks]
        assert time.monotonic() - began < START_SECONDS_MAX, "a coordinator has not loaded"
        time.sleep(POLL_SECONDS)


def figures_table(columns: dict[str, list[StartFigures]]) -> str:
    rows = []
    for turn, start in enumerate(("first", "second")):
        for figure in fields(StartFigures):
            values = [number(getattr(starts[turn], figure.name)) for starts in columns.values()]
            rows.append([start, figure.metadata["label"], *values])
    return table(["start", "figure", *columns], rows)
