"""Tools that read one topic and write another, set up as their guides say, but without any right."""

from __future__ import annotations

import json
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from tests.deployment.programs import installed
from tests.ecosystem.installing import java_command, python_with
from tests.ecosystem.manual import rights


@dataclass(frozen=True)
class Pipeline:
    command: list
    rights: list[tuple[str, str]]
    """What the table of rights has for it."""
    done: Callable[[], bool]


def _set_up(manual, user, headings, source, values, sink):
    manual.set_up(user, *headings)
    manual.topics.create_topic(source, 2)  # With one partition, Quix would not repartition.
    manual.topics.create_topic(sink)
    manual.topics.write(source, values, partition=0)
    return [right for heading in headings for right in rights(heading)]


def bytewax(manual):
    needed = _set_up(manual, "bytewax", ["Bytewax"], "readings", ["95", "20", "99"], "alerts")
    python = installed("python-3.12") / "bin/python"  # Bytewax has no wheel for a newer one.
    command = [python_with("bytewax", python), "-m", "bytewax.run", "alerts"]
    return Pipeline(command, needed, lambda: manual.topics.values("alerts")[-2:] == ["95", "99"])


def clickhouse(manual):
    manual.broker.change(auth={"mechanism": ["SCRAM-SHA-256", "SCRAM-SHA-512", "PLAIN"]})
    manual.broker.restart()
    needed = _set_up(manual, "clickhouse", ["ClickHouse"], "views", ['{"page": "home"}'] * 3, "reports")
    (manual.directory / "tables.sql").write_text(*manual.blocks("ClickHouse", "sql"))
    (manual.directory / "kafka.d").mkdir()
    quiet = "<clickhouse><send_crash_reports><enabled>false</enabled></send_crash_reports></clickhouse>"
    (manual.directory / "kafka.d/quiet.xml").write_text(quiet)

    def done():
        return {"page": "home", "total": 3} in map(json.loads, manual.topics.values("reports"))

    return Pipeline(
        [python_with("clickhouse"), Path(__file__).with_name("embedded_clickhouse.py")], needed, done
    )


def spark(manual):
    needed = _set_up(manual, "spark", ["Spark"], "visits", ["ann", "bob"], "sessions")
    java, *arguments = java_command("spark", "Copy")
    opened = [f"--add-opens=java.base/{package}=ALL-UNNAMED" for package in ("sun.nio.ch", "java.nio")]
    command = ["env", "SPARK_LOCAL_IP=127.0.0.1", java, *opened, *arguments]
    return Pipeline(command, needed, lambda: manual.topics.values("sessions")[-2:] == ["ann", "bob"])


def quix(manual):
    headings = ["Quix Streams", "Exactly once in Quix"]
    needed = _set_up(manual, "quix", headings, "sentences", ["to be or not to be"], "counts")
    command = quix_exactly_once(manual)
    return Pipeline(command, needed, lambda: sorted(manual.topics.values("counts")) == list("111122"))


def quix_exactly_once(manual):
    """Put the guide's arguments into its program, and return the command."""
    [arguments] = manual.blocks("Exactly once in Quix", "text")
    program = manual.directory / "wordcount.py"
    program.write_text(program.read_text().replace("Application(login,", f"Application(login, {arguments},"))
    return [python_with("quix"), program]
