"""Counts the broker's Python calls and system calls for each batch, under fixed requests.

The counts hardly depend on the speed of the host. A batch has one keyed record of 1 KiB from an idempotent
producer, over SASL_SSL and under a quota. A fetch costs what a consumer at the tail adds to the produce.
"""

from __future__ import annotations

import argparse
import json
import socket
import tempfile
import time
from collections import Counter
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from itertools import cycle, islice, pairwise, product
from pathlib import Path

from benches.harness import counting, measures
from benches.harness.brokers import RELAXED
from benches.harness.checkouts import ROOT, Candidate, candidate_of
from benches.harness.live import RECORD_BYTES
from benches.harness.profiles import can_trace, traced
from benches.harness.report import Report, table
from benches.harness.sides import Side, rivven_side
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from rivven.records.batch import iterate_batches
from tests.conformance.client import Client, batch, produce_request

SHAPES = ((100, 25), (1000, 1))
"""Partitions, and the batches of a request: what 5 ms of lingering gather at 5,000 and 200 records/s."""
REQUESTS = 16
"""Each function counts as often as in the lower quartile of them, so that periodic tasks do not."""
PRODUCE_VERSION, FETCH_VERSION = 9, 12

Meter = Callable[[Side, Callable[[], None]], list[Counter[str]]]
Counts = dict[tuple[str, str], dict[str, float]]
"""By load and work, the calls for each batch by their names."""


class Exchange:
    """A producer, and a consumer with a fetch session on all partitions."""

    def __init__(self, side: Side, producer: Client, consumer: Client, topic: str, partitions: int) -> None:
        self._side, self._producer, self._consumer, self._topic = side, producer, consumer, topic
        self._producer_id, _ = producer.producer_id()
        self._ends = [0] * partitions
        self._order = cycle(range(partitions))
        self._session, self._epoch = 0, 0
        self._moved: dict[int, int] = {}
        for _ in range(2):  # The append pass leaves a log's first two batches to the general path.
            self.produce(partitions)

    def produce(self, batches: int) -> None:
        request = produce_request(self._topic, *[None] * batches)
        for entry, index in zip(
            request.topic_data[0].partition_data, islice(self._order, batches), strict=True
        ):
            numbers = {"producer_id": self._producer_id, "producer_epoch": 0}
            entry.index = index
            entry.records = batch(bytes(RECORD_BYTES), base_sequence=self._ends[index], **numbers)
            self._ends[index] += 1
        [answer] = self._producer.call(ApiKey.PRODUCE, PRODUCE_VERSION, request).responses
        if errors := {each.error_code for each in answer.partition_responses} - {0}:
            raise RuntimeError(f"produce was refused: {errors}")

    def open_session(self) -> None:
        self._moved = dict(enumerate(self._ends))
        self._receive(self._ask(0))

    def produce_and_fetch(self, batches: int) -> None:
        waiting = self._ask(10_000)
        _settle(self._side)
        self.produce(batches)
        missing = batches - self._receive(waiting)
        while missing:
            missing -= self._receive(self._ask(10_000))

    def _ask(self, wait_ms: int) -> int:
        asked = m.FetchRequest
        moved = [
            asked.FetchPartition(partition=index, fetch_offset=offset, partition_max_bytes=1 << 20)
            for index, offset in self._moved.items()
        ]
        request = asked(
            max_wait_ms=wait_ms,
            min_bytes=1,
            max_bytes=50 << 20,
            session_id=self._session,
            session_epoch=self._epoch,
            topics=[asked.FetchTopic(topic=self._topic, partitions=moved)] if moved else [],
        )
        self._epoch, self._moved = self._epoch + 1, {}
        return self._consumer.send(ApiKey.FETCH, FETCH_VERSION, request)

    def _receive(self, number: int) -> int:
        answer = self._consumer.receive(ApiKey.FETCH, FETCH_VERSION, number)
        entries = [entry for topic in answer.responses for entry in topic.partitions]
        if answer.error_code or not answer.session_id or any(entry.error_code for entry in entries):
            raise RuntimeError("the fetch was refused, or got no session")
        self._session, batches = answer.session_id, 0
        for entry in entries:
            for _, header in iterate_batches(bytes(entry.records or b"")):
                self._moved[entry.partition_index], batches = header.base_offset + 1, batches + 1
        return batches


