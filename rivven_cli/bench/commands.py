"""`rivven bench`: measures the throughput and latency of any Kafka cluster, and states the method used."""

from __future__ import annotations

import math
import os
import time
import uuid
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from typing import TYPE_CHECKING, Any

import click

from rivven_cli.output import output_option, show_one
from rivven_cli.progress import Progress
from rivven_cli.session import CliSession, pass_session
from rivven_cli.shell_completion import topics
from rivven_cli.unit_options import Size, Time

if TYPE_CHECKING:
    from rivven_cli.bench.clients import Throughput

BUSY_CORES = 0.9
"""If the client uses more cores than this, the client itself may be the bottleneck."""
THOUSANDTHS = (500, 900, 990, 999)
"""The latency percentiles that the benchmark shows, in thousandths."""


_topic = click.option(
    "--topic",
    metavar="NAME",
    shell_complete=topics,
    help="Use this topic and leave the records in it. By default a temporary topic is used.",
)
_partitions = click.option(
    "--partitions",
    "-p",
    type=click.IntRange(1),
    default=1,
    show_default=True,
    help="The number of partitions of the temporary topic.",
)
_size = click.option(
    "--size", type=Size(1, 10_000_000), default=100, show_default=True, help="Bytes of each value."
)


def _seconds_option(default: int, most: int = 3600) -> Callable[[Any], Any]:
    return click.option(
        "--seconds",
        type=Time("s", 0.5, most),
        default=default,
        show_default=True,
        help="How long to measure, after a second to warm up.",
    )


@click.group()
def bench() -> None:
    """Measure a cluster's throughput and latency."""


@bench.command("produce")
@_topic
@_partitions
@_size
@_seconds_option(10)
@click.option(
    "--compression",
    type=click.Choice(["none", "gzip", "snappy", "lz4", "zstd"], case_sensitive=False),
    default="none",
    show_default=True,
)
@output_option
@pass_session
def produce(
    session: CliSession,
    topic: str | None,
    partitions: int,
    size: int,
    seconds: float,
    compression: str,
    output: str,
) -> None:
    """Measure the acknowledged records per second of one producer."""
    from rivven_cli.bench import clients as bench_clients

    with _benchmark_topic(session, topic, partitions) as name, Progress("records written") as progress:
        found = bench_clients.produce(
            session.connection,
            name,
            size=size,
            seconds=seconds,
            compression=compression,
            progress=progress.update,
        )
    method = (
        f"one idempotent producer ({_library_version()}), values of {size} random letters, compression "
        f"{compression}; records acknowledged by all replicas in {bench_clients.PARTS} parts of "
        f"{seconds / bench_clients.PARTS:g} s, after {bench_clients.WARM_UP_S:g} s"
    )
    _show(output, found, method)


@bench.command("fetch")
@_topic
@_partitions
@_size
@click.option(
    "--records",
    type=click.IntRange(20_000),
    default=1_000_000,
    show_default=True,
    help="The number of records to read in each run. Without --topic they are produced first.",
)
@output_option
@pass_session
def fetch(
    session: CliSession, topic: str | None, partitions: int, size: int, records: int, output: str
) -> None:
    """Measure the records per second of one consumer."""
    from rivven_cli.bench import clients as bench_clients

    with _benchmark_topic(session, topic, partitions) as name, Progress("records") as progress:
        if topic is None:
            bench_clients.fill(session.connection, name, size=size, count=records, progress=progress.update)
        found = bench_clients.fetch(session.connection, name, count=records, progress=progress.update)
    method = (
        f"one consumer ({_library_version()}) without a group; the same records from the beginning, "
        "once to warm up "
        f"and then {bench_clients.PARTS} times, so from the broker's memory where they fit; from the first "
        "record's arrival to the last one's"
    )
    _show(output, found, method)


@bench.command("latency")
@_topic
@_partitions
@_size
@_seconds_option(10)
@click.option(
    "--rate",
    type=click.FloatRange(0, 10_000),
    default=100,
    show_default=True,
    help="Records per second; 0 sends each when the previous one is acknowledged.",
)
@output_option
@pass_session
def latency(
    session: CliSession,
    topic: str | None,
    partitions: int,
    size: int,
    seconds: float,
    rate: float,
    output: str,
) -> None:
    """Measure how long a record takes to be acknowledged, and to reach a consumer."""
    from rivven_cli.bench import clients as bench_clients

    if not rate:
        with _benchmark_topic(session, topic, partitions) as name:
            run = bench_clients.back_to_back(session.connection, name, size)
            run(bench_clients.WARM_UP_S)
            times = [1000 * each for each in run(seconds)]
        method = (
            f"{len(times)} records of {size} bytes ({_library_version()}), each sent when "
            "the one before was "
            f"acknowledged by all replicas, after {bench_clients.WARM_UP_S:g} s"
        )
        show_one(output, {"acknowledged_ms": _percentiles(times), "method": method})
        return
    if rate * seconds < 1:
        raise click.UsageError("No record would be sent: raise --rate or --seconds.")
    with _benchmark_topic(session, topic, partitions) as name, Progress("records") as progress:
        found = bench_clients.latency(
            session.connection, name, size=size, seconds=seconds, rate=rate, progress=progress.update
        )
    method = (
        f"{len(found.received_ms)} records of {size} bytes, {rate:g} a second, one at a time without linger, "
        f"after {bench_clients.WARM_UP_S:g} s; from when each was due until this process "
        f"({_library_version()}) "
        "had its acknowledgement, and then with as many others until a consumer in it had the record"
    )
    facts = {
        "acknowledged_ms": _percentiles(found.acknowledged_ms),
        "received_ms": _percentiles(found.received_ms),
        "method": method,
    }
    show_one(output, facts)


