"""The memory of `rivven query`, at a million records and at ten times as many."""

from __future__ import annotations

import os
import shlex
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from benches.harness.brokers import RELAXED, Rivven
from benches.harness.report import Report
from tests.shipped.broker import RIVVEN

RECORDS = 1_000_000
SQL = "SELECT count(*), count(DISTINCT item), sum(price * quantity), max(customer) FROM {}"
ORDER = b'{"id":%d,"item":"item-%d","quantity":%d,"price":%d.5,"customer":"customer-%d","paid":true}\n'


def query_memory(report: Report, directory: Path) -> None:
    with _filled(directory, small=1, large=10) as command:
        few = _peak_megabytes(f"{command} query '{SQL.format('small')}'", RECORDS)
        many = _peak_megabytes(f"{command} query '{SQL.format('large')}'", 10 * RECORDS)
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


def _peak_megabytes(command: str, records: int) -> float:
    with subprocess.Popen(command, shell=True, stdout=subprocess.PIPE, text=True) as process:
        printed = process.stdout.read()
        _, status, usage = os.wait4(process.pid, 0)
    assert status == 0 and str(records) in printed, printed
    return usage.ru_maxrss * 1024 / 1e6