def _settle(side: Side) -> None:
    """Wait until every thread sleeps: a fetch then waits, and the work after an answer is done."""
    for _ in range(2):
        time.sleep(0.001)
        while measures.is_running(side.pids[0]):
            time.sleep(0.001)


def python_calls(side: Side, step: Callable[[], None]) -> list[Counter[str]]:
    """Resuming a generator or a coroutine is a call too."""

    def so_far() -> Counter[str]:
        with socket.socket(socket.AF_UNIX) as asking:
            asking.connect(f"/proc/{side.pids[0]}/cwd/{counting.SOCKET}")
            with asking.makefile() as answer:
                return Counter(json.load(answer))

    return [after - before for before, after in pairwise(_between(side, step, so_far))]


def system_calls(side: Side, step: Callable[[], None]) -> list[Counter[str]]:
    """`strace` would slow each call down, and the broker hands slow writes to threads."""
    with traced(side.pids) as hits:
        times = _between(side, step, time.monotonic)
    return [
        Counter(hit.function for hit in hits if began < hit.time <= end) for began, end in pairwise(times)
    ]


def _between[T](side: Side, step: Callable[[], None], look: Callable[[], T]) -> list[T]:
    seen = [look()]
    for _ in range(REQUESTS):
        step()
        _settle(side)
        seen.append(look())
    return seen


def count(side: Side, meter: Meter) -> Counts:
    def for_each_batch(step: Callable[[int], None], batches: int) -> dict[str, float]:
        side.wait_until_idle()
        requests = meter(side, partial(step, batches))
        names = set().union(*requests)
        return {name: sorted(each[name] for each in requests)[REQUESTS // 4] / batches for name in names}

    found: Counts = {}
    connection = side.connection("sasl_ssl")
    for (partitions, batches), (how, config) in product(SHAPES, {"no sync": RELAXED, "synced": {}}.items()):
        load = f"{partitions:,} partitions, {batches} in a request, {how}"
        with (
            side.topic("sasl_ssl", partitions, config) as topic,
            Client(connection) as producer,
            Client(connection) as consumer,
        ):
            exchange = Exchange(side, producer, consumer, topic, partitions)
            alone = found[load, "produce"] = for_each_batch(exchange.produce, batches)
            exchange.open_session()
            both = for_each_batch(exchange.produce_and_fetch, batches)
        found[load, "fetch"] = {name: both.get(name, 0) - alone.get(name, 0) for name in both | alone}
    return found


def measure(
    report: Report, directory: Path, candidates: list[Candidate], listed: int = 0, python_only: bool = False
) -> None:
    """Each meter gets a broker of its own, because counting Python calls slows the broker down."""
    meters: dict[str, Meter] = {"Python calls": python_calls}
    if not python_only and can_trace():
        meters["system calls"] = system_calls
    elif not python_only:
        report.note("system calls are not counted: perf is missing, or may not read tracepoints")
    columns: dict[str, Counts] = {}
    for (title, meter), candidate in product(meters.items(), candidates):
        counted = replace(candidate, entry=(counting.__file__,)) if meter is python_calls else candidate
        with rivven_side(counted, directory) as side:
            columns[title + f", {candidate.name}" * (len(candidates) > 1)] = count(side, meter)
    for title, counts in columns.items() if listed else ():
        for case, calls in counts.items():
            most = Counter(calls).most_common(listed)
            print(f"\n{title}; {', '.join(case)}:", *(f"{n:8.2f} {name}" for name, n in most), sep="\n")
    rows = [
        [*case, *(f"{sum(counts[case].values()):,.1f}" for counts in columns.values())]
        for case in columns[next(iter(columns))]
    ]
    report.section("calls for each batch", table(["batches", "work", *columns], rows))


def main() -> None:
    """Print the counts."""
    parser = argparse.ArgumentParser(prog="python -m benches.calls", description=__doc__)
    parser.add_argument("code", nargs="*", default=[str(ROOT)], help="commits or checkouts; by default this")
    parser.add_argument(
        "--list", type=int, default=0, metavar="N", help="also name the N most frequent calls"
    )
    parser.add_argument("--python-only", action="store_true", help="count no system calls")
    given = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="rivven-bench-") as directory:
        try:
            candidates = [candidate_of(name, Path(directory, str(n))) for n, name in enumerate(given.code)]
        except ValueError as error:
            parser.error(str(error))
        measure(Report("make bench"), Path(directory), candidates, given.list, given.python_only)


if __name__ == "__main__":
    main()
