"""What an erasure costs a live load: its delay while segments are rewritten, beside its delay before."""

from __future__ import annotations

import os
import time
from pathlib import Path
from statistics import median

from benches.harness import live
from benches.harness.brokers import RELAXED
from benches.harness.loads import SECURE, SYNCING, live_run
from benches.harness.report import Report
from benches.harness.sides import Side
from rivven.log.wal_format import WAL_NAMES
from rivven_client.admin.http import path
from tests.conformance.client import Client, batch
from tests.shipped.broker import ShippedBroker
from tests.shipped.erasures import NO_WAIT, let_erase, order_erasure, wait_for_order
from tests.shipped.tenants import api_of

ROUNDS, TURN_SECONDS = 5, 2.0
BATCHES, RECORDS, RECORD_BYTES = 2_400, 250, 1_000
"""600 MB, in which each order lists one record of every hundredth batch."""
STAMP_MS = int(time.time() * 1000)


def measure(report: Report, directory: Path) -> None:
    with ShippedBroker(directory, settings=NO_WAIT) as broker, Client(broker.connection()) as client:
        wal_files, api, first = (broker.data / WAL_NAMES[-1],), api_of(broker), 0
        side = Side("Rivven", [broker.pid], {SECURE: [broker.connection()]}, wal_files=wal_files)
        let_erase(api, broker.admin.user)
        archive = client.create_topic(erasure_enable="true", segment_bytes=str(100 << 20))
        values = [os.urandom(RECORD_BYTES) for _ in range(RECORDS)]
        data = batch(*values, timestamps=[STAMP_MS] * RECORDS)
        assert not any(client.produce(archive, data).error_code for _ in range(BATCHES))
        topic = {"topic": archive, "topic_id": str(client.topic_id(archive))}
        for name, config in (("without syncs", RELAXED), ("with syncs", SYNCING)):
            before, during, rates = [], [], []
            with live_run(live.java, live.Traffic(100, 5_000), config, side) as run:
                run(5 * TURN_SECONDS)
                for _ in range(ROUNDS):
                    before.append(run(2 * TURN_SECONDS)[1:])
                    offsets = list(range(first := first + 1, BATCHES * RECORDS, 100 * RECORDS))
                    listed = {"offsets": offsets, "timestamps": [STAMP_MS] * len(offsets)}
                    searched = {"partition": 0, "start": 0, "end": BATCHES * RECORDS, **listed}
                    order = order_erasure(api, {**topic, "partitions": [searched]})
                    run(TURN_SECONDS / 2)
                    during.append(run(4 * TURN_SECONDS)[1:])
                    assert api.get(path("erasures", order))["state"] == "running"
                    done = wait_for_order(api, order)
                    rates.append(BATCHES * len(data) / 1000 / (done["finished_ms"] - done["starts_ms"]))
            for at, figure in enumerate(("p50", "p99")):
                ratio = median(ours[at] / its[at] for ours, its in zip(during, before, strict=True))
                report.add(
                    "erasure", name, f"live {figure} before", median(x[at] for x in before) / 1000, "ms"
                )
                report.add("erasure", name, f"live {figure} during an erasure", ratio, "x")
            report.add("erasure", name, "segments that are done", median(rates), "MB/s")
