"""The calls of kafka-ui and AKHQ get the same answers as from Apache Kafka."""

from __future__ import annotations

import pytest

from tests.ecosystem.installing import java_command
from tests.ecosystem.manual import WAIT_SECONDS_MAX
from tests.shipped.connection import Connection

pytestmark = pytest.mark.nightly


def answers(manual, name):
    replay = manual.start(name, java_command("consoles", "Replay", f"{name}.properties", f"{name}.txt"))
    assert replay.process.wait(WAIT_SECONDS_MAX) == 0, replay.tail()
    return dict(line.split(": ", 1) for line in (manual.directory / f"{name}.txt").read_text().splitlines())


def test_kafka_ui_and_akhq_calls_get_the_same_answers_as_from_apache_kafka(manual, kafka):
    manual.follow("console", "kafka-ui and AKHQ")
    Connection(kafka.bootstrap).java_file(manual.directory / "kafka.properties")
    # This Kafka has no authorizer.
    rules = {"rules are on": "done", "rules of the topic": "[User:ann]", "rules deleted": "1"}

    assert answers(manual, "login") == answers(manual, "kafka") | rules
    assert not manual.unused_rights()
