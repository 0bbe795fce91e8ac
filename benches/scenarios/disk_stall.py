"""The peak memory of an encrypted broker whose disk stalls under 150 producers, for each shape of request."""

from __future__ import annotations

import re
import shutil
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

from benches.harness import measures
from benches.harness.report import Report
from benches.scenarios.encryption import CONFIG
from rivven.app.process_tuning import CALM_SECONDS
from rivven.errors import ErrorCode
from tests.conformance.client import Client
from tests.shipped.broker import ShippedBroker
from tests.shipped.disk_stall import Flood, StallingDisk

GROUP = "memory in a disk stall"
TARGET = "<= 600"
PRODUCERS, PARTITIONS = 150, 12
SETTLED_SECONDS = 2
"""The stall ends once the broker has read nothing for this long."""
FLOODS = {
    "100 bytes, acks=0": Flood(400, 100, acks=0),
    "100 batches of 100 bytes": Flood(10, 100, batches=100),
    "500 batches of 100 bytes": Flood(3, 100, batches=500),
    "100 KB": Flood(48, 100_000),
    "200 KB, timing out": Flood(24, 200_000, timeout_ms=100),
    "1 MB": Flood(5, 1_000_000),
    "1 MB, acks=0": Flood(5, 1_000_000, acks=0),
}
RECOVERY_CASE = "1 MB, acks=0"


def measure(report: Report, directory: Path) -> None:
    for place, (case, flood) in enumerate(FLOODS.items()):
        broker = ShippedBroker(directory / f"broker-{place}", extra=CONFIG)
        disk = StallingDisk(broker)
        with broker:
            _stall_and_recover(broker, disk, flood)
            report.add(GROUP, "Rivven", f"peak: {case}", _peak_megabytes(broker.pid), "MB", TARGET)
            if case == RECOVERY_CASE:
                time.sleep(2 * CALM_SECONDS + 1)
                resident = measures.resident_megabytes(broker.pid)
                report.add(GROUP, "Rivven", f"after the flood: {case}", resident, "MB")
        shutil.rmtree(broker.directory)


def _stall_and_recover(broker: ShippedBroker, disk: StallingDisk, flood: Flood) -> None:
    with ExitStack() as stack, ThreadPoolExecutor(PRODUCERS) as threads:
        clients = [stack.enter_context(Client(broker.connection())) for _ in range(PRODUCERS)]
        partitions = PARTITIONS + flood.batches - 1
        topic = clients[0].create_topic(None, partitions)
        Flood(1, 1, partitions).send(clients[0], topic)  # This opens the logs.
        with disk.stalled():
            sending = [
                threads.submit(flood.send, client, topic, place % PARTITIONS)
                for place, client in enumerate(clients)
            ]
            before = -1.0
            while (received := broker.metric("rivven_received_bytes_total")) > before:
                before = received
                time.sleep(SETTLED_SECONDS)
        for each in sending:
            if errors := each.result().keys() - {ErrorCode.NONE, ErrorCode.REQUEST_TIMED_OUT}:
                raise RuntimeError(f"batches were refused with {errors}")
        broker.until(lambda: not broker.metric("rivven_request_memory_bytes"))


def _peak_megabytes(pid: int) -> float:
    """The sum of the highest resident memory of each process."""
    statuses = "".join(Path(f"/proc/{each}/status").read_text() for each in measures.family(pid))
    return sum(map(int, re.findall(r"VmHWM:\s+(\d+) kB", statuses))) / 1024
