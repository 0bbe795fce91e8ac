"""The SDK's workers beside a bare loop on confluent-kafka's share consumer, with jobs that do nothing.

The loop takes as many jobs at a time as the workers have slots, and acknowledges each.
"""

from __future__ import annotations

import asyncio
import time
from statistics import median
from typing import Any

from benches.harness.report import Report
from rivven.testing import Broker
from rivven_client import Worker, sync

ROUNDS = 5
FETCHES = 250
CONCURRENCIES = (1, 16, 64, 500)  # The last is the default of max.poll.records.
BARE = "a bare loop"


def bare(broker: Broker, group: str, slots: int, times: list[float]) -> None:
    from confluent_kafka import ShareConsumer

    own = {"group.id": group, "max.poll.records": slots, "share.acknowledgement.mode": "explicit"}
    with ShareConsumer(broker.settings_for("confluent") | own) as consumer:
        consumer.subscribe(["jobs"])
        while len(times) < FETCHES * slots:
            for message in consumer.poll(1):
                message.value()
                times.append(time.perf_counter())
                consumer.acknowledge(message)


def threads(broker: Broker, group: str, slots: int, times: list[float]) -> None:
    def handle(_job: object) -> None:
        times.append(time.perf_counter())
        if len(times) >= FETCHES * slots:
            worker.stop()

    worker = sync.Worker("jobs", group=group, handler=handle, concurrency=slots, **_login(broker))
    worker.run()


def tasks(broker: Broker, group: str, slots: int, times: list[float]) -> None:
    async def handle(_job: object) -> None:
        times.append(time.perf_counter())
        if len(times) >= FETCHES * slots:
            worker.stop()

    worker = Worker("jobs", group=group, handler=handle, concurrency=slots, **_login(broker))
    asyncio.run(worker.run())


def _login(broker: Broker) -> dict[str, Any]:
    return {"servers": broker.bootstrap_servers, "tls": False}


def measure(report: Report) -> None:
    """Medians of interleaved rounds. Each turn reads the same records in a new group."""
    sides = {BARE: bare, "sync.Worker": threads, "Worker": tasks}
    settings = {"share.auto.offset.reset": "earliest", "errors.deadletterqueue.topic.name": "dlq.jobs"}
    with Broker(topics=["jobs"]) as broker, sync.Admin(**_login(broker)) as admin:
        admin.create_topic("dlq.jobs", settings={"errors.deadletterqueue.group.enable": "true"})
        with sync.PipelinedClient(settings={"batch.num.messages": 100}, **_login(broker)) as producer:
            for _ in range((FETCHES + 10) * max(CONCURRENCIES)):
                producer.submit("jobs", bytes(100))
        for slots in CONCURRENCIES:
            rates: dict[str, list[float]] = {name: [] for name in sides}
            for number in range(ROUNDS):
                for name in sorted(sides, reverse=number % 2 == 1):
                    times: list[float] = []
                    admin.alter_group(group := f"{name}-{slots}-{number}", settings)
                    sides[name](broker, group, slots, times)
                    rates[name].append(
                        (FETCHES - 1) * slots / (times[FETCHES * slots - 1] - times[slots - 1])
                    )
            case = f"empty jobs, {slots} at a time"
            for name, found in rates.items():
                report.add("work queue", name, case, median(found), "jobs/s")
                if name != BARE:
                    ratio = median(ours / its for ours, its in zip(found, rates[BARE], strict=True))
                    report.add("work queue", name, f"{case}, of {BARE}", 100 * ratio, "%")
