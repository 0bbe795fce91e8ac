"""What a test waits for a broker: `rivven.testing`, beside Apache Kafka in the same run."""

from __future__ import annotations

import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from statistics import median

from benches.harness.report import Report
from rivven.testing import Broker
from rivven_client import sync
from tests.interop.programs import java_programs
from tests.shipped.apache_kafka import ApacheKafka

ROUNDS = 5

IMPORTS = {
    "the broker": "import rivven.app.serve",
    "the broker's libraries": "import asyncio, click, cryptography.x509, msgspec, pydantic.main, yaml",
}
"""A first broker cannot start sooner than Python has imported these."""


def milliseconds(step: Callable[[], object]) -> float:
    started = time.perf_counter()
    step()
    return (time.perf_counter() - started) * 1000


def run(report: Report) -> None:
    """Medians; each start ends when a topic has been made, each reset when it is there again.

    The first broker of a test process imports the code, and those that start while one runs are forked.
    """
    users = {"shop": "any password"}
    starts: dict[str, list[float]] = {}
    resets: list[float] = []
    java = java_programs()[0]
    for number in range(ROUNDS):
        for name, options in (("plaintext", {}), ("TLS and SCRAM", {"tls": True, "users": users})):
            broker = Broker(topics=["orders"], **options)  # type: ignore[arg-type]
            starts.setdefault(f"rivven.testing|{name}, first", []).append(milliseconds(broker.start))
            further = Broker(topics=["orders"], **options)  # type: ignore[arg-type]
            starts.setdefault(f"rivven.testing|{name}, further", []).append(milliseconds(further.start))
            further.stop()
            if options:
                with sync.Producer(**broker.settings_for("rivven")) as producer:
                    producer.send("orders", b"one")
                resets.append(milliseconds(broker.reset))
            broker.stop()
        with tempfile.TemporaryDirectory() as directory:
            if java is not None and number < ROUNDS // 4:
                kafka = ApacheKafka(Path(directory) / "kafka", java.tool_command)
                starts.setdefault("Apache Kafka|plaintext", []).append(_peer(kafka))
    for name, measured in starts.items():
        who, _, how = name.partition("|")
        report.add("broker for tests", who, f"start to the first topic, {how}", median(measured), "ms")
    report.add("broker for tests", "rivven.testing", "reset for the next test", median(resets), "ms")
    for name, imports in IMPORTS.items():
        program = f"import gc, os; gc.disable(); {imports}; os._exit(0)"
        python = partial(subprocess.run, [sys.executable, "-c", program], check=True)
        spent = median(milliseconds(python) for _ in range(ROUNDS))
        report.add("broker for tests", "Python", f"start and only import {name}", spent, "ms")


def _peer(peer: ApacheKafka) -> float:
    started = time.perf_counter()
    with peer:
        with sync.Admin(servers=peer.bootstrap, tls=False) as admin:
            admin.create_topic("orders", partitions=1)
        return (time.perf_counter() - started) * 1000