@bench.command("connections")
@_topic
@_partitions
@click.option("--size", type=Size(1, 8192), default=100, show_default=True, help="Bytes of each value.")
@_seconds_option(10, 300)
@click.option(
    "--connections",
    "count",
    type=click.IntRange(1),
    default=50,
    show_default=True,
    help="The number of connections to open.",
)
@click.option("--idle", is_flag=True, help="Use idle consumers instead of producers.")
@output_option
@pass_session
def connections(
    session: CliSession,
    topic: str | None,
    partitions: int,
    size: int,
    seconds: float,
    count: int,
    idle: bool,
    output: str,
) -> None:
    """Measure the small requests per second that are served on many connections."""
    from rivven_cli.bench.clients import WARM_UP_S
    from rivven_cli.bench.simulated_clients import FETCH_WAIT_S, Crowd
    from rivven_client.admin.groups import target_offsets

    connection = session.connection
    with _benchmark_topic(session, topic, partitions) as name:
        # This also waits until the leaders of a new topic answer.
        ends = target_offsets(connection, [name], to="latest")
        with closing(Crowd(connection.profile.settings, name, connection.timeout_s)) as crowd:
            if idle:
                crowd.add_idle_consumers(count, [ends[partition] for partition in sorted(ends)])
            else:
                crowd.add_producers(count, b"x" * size)
            crowd.run(WARM_UP_S)
            busy, began = time.process_time(), time.perf_counter()
            durations = crowd.run(seconds)
            busy, elapsed = time.process_time() - busy, time.perf_counter() - began
    request = (
        f"a fetch that waits {FETCH_WAIT_S:g} s" if idle else f"one record of {size} bytes with acks=all"
    )
    facts = {
        "requests": len(durations),
        "requests_per_s": round(len(durations) / elapsed),
        "answered_ms": _percentiles([1000 * each for each in durations]),
        "client_cores": _format_cpu_use(output, busy / elapsed),
        "method": f"{count} connections, spread over the partitions; each sends {request}, and the next when "
        f"it has the answer, for {seconds:g} s after {WARM_UP_S:g} s",
    }
    show_one(output, facts)


@contextmanager
def _benchmark_topic(session: CliSession, topic: str | None, partitions: int) -> Iterator[str]:
    """Yields the benchmark's topic: the given one, or a temporary one that is deleted afterwards."""
    from rivven_client.admin.topics import create_topic, delete_topic, partition_numbers

    if topic is not None:
        partition_numbers(session.connection, topic)  # This reports a missing topic at once.
        yield topic
        return
    made = f"rivven-bench-{uuid.uuid4().hex[:12]}"
    create_topic(session.connection, made, partitions, {}, validate_only=False)
    try:
        yield made
    finally:
        delete_topic(session.connection, made)


def _show(output: str, found: Throughput, method: str) -> None:
    rates = sorted(found.records_per_s)
    facts: dict[str, Any] = {
        "records_per_s": round(found.median),
        "slowest_part": round(rates[0]),
        "fastest_part": round(rates[-1]),
        "megabytes_per_s": round(sorted(found.bytes_per_s)[len(rates) // 2] / 1e6, 1),
        "client_cores": _format_cpu_use(output, found.cores),
        "method": method,
    }
    if output == "table":
        facts = {name: f"{value:,}" if isinstance(value, int) else value for name, value in facts.items()}
    show_one(output, facts)


def _format_cpu_use(output: str, cores: float) -> float | str:
    if output != "table":
        return round(cores, 2)
    warning = ": this client may be the limit, not the cluster" if cores > BUSY_CORES else ""
    return f"{cores:.2f} of {os.cpu_count()}{warning}"


def _percentiles(values: Sequence[float]) -> dict[str, float]:
    """Returns the maximum, and each percentile for which there are enough samples."""
    ordered = sorted(values)
    found = {
        f"p{permille / 10:g}": round(ordered[math.ceil(len(ordered) * permille / 1000) - 1], 3)
        for permille in THOUSANDTHS
        if len(ordered) * (1000 - permille) >= 1000
    }
    return {**found, "max": round(ordered[-1], 3)}


def _library_version() -> str:
    import confluent_kafka

    return f"librdkafka {confluent_kafka.libversion()[0]}"
