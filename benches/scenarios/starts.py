"""A start, the memory at rest and the Admin API's first request, beside an earlier commit."""

from __future__ import annotations

import time
from collections.abc import Mapping
from pathlib import Path

from benches.harness import measures
from benches.harness.checkouts import Candidate
from benches.harness.comparisons import EARLIER, Comparison, Sample
from benches.harness.report import Report
from rivven_client.admin import path
from tests.shipped.broker import ShippedBroker
from tests.shipped.tenants import api_of

REST_SECONDS = 0.5
"""What a broker does in the background counts for the step before."""


def measure(report: Report, directory: Path, candidates: Mapping[str, Candidate], rounds: int) -> None:
    names = {key: candidate.name for key, candidate in candidates.items()}
    starts, requests = ({key: [] for key in names} for _ in range(2))
    brokers = {key: ShippedBroker(directory / f"starts-{key}") for key in names}
    for key, broker in brokers.items():
        candidates[key].install([broker])
        _turn(broker)  # It compiles the modules.
    for number in range(rounds):
        for key in reversed(brokers) if number % 2 else brokers:
            for samples, sample in zip((starts, requests), _turn(brokers[key]), strict=True):
                samples[key].append(sample)
    report.compared(Comparison("start", "start, then idle", "start", ("cost", "memory"), names, starts))
    title, target = "the Admin API's first request", {EARLIER: {"cost": 0.4}}
    report.compared(Comparison("admin", title, "request", ("cost",), names, requests, target))


def _turn(broker: ShippedBroker) -> tuple[Sample, Sample]:
    def rested(began: float, before: float) -> Sample:
        time.sleep(REST_SECONDS)
        measures.wait_until_idle(broker.pid)
        spent, memory = measures.family_seconds(broker.pid) - before, measures.resident_megabytes(broker.pid)
        return Sample(began, time.monotonic() - began, spent, work=1, memory=memory)

    began = time.monotonic()
    with broker:
        start, began = rested(began, 0), time.monotonic()
        api_of(broker).get(path("users"))
        return start, rested(began, start.broker)
