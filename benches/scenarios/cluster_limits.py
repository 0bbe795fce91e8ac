"""What limits three replicas on one machine: its one disk, and where the nodes' processor time goes."""

from __future__ import annotations

import os
import shutil
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from statistics import median

from benches.harness import measures
from benches.harness.clusters import rivven_nodes
from benches.harness.profiles import PARTS, profiled
from benches.harness.report import Report
from benches.scenarios.replication import WARM_BYTES, Candidate

GROUP = "cluster, what limits it"


def measure(report: Report, directory: Path, seconds: float) -> None:
    with rivven_nodes(directory) as (nodes, _):
        ours, disk = [], []
        for _ in range(3):
            ours.append(Candidate("Rivven", nodes).throughput(6, seconds * 2 / 3)[0])
            disk.append(_three_writers(directory, 4 << 20, seconds * 2 / 3) * (4 << 20) / 1e6)
        case, alone = "three synced replicas on one disk", "write and fdatasync alone"
        report.add(GROUP, "Rivven", case, median(ours), "MB/s")
        report.add(GROUP, alone, case, median(disk), "MB/s")
        report.add(GROUP, alone, f"{case}, one record", 1000 / _three_writers(directory, 1024, 1), "ms")
        if shutil.which("perf") is None:
            report.note("profile: there is none of the cluster, because perf is not installed")
            return
        for candidate in (Candidate("Rivven", nodes), Candidate("Rivven, one replica", nodes, 1)):
            for part, cost in _profile(candidate, seconds).items():
                report.add(GROUP, candidate.name, f"processor time, {part}", cost, "ms/MB")


def _three_writers(directory: Path, size: int, seconds: float) -> float:
    """How often in a second each of three threads appends that many bytes to its file and syncs it."""
    paths = [directory / f"copy-{number}" for number in range(3)]
    measures.warm_memory(WARM_BYTES)
    with ThreadPoolExecutor(3) as pool:
        rate = median(pool.map(partial(_append, os.urandom(size), seconds), paths))
    for path in paths:
        path.unlink()
    return rate


def _append(data: bytes, seconds: float, path: Path) -> float:
    count, began = 0, time.perf_counter()
    with path.open("wb", buffering=0) as file:
        while (elapsed := time.perf_counter() - began) < seconds:
            file.write(data)
            os.fdatasync(file.fileno())
            count += 1
    return count / elapsed


def _profile(candidate: Candidate, seconds: float) -> dict[str, float]:
    """The cost of a megabyte, divided as perf's samples are among the libraries."""
    with profiled(map(candidate.nodes.pid, candidate.nodes.addresses)) as hits:
        _, cost = candidate.throughput(6, seconds)
    parts = Counter(hit.part if hit.part in PARTS.values() else "other" for hit in hits)
    return {part: cost * count / parts.total() for part, count in parts.items()}
