"""`rivven query` beside `rivven consume` piped into DuckDB, and its memory at ten times the records."""

from __future__ import annotations

import os
import shlex
import statistics
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from benches.harness.brokers import RELAXED, Rivven
from benches.harness.measures import in_turns
from benches.harness.report import Report
from tests.shipped.broker import RIVVEN

RECORDS = 1_000_000
ROUNDS = 3
SQL = "SELECT count(*), count(DISTINCT item), sum(price * quantity), max(customer) FROM {}"
STDIN = (
    "read_ndjson('/dev/stdin', columns={item: 'TEXT', quantity: 'INT8', price: 'DOUBLE', customer: 'TEXT'})"
)
"""The peer is told its columns, because DuckDB fails when it detects them in a long pipe."""
PIPED = "import duckdb, sys; print(duckdb.sql(sys.argv[1]).fetchall())"
ORDER = b'{"id":%d,"item":"item-%d","quantity":%d,"price":%d.5,"customer":"customer-%d","paid":true}\n'


def query(report: Report, directory: Path) -> None:
    """Each side is timed from the start of its processes to their end."""
    with _filled(directory, small=1) as command:
        duckdb = shlex.join([sys.executable, "-c", PIPED, SQL.format(STDIN)])
        pipe = f"{command} consume small --from-beginning --exit-at-end | {duckdb}"
        ours = f"{command} query '{SQL.format('small')}'"
        pair = in_turns(ROUNDS, lambda: _run(pipe, RECORDS)[0], lambda: _run(ours, RECORDS)[0])
    report.add("query", "Rivven", "rivven consume piped into DuckDB", statistics.median(pair.first), "/s")
    report.add("query", "Rivven", "rivven query", statistics.median(pair.second), "/s")
    report.add("query", "Rivven", "the second to the first", pair.ratio(), "x")


def query_memory(report: Report, directory: Path) -> None:
    with _filled(directory, small=1, large=10) as command:
        _, few = _run(f"{command} query '{SQL.format('small')}'", RECORDS)
        _, many = _run(f"{command} query '{SQL.format('large')}'", 10 * RECORDS)
    report.add("query", "Rivven", "peak memory at a million records", few, "MB")
    report.add("query", "Rivven", "peak memory at ten million to that", many / few, "x")


@contextmanager
def _filled(directory: Path, **millions: int) -> Iterator[str]:
    """The command line for a broker that has these topics."""
    with (directory / "lines").open("wb") as stream:
        stream.writelines(ORDER % (n, n % 100, n % 7, n % 90, n % 5000) for n in range(RECORDS))
    rivven = Rivven(directory / "broker").start()
    try:
        command = shlex.join([str(RIVVEN), "--bootstrap-server", rivven.connection("plaintext").bootstrap])
        for topic, copies in millions.items():
            rivven.make_topic(topic, 3, RELAXED)
            fill = f"cat {'lines ' * copies} | {command} produce {topic}"
            subprocess.run(fill, shell=True, check=True, capture_output=True, cwd=directory)
        yield command
    finally:
        rivven.stop()


def _run(command: str, records: int) -> tuple[float, float]:
    """Records a second, and the peak of resident megabytes."""
    started = time.perf_counter()
    with subprocess.Popen(command, shell=True, stdout=subprocess.PIPE, text=True) as process:
        printed = process.stdout.read()
        _, status, usage = os.wait4(process.pid, 0)
    assert status == 0 and str(records) in printed, printed
    return records / (time.perf_counter() - started), usage.ru_maxrss * 1024 / 1e6
