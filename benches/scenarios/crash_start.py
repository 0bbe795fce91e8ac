"""The processor time of a start after `kill -9`, with a million records that were written one at a time.

The method is in RESULTS.md.
"""

from __future__ import annotations

import time
from collections.abc import Sequence
from pathlib import Path

from benches.harness import measures
from benches.harness.checkouts import Candidate
from benches.harness.report import Report
from rivven.protocol.api import ApiKey
from tests.conformance.client import Client, batch, produce_request
from tests.shipped.broker import ShippedBroker

SCENARIO = "start after a crash"
TOPIC, PARTITIONS, RECORDS = "orders", 100, 1_000_000
IDLE_SECONDS = 35
"""Long enough for the write-ahead log to be retired, for a checkpoint, and for the resume points."""


def measure(report: Report, directory: Path, candidates: Sequence[Candidate]) -> None:
    """The brokers idle at the same time, but only one is filled or starts at a time."""
    brokers = [ShippedBroker(directory / f"rivven-{place}") for place in range(len(candidates))]
    try:
        for candidate, broker in zip(candidates, brokers, strict=True):
            candidate.install([broker])
            fill(broker.start())
        time.sleep(IDLE_SECONDS)
        for broker in brokers:
            broker.kill()
        for candidate, broker in zip(candidates, brokers, strict=True):
            broker.spawn()
            broker.wait_until_ready(120)
            report.add(
                SCENARIO, candidate.name, "processor time", measures.processor_seconds(broker.pid), "s"
            )
            with Client(broker.connection()) as client:
                assert client.produced(TOPIC, b"next") == RECORDS // PARTITIONS
            broker.end()
    finally:
        for broker in brokers:
            if broker.running:
                broker.kill()


def fill(broker: ShippedBroker) -> None:
    """Writes as an idempotent producer, with one record for each partition in a request."""
    with Client(broker.connection()) as client:
        client.create_topic(TOPIC, PARTITIONS)
        producer_id, epoch = client.producer_id()
        for sequence in range(RECORDS // PARTITIONS):
            record = batch(bytes(200), producer_id=producer_id, producer_epoch=epoch, base_sequence=sequence)
            answer = client.call(ApiKey.PRODUCE, 9, produce_request(TOPIC, *[record] * PARTITIONS))
            assert not any(each.error_code for each in answer.responses[0].partition_responses)
