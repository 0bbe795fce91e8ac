"""`rivven top`: data for programs, and a screen for people that `q` ends."""

from __future__ import annotations

import json
import os
import pty
import select
import subprocess
from pathlib import Path

import pytest
from confluent_kafka import Consumer, Producer

from tests.shipped.broker import RIVVEN, ShippedBroker
from tests.shipped.command import execute
from tests.shipped.connection import Connection

SECONDS_MAX = 30.0


@pytest.mark.medium
def test_top_command_prints_cluster_statistics_as_machine_readable_data(
    user: Connection, topic: str, tmp_path: Path
) -> None:
    producer = Producer(user.librdkafka())
    for _ in range(5):
        producer.produce(topic, b"x")
    assert producer.flush(20) == 0
    consumer = Consumer(user.librdkafka(group_id=topic) | {"auto.offset.reset": "earliest"})
    consumer.subscribe([topic])
    message = None
    while message is None:
        message = consumer.poll(1)
    consumer.commit(message, asynchronous=False)
    file = user.librdkafka_file(tmp_path / "client.properties")
    done = execute(
        [RIVVEN, "--command-config", file, "top", "--count", "2", "--interval", "0.2", "-o", "json"],
        check=True,
    )
    consumer.close()
    views = [json.loads(line) for line in done.stdout.splitlines()]
    assert len(views) == 2
    (shown,) = [item for item in views[-1]["topics"] if item["topic"] == topic]
    assert (shown["partitions"], shown["end"], shown["records_per_s"]) == (1, 5, 0)
    (group,) = [group for group in views[-1]["groups"] if group["group"] == topic]
    assert (group["state"], group["members"], group["lag"]) == ("stable", 1, 4)
    assert views[-1]["connections"] is None
    assert "admin.url" in views[-1]["connections_unknown"]


@pytest.mark.medium
def test_top_command_shows_an_interactive_screen_until_q_is_pressed(
    broker: ShippedBroker, topic: str, tmp_path: Path
) -> None:
    file = broker.connection().librdkafka_file(tmp_path / "client.properties")
    ours, theirs = pty.openpty()
    command = [
        RIVVEN,
        "--command-config",
        file,
        "--admin-url",
        broker.admin_url(),
        "top",
        "--interval",
        "0.2",
    ]
    with subprocess.Popen(
        command,
        stdin=theirs,
        stdout=theirs,
        stderr=theirs,
        env={**os.environ, "TERM": "xterm", "COLUMNS": "150", "LINES": "200"},
    ) as process:
        os.close(theirs)
        shown = b""
        while not (topic.encode() in shown and b"user:admin" in shown):
            assert select.select([ours], [], [], SECONDS_MAX)[0], shown
            shown += os.read(ours, 65_536)
        os.write(ours, b"q")
        while select.select([ours], [], [], SECONDS_MAX)[0]:
            try:
                shown += os.read(ours, 65_536)
            except OSError:
                break  # the other end is closed
        assert process.wait(SECONDS_MAX) == 0
    os.close(ours)
    assert b"Traceback" not in shown
    assert b"\x1b[?1049l" in shown, "the screen is as it was"
