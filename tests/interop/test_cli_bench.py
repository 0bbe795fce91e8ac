"""`rivven bench` measures, says how, and leaves nothing but what goes to a topic somebody named."""

from __future__ import annotations

import json
import subprocess
from pathlib import Path
from typing import Any

import pytest

from tests.interop.reference import Reference
from tests.shipped.broker import RIVVEN
from tests.shipped.command import execute
from tests.shipped.connection import Connection

pytestmark = pytest.mark.slow


def bench(connection: Connection, directory: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    file = connection.librdkafka_file(directory / "client.properties")
    return execute([RIVVEN, "--command-config", file, "bench", *arguments, "-o", "json"], timeout=120)


@pytest.mark.parametrize(
    ("arguments", "words"),
    [
        (["produce", "--seconds", "0.5", "--size", "50"], "values of 50 random letters"),
        (["fetch", "--records", "20000", "--partitions", "3"], "from the beginning"),
    ],
    ids=lambda value: value[0],
)
def test_throughput(reference: Reference, tmp_path: Path, arguments: list[str], words: str) -> None:
    done = bench(reference.connection, tmp_path, *arguments)
    assert done.returncode == 0, done.stderr
    found: dict[str, Any] = json.loads(done.stdout)
    assert found["slowest_part"] <= found["records_per_s"] <= found["fastest_part"]
    assert found["client_cores"] > 0
    assert words in found["method"]
    assert not [name for name in reference.admin.list_topics(timeout=10).topics if "bench" in name]


def test_latency_in_a_topic_of_ones_own(
    user: Connection, reference: Reference, topic: str, tmp_path: Path
) -> None:
    done = bench(user, tmp_path, "latency", "--topic", topic, "--seconds", "0.5", "--rate", "200")
    assert done.returncode == 0, done.stderr
    found = json.loads(done.stdout)
    assert found["method"].startswith("100 records of 100 bytes")
    for times in (found["acknowledged_ms"], found["received_ms"]):
        assert 0 < times["p50"] <= times["p90"] <= times["p99"] <= times["max"]
    assert len(reference.read(topic)) == 600


def test_what_cannot_be_measured_is_said(user: Connection, topic: str, tmp_path: Path) -> None:
    done = bench(user, tmp_path, "fetch", "--topic", topic)
    assert (done.returncode, "too few to measure" in done.stderr) == (16, True)
    assert bench(user, tmp_path, "produce", "--topic", f"{topic}-missing").returncode == 13
    assert bench(user, tmp_path, "produce").returncode == 12
