"""Three nodes with three replicas: when one is killed, and with 10,000 partitions."""

from __future__ import annotations

import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from benches.harness import measures
from benches.harness.clusters import Nodes, rivven_nodes
from benches.harness.librdkafka import produce_for
from benches.harness.report import Report

GROUP, SCALE_GROUP = "cluster", "cluster, many partitions"
RECORD_BYTES = 1024
QUEUE_KBYTES = 32_768  # What the client still holds at the end makes a measurement longer.
WARM_BYTES = 2 << 30


class Candidate(NamedTuple):
    """One kind of topic on one cluster."""

    name: str
    nodes: Nodes
    copies: int = 3
    config: Mapping[str, str] = {}

    def throughput(self, partitions: int, seconds: float) -> tuple[float, float]:
        """MB/s, and the processor milliseconds of all nodes for one MB."""
        nodes = self.nodes
        conf = nodes.connection.librdkafka(queue_buffering_max_kbytes=QUEUE_KBYTES)
        with nodes.topic(partitions, self.copies, self.config) as topic:
            measures.warm_memory(min(WARM_BYTES, int(seconds * 1e9)))
            before = nodes.processor_seconds()
            records, elapsed = produce_for(
                conf, topic, partitions=partitions, record_bytes=RECORD_BYTES, seconds=seconds
            )
            spent = nodes.processor_seconds() - before
            if sum(nodes.write(topic, index) for index in range(partitions)) < records:
                raise RuntimeError(f"{self.name} has refused records")
        megabytes = records * RECORD_BYTES / 1e6
        return megabytes / elapsed, spent * 1000 / megabytes

    def latency(self, seconds: float) -> tuple[float, float]:
        with self.nodes.topic(1, self.copies, self.config) as topic:
            found = measures.client_latency(self.nodes.connection, topic, seconds)
        return found.p50 / 1000, found.p99 / 1000


def fail_over(report: Report, directory: Path) -> None:
    with rivven_nodes(directory) as (nodes, _):
        _fail_over(report, nodes, 2)


def _idle(report: Report, group: str, nodes: Nodes, seconds: float) -> None:
    before = nodes.processor_seconds()
    time.sleep(seconds)
    share = (nodes.processor_seconds() - before) / seconds / len(nodes.addresses)
    report.add(group, nodes.name, "idle, processor time of a node", 100 * share, "% of a core")
    report.add(group, nodes.name, "idle, memory of the largest node", nodes.largest_megabytes(), "MB")


def _fail_over(report: Report, nodes: Nodes, rounds: int) -> None:
    for step, whom in ((1, "a leader"), (0, "the controller")):
        found = []
        for _ in range(rounds):
            with nodes.topic(3) as topic:
                index = (nodes.metadata_leader() - 1 + step) % 3
                began = time.perf_counter()
                nodes.kill(index + 1)
                nodes.write(topic, index, without=index + 1)
                found.append(time.perf_counter() - began)
                nodes.start(index + 1)
                nodes.wait_whole()
        case = f"kill -9 of {whom} to the next acknowledgement, worst of {rounds}"
        report.add(GROUP, nodes.name, case, max(found), "s")


def at_scale(report: Report, directory: Path, seconds: float, topics: int = 100) -> None:
    """Each topic has 100 partitions with three replicas, and each partition gets a record."""
    names = [f"many-{number}" for number in range(topics)]

    @contextmanager
    def timed(case: str) -> Iterator[None]:
        began = time.perf_counter()
        yield
        report.add(SCALE_GROUP, "Rivven", case, time.perf_counter() - began, "s")

    with rivven_nodes(directory) as (nodes, cluster):
        with timed(f"creating {100 * topics:,} partitions with three replicas"):
            nodes.create(names, 100)
        with timed("first record in every partition"):
            nodes.write_everywhere(names, 100)
        nodes.wait_whole()
        time.sleep(seconds)
        _idle(report, SCALE_GROUP, nodes, 2 * seconds)
        p50, _ = Candidate("Rivven", nodes).latency(seconds / 2)
        report.add(SCALE_GROUP, "Rivven", "one record after another, p50", p50, "ms")
        victim = nodes.metadata_leader()
        with timed("kill -9 of the controller to a new record in every partition"):
            with timed("kill -9 of the controller to a new record in its last topic"):
                nodes.kill(victim)
                nodes.write(names[-1], victim - 1, without=victim)
            nodes.write_everywhere(names, 100, without=victim)
        with timed("start after the kill until all replicas are in sync"):
            cluster[victim].spawn()
            nodes.wait_whole(via=victim % 3 + 1)
        cluster[victim].wait_until_ready()
        with timed("stop and start of another node until all replicas are in sync"):
            cluster[victim % 3 + 1].stop()
            cluster[victim % 3 + 1].spawn()
            nodes.wait_whole(via=victim)
