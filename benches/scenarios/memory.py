"""Whether a busy broker's memory stays flat while connections and topics come and go.

docs/internals/benchmarks.md has the method.
"""

from __future__ import annotations

import multiprocessing
import shutil
from collections.abc import Sequence
from multiprocessing.pool import Pool
from pathlib import Path

from benches.harness import measures
from benches.harness.checkouts import Candidate
from benches.harness.churn import ANSWER_SECONDS_MAX, MIX, WIDE_PARTITIONS, Visitor, monitoring
from benches.harness.report import Report
from rivven.protocol.api import ApiKey
from tests.conformance.client import Client, batch, produce_request
from tests.shipped.broker import ShippedBroker

GROUP = "memory under churn"
CONNECTIONS, EARLY_CONNECTIONS, WAVE_CONNECTIONS = 60_000, 6_000, 3_000
TARGET = "<= 1.1"
MEGABYTES_MAX = 1024
"""A broker that needs more memory than this is measured no further."""
CLIENTS = 3
"""So many processes connect at a time, so that the broker need not wait."""
FETCHED_RECORDS, RECORD_BYTES = 10, 1000


def measure(report: Report, directory: Path, candidates: Sequence[Candidate]) -> None:
    """The first candidate is ours, and only it has the target."""
    for place, candidate in enumerate(candidates):
        broker = ShippedBroker(directory / f"broker-{place}")  # Clients keep an authority by its path.
        candidate.install([broker])
        # The clients fork before any thread runs.
        with multiprocessing.get_context("fork").Pool(CLIENTS) as clients, broker:
            if broker.ready["tls_engines"]["sasl_ssl"] != "rustls":
                raise RuntimeError("the broker has only one TLS engine; build the wheel first")
            sizes, pause_seconds = _churn(broker, clients)
            clients.close()  # The end of the block would interrupt them, with a traceback each.
            clients.join()
            for cause in measures.metric_lines(broker.metrics_address(), "rivven_loop_stall_cause"):
                print(cause)
        shutil.rmtree(broker.directory)
        name, last = candidate.name, max(sizes)
        if last < CONNECTIONS:
            report.note(f"memory: {name} passed {MEGABYTES_MAX:,} MB, and ended after {last:,} connections")
        early, target = sizes[EARLY_CONNECTIONS], TARGET if candidate is candidates[0] else ""
        report.add(GROUP, name, f"after {EARLY_CONNECTIONS:,} connections", early, "MB")
        report.add(GROUP, name, f"at the end, after up to {CONNECTIONS:,}", sizes[last], "MB")
        report.add(GROUP, name, "the second to the first", sizes[last] / early, "times", target)
        report.add(GROUP, name, "the most after any wave", max(sizes.values()), "MB")
        report.add(GROUP, name, "longest pause", 1000 * pause_seconds, "ms")


def _churn(broker: ShippedBroker, clients: Pool) -> tuple[dict[int, float], float]:
    """Returns the memory after each wave, by the connections so far, and the longest pause."""
    connection, sizes = broker.connection(), {}
    with Client(connection) as admin:
        visitor = Visitor(connection, broker.ready["admin"], admin.create_topic("fetched"))
        admin.produced(visitor.topic, *[bytes(RECORD_BYTES)] * FETCHED_RECORDS)
        watched = _wide_topic(admin)
        with monitoring(connection, watched), measures.probing(connection) as waits:
            for count in range(WAVE_CONNECTIONS, CONNECTIONS + 1, WAVE_CONNECTIONS):
                passing = _wide_topic(admin)
                clients.map(visitor.visit, [MIX] * (WAVE_CONNECTIONS // len(MIX)), 1)
                if code := admin.delete_topic(passing):
                    raise RuntimeError(f"{passing} was not deleted, with error {code}")
                sizes[count] = measures.resident_megabytes(broker.pid)
                print(f"{count:6} connections: {sizes[count]:.0f} MB", flush=True)
                if count >= EARLY_CONNECTIONS and sizes[count] > MEGABYTES_MAX:
                    break
    return sizes, max(waits)


def _wide_topic(admin: Client) -> str:
    """A new topic with a record in each partition."""
    topic = admin.create_topic(None, WIDE_PARTITIONS)
    request = produce_request(topic, *[batch(b"x")] * WIDE_PARTITIONS, timeout_ms=1000 * ANSWER_SECONDS_MAX)
    [answer] = admin.call(ApiKey.PRODUCE, 9, request, ANSWER_SECONDS_MAX).responses
    if any(each.error_code for each in answer.partition_responses):
        raise RuntimeError(f"{topic} has refused a record")
    return topic
