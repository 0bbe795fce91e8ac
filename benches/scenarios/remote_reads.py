"""librdkafka reads a partition from the bucket, beside boto3 alone on the same objects. They take turns."""

from __future__ import annotations

import statistics
import time
from pathlib import Path

from benches.harness import measures
from benches.harness.report import Report
from tests.conformance.client import Client
from tests.features.tiered_storage.seaweed import Seaweed
from tests.features.tiered_storage.tiered import EARLIEST_LOCAL, QUICK, TIERED
from tests.shipped.broker import ShippedBroker

GROUP = "remote storage"
ROUNDS = 5
RECORD_BYTES = 4096
PIECE_BYTES = 64 << 20
CACHE_BYTES = 128 << 20
"""At most half of what a round reads, so that every byte comes from the bucket."""


def measure(report: Report, directory: Path, seconds: float) -> None:
    for sealed in (False, True):
        home = directory / ("sealed" if sealed else "plain")
        with Seaweed(home / "seaweed") as server:
            found = _compare(server, home, max(int(2 * seconds), 4) * PIECE_BYTES, sealed=sealed)
        case = f"one {'encrypted' if sealed else 'plain'} partition"
        report.add(GROUP, "boto3", f"downloading {case}", statistics.median(found.first), "MB/s")
        report.add(
            GROUP, "rivven", f"reading {case} from the bucket", statistics.median(found.second), "MB/s"
        )
        report.add(GROUP, "rivven", f"that speed, of boto3 alone, {case}", found.ratio(), "x")


def _compare(server: Seaweed, directory: Path, size: int, *, sealed: bool) -> measures.Pair:
    remote = server.settings(cache_bytes=CACHE_BYTES)
    extra = {"storage": {"remote": remote, "encryption": {"enabled": sealed}}}
    broker = ShippedBroker(directory / "broker", settings=QUICK, protocols=("sasl_plaintext",), extra=extra)
    with broker, Client(connection := broker.connection("sasl_plaintext")) as client:
        topic = client.create_topic(**TIERED | {"segment_bytes": str(PIECE_BYTES)})
        while client.list_offset(topic, -1).offset * RECORD_BYTES < size + PIECE_BYTES:
            measures.produce_megabytes(connection, topic, 1, RECORD_BYTES, 0.1)
        broker.until(lambda: len(list(broker.data.glob(f"partitions/{client.topic_id(topic)}-0/*.log"))) == 1)
        records = client.list_offset(topic, EARLIEST_LOCAL).offset
        keys = server.keys(f"{remote['prefix']}{client.topic_id(topic)}/0/0")

        def download() -> float:
            began = time.perf_counter()
            return sum(len(server.read(key)) for key in keys) / (time.perf_counter() - began) / 1e6

        def read() -> float:
            return measures.fetch_megabytes(connection, topic, 1, RECORD_BYTES, records)

        download(), read()  # The server's pages and the broker's workers are warm then.
        return measures.in_turns(ROUNDS, download, read)
