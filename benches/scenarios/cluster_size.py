"""What an idle node costs, and how long a change takes to reach every node, as the cluster grows."""

from __future__ import annotations

import re
import subprocess
import time
from collections import Counter
from contextlib import ExitStack
from pathlib import Path
from statistics import median

from benches.harness import measures
from benches.harness.clusters import WAIT_SECONDS_MAX, rivven_nodes, until
from benches.harness.report import Report, table
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from tests.conformance.client import Client, fresh
from tests.shipped.cluster import ShippedCluster

SIZES = (3, 10, 30)
TOPICS, TOPICS_PER_REQUEST = 10_000, 500
CHANGES = 50
PAUSE_SECONDS = 0.1
SETTLE_SECONDS = 3.0
RESTART_SECONDS_MAX = 300

Figures = dict[str, str]


def measure(report: Report, directory: Path, seconds: float) -> None:
    empty, full = {}, {}
    for size in SIZES:
        with rivven_nodes(directory / str(size), size) as (_, cluster), ExitStack() as stack:
            clients = [stack.enter_context(cluster.client(node)) for node in cluster.nodes]
            empty[size] = _idle(cluster, seconds) | _delays(clients)
            filling = _fill(cluster, clients[0])
            full[size] = filling | _idle(cluster, seconds) | _delays(clients) | _lose_controller(cluster)
            full[size] |= _restart(cluster)
        tables = _table("a new cluster", empty), _table(f"with {TOPICS:,} topics", full)
        report.section("cluster size", "\n\n".join(tables))


def _table(title: str, by_size: dict[int, Figures]) -> str:
    rows = [[name, *(figures[name] for figures in by_size.values())] for name in by_size[SIZES[0]]]
    return table([title, *(f"{size} nodes" for size in by_size)], rows)


def _idle(cluster: ShippedCluster, seconds: float) -> Figures:
    pids = [node.pid for node in cluster.nodes.values()]
    controller = cluster[cluster.quorum().leader_id].pid
    time.sleep(SETTLE_SECONDS)
    (_, sent_before), began = _peer_traffic(cluster), time.monotonic()
    before = {pid: measures.processor_seconds(pid) for pid in pids}
    time.sleep(seconds)
    connections, sent = _peer_traffic(cluster)
    elapsed = time.monotonic() - began
    found = {
        "% of a core": {pid: 100 * (measures.processor_seconds(pid) - before[pid]) / elapsed for pid in pids},
        "MB": {pid: measures.resident_megabytes(pid) for pid in pids},
        "connections": connections,
        "messages sent/s": {pid: (sent[pid] - sent_before[pid]) / elapsed for pid in pids},
    }
    figures = {}
    for unit, by_pid in found.items():
        usual, digits = median(by_pid[pid] for pid in pids if pid != controller), int("%" in unit)
        figures[f"idle node (controller), {unit}"] = f"{usual:.{digits}f} ({by_pid[controller]:.{digits}f})"
    return figures


def _peer_traffic(cluster: ShippedCluster) -> tuple[Counter[int], Counter[int]]:
    """By process, its connections with other nodes, and the TCP segments with data that it sent on them."""
    listeners = [section["listener"]["bind"] for section in cluster.sections.values()]
    ours = " or ".join(f"src {address} or dst {address}" for address in listeners)
    listed = subprocess.check_output(["ss", "-tinpHO", "state", "established", ours], text=True)
    connections, sent = Counter[int](), Counter[int]()
    for pid, segments in re.findall(r"pid=(\d+).* data_segs_out:(\d+)", listed):
        connections[int(pid)] += 1
        sent[int(pid)] += int(segments)
    return connections, sent


def _delays(clients: list[Client]) -> Figures:
    delays = []
    for number in range(CHANGES):
        time.sleep(PAUSE_SECONDS)
        delays.append(1000 * _change(clients[number % len(clients)], clients))
    return {"a new topic at every node, median (worst), ms": f"{median(delays):.0f} ({max(delays):.0f})"}


def _change(via: Client, lacking: list[Client]) -> float:
    """Seconds from the request for a new topic until each of these nodes has shown it."""
    began = time.perf_counter()
    topic = m.MetadataRequest.MetadataRequestTopic(name=via.create_topic())
    request = m.MetadataRequest(topics=[topic], allow_auto_topic_creation=False)

    def everywhere() -> bool:
        nonlocal lacking
        asked = [(client, client.send(ApiKey.METADATA, 12, request)) for client in lacking]
        lacking = [
            each for each, sent in asked if each.receive(ApiKey.METADATA, 12, sent).topics[0].error_code
        ]
        return not lacking

    until(everywhere, 0.001)
    return time.perf_counter() - began


def _fill(cluster: ShippedCluster, client: Client) -> Figures:
    """Create the topics, each with one partition and three replicas."""
    asked, began = m.CreateTopicsRequest, time.monotonic()
    for _ in range(TOPICS // TOPICS_PER_REQUEST):
        topics = [
            asked.CreatableTopic(name=fresh(), num_partitions=1, replication_factor=3)
            for _ in range(TOPICS_PER_REQUEST)
        ]
        request = asked(topics=topics, timeout_ms=WAIT_SECONDS_MAX * 1000)
        for topic in client.call(ApiKey.CREATE_TOPICS, 7, request, WAIT_SECONDS_MAX).topics:
            if topic.error_code:
                raise RuntimeError(f"a topic was refused: {topic}")
    for node in cluster.nodes.values():
        measures.wait_until_idle(node.pid, 30)
    return {"creating them, s": f"{time.monotonic() - began:.0f}"}


def _lose_controller(cluster: ShippedCluster) -> Figures:
    lost = cluster.quorum().leader_id
    with ExitStack() as stack:
        clients = [stack.enter_context(cluster.client(node)) for node in cluster.nodes if node != lost]
        cluster[lost].kill()
        delay = _change(clients[-1], clients)
    time.sleep(SETTLE_SECONDS)
    logged = "".join(node.logged() for node in cluster.nodes.values())
    fenced = set(re.findall(r"fencing node (\d+)", logged)) - {str(lost)}
    return {
        "the same just after the controller is killed, ms": f"{1000 * delay:,.0f}",
        "running nodes that were ever fenced": str(len(fenced)),
    }


def _restart(cluster: ShippedCluster) -> Figures:
    for node_id in list(cluster.running):
        cluster[node_id].kill()
    began = time.monotonic()
    for node in cluster.nodes.values():
        node.spawn()
    for node in cluster.nodes.values():
        node.wait_until_ready(RESTART_SECONDS_MAX)
    return {"all ready after all were killed, s": f"{time.monotonic() - began:.0f}"}
