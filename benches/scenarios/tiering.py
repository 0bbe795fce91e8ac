"""What tiering costs a producer, and how soon a replaced node is in sync. SeaweedFS runs on this machine."""

from __future__ import annotations

import contextlib
import itertools
import os
import statistics
import time
from pathlib import Path
from typing import Any

from benches.harness import measures
from benches.harness.clusters import until
from benches.harness.librdkafka import produce_in_rounds
from benches.harness.report import Report
from tests.conformance.client import Client
from tests.features.tiered_storage.seaweed import Seaweed
from tests.features.tiered_storage.tiered import QUICK, segments
from tests.shipped.broker import ShippedBroker
from tests.shipped.cluster import ShippedCluster
from tests.shipped.tenants import rivven_as

GROUP = "tiering"
ROUNDS = 3
RECORD_BYTES = 1000
SEGMENT_BYTES = 4 << 20
"""For the replaced node. It copies one such segment at most."""
TIERED = {"remote_storage_enable": "true", "local_retention_bytes": "0", "file_delete_delay_ms": "0"}


def measure(report: Report, directory: Path, seconds: float) -> None:
    with Seaweed(directory / "seaweed") as seaweed:
        # A real bucket has processors of its own. This one needs seven times the broker's time for a byte.
        for thread in Path(f"/proc/{seaweed.process.pid}/task").iterdir():
            with contextlib.suppress(ProcessLookupError):
                os.setpriority(os.PRIO_PROCESS, int(thread.name), 19)
        _producing(report, directory / "broker", seaweed, seconds / 2)
        _replacing(report, directory / "cluster", seaweed, int(seconds * 8_000))


def _producing(report: Report, directory: Path, seaweed: Any, seconds: float) -> None:
    """A turn lasts until its full pieces are uploaded, so that the broker's time includes all uploads."""
    extra, numbers = {"storage": {"remote": seaweed.settings()}}, itertools.count()
    costs, uploaded = measures.Pair([], []), list[float]()
    with ShippedBroker(directory, extra=extra) as broker, Client(broker.connection()) as client:

        def rate(settings: dict[str, str], cost: list[float]) -> float:
            topic = client.create_topic(f"turn-{next(numbers)}", **settings)
            before = measures.family_seconds(broker.pid)
            records, speed = measures.produce_megabytes(broker.connection(), topic, 1, RECORD_BYTES, seconds)
            if settings:
                waiting = broker.metric("rivven_remote_waiting_bytes")
                uploaded.append(max(0.0, 1 - waiting / (records * RECORD_BYTES)))
                broker.until(
                    lambda: _pause() or broker.metric("rivven_remote_waiting_bytes") <= 64 << 20, 300
                )
            cost.append((measures.family_seconds(broker.pid) - before) / (records * RECORD_BYTES / 1e9))
            client.delete_topic(topic)
            until(
                lambda: not any("-" in key for key in seaweed.keys(extra["storage"]["remote"]["prefix"])), 0.3
            )
            return speed

        rate(TIERED, [])  # It starts the processes of boto3.
        uploaded.clear()
        found = measures.in_turns(ROUNDS, lambda: rate({}, costs.first), lambda: rate(TIERED, costs.second))
    for name, speeds, cost in zip(("untiered", "tiered"), found, costs, strict=True):
        report.add(GROUP, "Rivven", f"producing, {name}", statistics.median(speeds), "MB/s")
        report.add(GROUP, "Rivven", f"the broker's processor time, {name}", statistics.median(cost), "s/GB")
    report.add(GROUP, "Rivven", "uploaded when the producer ends", 100 * statistics.median(uploaded), "%")
    report.add(GROUP, "Rivven", "tiered speed, of the untiered", found.ratio(), "x")


def _pause() -> None:
    time.sleep(0.3)  # Frequent questions would count as the broker's time.


def _replacing(report: Report, directory: Path, seaweed: Any, records: int) -> None:
    """One topic is left when a node is replaced. The time runs from its start until all is in sync."""
    extra = {"storage": {"remote": seaweed.settings()}}
    with ShippedCluster(directory, settings=QUICK, extra=extra) as cluster:

        def synced_after(count: int) -> float:
            topic = cluster.create_topic(replicas=[(1, 2, 3)], segment_bytes=SEGMENT_BYTES, **TIERED)
            cluster[3].stop()
            fill = {"partitions": 1, "record_bytes": RECORD_BYTES, "seconds": 0, "round_seconds": 0}
            produce_in_rounds(cluster.connection().librdkafka(), topic, records=count, **fill)
            with cluster.client(1) as client:
                topic_id = client.topic_id(topic)
                until(lambda: len(segments(cluster[1], topic_id)) == 1, 0.1)
                until(lambda: not rivven_as(cluster[1], None, "cluster", "replace", "3", "--yes").returncode)
                node, began = cluster.add(3), time.monotonic()
                node.start()
                until(lambda: 3 in client.describe_topic(topic).partitions[0].isr_nodes)
                took = time.monotonic() - began
                cluster.wait_whole()
                client.delete_topic(topic)
            return took

        found = measures.in_turns(ROUNDS, lambda: synced_after(records), lambda: synced_after(10 * records))
    for count, seconds in zip((records, 10 * records), found, strict=True):
        case = f"a replaced node is in sync, {count * RECORD_BYTES / 1e6:.0f} MB in the bucket"
        report.add(GROUP, "Rivven", case, statistics.median(seconds), "s")
    report.add(GROUP, "Rivven", "that time with ten times the remote data", found.ratio(), "x")
