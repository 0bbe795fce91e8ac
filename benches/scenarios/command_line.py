"""`rivven produce` beside `kcat -P`, the same lines to one broker."""

from __future__ import annotations

import random
import shutil
import statistics
import string
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

from benches.harness.brokers import RELAXED, Rivven
from benches.harness.measures import in_turns
from benches.harness.report import Report
from tests.shipped.broker import RIVVEN

LINES = 3_000_000
LINE_BYTES = 100
ROUNDS = 5

BARE_LOOP = f"""
import collections, itertools, sys, confluent_kafka
producer = confluent_kafka.Producer({{"bootstrap.servers": sys.argv[1]}})
calls = [(sys.argv[2], bytes({LINE_BYTES}))] * 1000
for _ in range({LINES} // 1000):
    collections.deque(itertools.starmap(producer.produce, calls), 0)
    producer.poll(0)
    while len(producer) > 99_000:
        producer.poll(0.005)
producer.flush()
"""
"""What the library alone takes with kcat's settings: it reads nothing and runs no Python for a record."""


def command_line(report: Report, directory: Path, rounds: int = ROUNDS) -> None:
    """Lines a second from a file, from the start of each process to its end."""
    kcat = shutil.which("kcat")
    if kcat is None:
        report.note("kcat is not installed: `rivven produce` has nothing to be measured beside")
        return
    lines = directory / "lines"
    _write(lines)
    rivven = Rivven(directory / "broker").start()
    try:
        servers = rivven.connection("plaintext").bootstrap
        topics = iter(f"lines-{number}" for number in range(6 * rounds))

        def measured(*command: str) -> Callable[[], float]:
            return lambda: _lines_per_second(rivven, next(topics), lines, command)

        pair = in_turns(
            rounds,
            measured(kcat, "-P", "-b", servers, "-t"),
            measured(str(RIVVEN), "--bootstrap-server", servers, "produce"),
        )
        idempotent = in_turns(  # `rivven produce` is idempotent, and kcat by default is not.
            rounds,
            measured(kcat, "-P", "-X", "enable.idempotence=true", "-b", servers, "-t"),
            measured(str(RIVVEN), "--bootstrap-server", servers, "produce"),
        )
        bare = in_turns(
            rounds,
            measured(kcat, "-P", "-b", servers, "-t"),
            measured(sys.executable, "-c", BARE_LOOP, servers),
        )
    finally:
        rivven.stop()
    case = f"lines of {LINE_BYTES} B from a file, plaintext"
    report.add("command line", "Rivven", f"kcat -P, {case}", statistics.median(pair.first), "/s")
    report.add("command line", "Rivven", f"rivven produce, {case}", statistics.median(pair.second), "/s")
    report.add("command line", "Rivven", "the second to the first", pair.ratio(), "x")
    report.add("command line", "Rivven", "rivven produce to kcat with idempotence", idempotent.ratio(), "x")
    report.add("command line", "Rivven", "a bare loop over confluent-kafka to kcat", bare.ratio(), "x")


def _lines_per_second(rivven: Rivven, topic: str, lines: Path, command: tuple[str, ...]) -> float:
    rivven.make_topic(topic, 1, RELAXED)
    with lines.open("rb") as stream:
        started = time.perf_counter()
        subprocess.run([*command, topic], stdin=stream, capture_output=True, check=True, cwd=lines.parent)
        seconds = time.perf_counter() - started
    rivven.drop_topic(topic)
    return LINES / seconds


def _write(path: Path) -> None:
    chosen = random.Random(1)
    some = "".join(
        "".join(chosen.choices(string.ascii_letters, k=LINE_BYTES)) + "\n" for _ in range(LINES // 1_000)
    )
    with path.open("w") as stream:
        for _ in range(1_000):
            stream.write(some)
