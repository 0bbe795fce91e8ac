"""Three encrypted nodes take the load `flat` with retention, and one of them is killed and started again.

Kafka's producer is idempotent, and its tool fails if a send does. So each record of a burst was acknowledged
once, and the scenario fails unless a group reads exactly as many, and the logs end there.
"""

from __future__ import annotations

import time
from contextlib import closing
from functools import partial
from pathlib import Path

from benches.harness.checkouts import OURS
from benches.harness.deployments import MB, Deployment, rivven_deployment
from benches.harness.kafka_tools import KafkaTools
from benches.harness.loads import SECURE
from benches.harness.report import Report
from benches.scenarios.endurance import DOWN_SECONDS, PATIENCE_SECONDS, RESTARTED_NODE, all_in_sync
from rivven.protocol.api import ApiKey
from rivven.protocol.messages import ListOffsetsRequest
from tests.conformance.client import Client
from tests.shipped.waiting import until

GROUP = "flat_endurance"
SECONDS = 600
PARTITIONS, BURST_RECORDS = 16, 200_000
RETENTION = {"segment.bytes": str(8 * MB), "retention.bytes": str(24 * MB)}
"""A partition keeps about twice its part of a burst, so the group loses nothing by lagging."""
EARLIEST, LATEST = -2, -1


def measure(report: Report, directory: Path, seconds: float) -> None:
    with (
        closing(KafkaTools(directory, 2 * PATIENCE_SECONDS)) as tools,
        rivven_deployment(OURS, directory / "nodes", 3) as nodes,
        nodes.side.topic(SECURE, PARTITIONS, RETENTION) as topic,
    ):
        began, acknowledged, was_killed = time.monotonic(), 0, False
        while (elapsed := time.monotonic() - began) < seconds or not was_killed:
            producer = tools.produce(nodes, topic, BURST_RECORDS, -1, 1024)
            if elapsed >= seconds / 4 and not was_killed:
                was_killed = True
                _kill_under_load(nodes, topic, acknowledged)
            producer()
            acknowledged += BURST_RECORDS
            if (read := tools.consume(nodes, topic, BURST_RECORDS, group=topic)().records) != BURST_RECORDS:
                raise RuntimeError(f"the group read {read:.0f} of a burst's {BURST_RECORDS} records")
            print(time.strftime("%X"), f"{acknowledged:,} acknowledged and read", flush=True)
        until(partial(all_in_sync, nodes, [topic]), PATIENCE_SECONDS, lambda: "A replica lags.")
        if (stored := _sum_of_offsets(nodes, topic, LATEST)) != acknowledged:
            raise RuntimeError(f"the logs end after {stored} of {acknowledged} acknowledged records")
        report.add(GROUP, "Rivven", "duration", elapsed / 60, "minutes")
        report.add(GROUP, "Rivven", "acknowledged and read", acknowledged, "records")
        report.add(
            GROUP, "Rivven", "removed by retention", _sum_of_offsets(nodes, topic, EARLIEST), "records"
        )


def _kill_under_load(nodes: Deployment, topic: str, acknowledged: int) -> None:
    until(
        lambda: _sum_of_offsets(nodes, topic, LATEST) > acknowledged + BURST_RECORDS // 10, PATIENCE_SECONDS
    )
    print(f"killing node {RESTARTED_NODE}", flush=True)
    nodes.kill(RESTARTED_NODE)
    time.sleep(DOWN_SECONDS)
    nodes.start(RESTARTED_NODE)


def _sum_of_offsets(nodes: Deployment, topic: str, timestamp: int) -> int:
    """Only a partition's leader answers."""
    kind, offsets = ListOffsetsRequest, {}
    asked = [
        kind.ListOffsetsPartition(partition_index=index, timestamp=timestamp) for index in range(PARTITIONS)
    ]
    request = kind(replica_id=-1, topics=[kind.ListOffsetsTopic(name=topic, partitions=asked)])
    for connection in nodes.side.listeners[SECURE]:
        with Client(connection) as client:
            [answer] = client.call(ApiKey.LIST_OFFSETS, 9, request).topics
        offsets |= {each.partition_index: each.offset for each in answer.partitions if not each.error_code}
    return sum(offsets.values())
