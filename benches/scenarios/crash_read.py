"""The processor time of reading unencrypted one-record batches that a start after `kill -9` has skipped.

The method is in RESULTS.md.
"""

from __future__ import annotations

import time
from collections.abc import Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from statistics import median

from benches.harness import measures
from benches.harness.checkouts import Candidate
from benches.harness.report import Report
from benches.scenarios.crash_start import IDLE_SECONDS, PARTITIONS, RECORDS, TOPIC, fill
from tests.conformance.client import Client, batch
from tests.shipped.broker import ShippedBroker

SCENARIO = "reading after a crash"
BATCH_BYTES = len(batch(bytes(200)))
ROUNDS = 6
TURN_SECONDS = 1.0
"""A turn reads the whole topic again until the broker has spent so much processor time."""
NO_BACKGROUND_CHECK = {"storage": {"check_bytes_per_second": 0}}
"""Its pass would overlap the turns of one broker more than those of the other."""


def measure(report: Report, directory: Path, candidates: Sequence[Candidate]) -> None:
    """Two brokers get the same records, and one is killed. Then they are read in turns."""
    for place, candidate in enumerate(candidates):
        killed, running = brokers = [
            ShippedBroker(directory / f"{name}-{place}", extra=NO_BACKGROUND_CHECK)
            for name in ("killed", "running")
        ]
        with ExitStack() as stack:
            for broker in brokers:
                candidate.install([broker])
                fill(stack.enter_context(broker))
            time.sleep(IDLE_SECONDS)
            killed.kill()
            killed.start()
            cost = measures.in_turns(ROUNDS, partial(_cost, running), partial(_cost, killed))
        report.add(SCENARIO, candidate.name, "processor time without a kill", median(cost.first), "s/GiB")
        report.add(SCENARIO, candidate.name, "processor time after a kill", median(cost.second), "s/GiB")
        report.add(SCENARIO, candidate.name, "ratio", cost.ratio(), "", "<= 1.1")


def _cost(broker: ShippedBroker) -> float:
    """The broker's seconds of processor time for each GiB that is read."""
    with Client(broker.connection()) as client:
        _read_topic(client)  # The first read opens the logs.
        before, size = measures.processor_seconds(broker.pid), 0
        while (spent := measures.processor_seconds(broker.pid) - before) < TURN_SECONDS:
            size += _read_topic(client)
    return spent * 2**30 / size


def _read_topic(client: Client) -> int:
    """Fetches with Java's default of 1 MiB for a partition, and returns the bytes."""
    for partition in range(PARTITIONS):
        offset = 0
        while offset < RECORDS // PARTITIONS:
            answer = client.fetch(TOPIC, offset, partition=partition, partition_max_bytes=1 << 20)
            assert answer.records and not answer.error_code
            offset += len(answer.records) // BATCH_BYTES
    return RECORDS * BATCH_BYTES
