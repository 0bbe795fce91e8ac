"""Kafka's Java client as a load. One JVM serves all sides and rows, so that it is warmed up once."""

from __future__ import annotations

import subprocess
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from benches.harness import measures
from benches.harness.librdkafka import CLIENT_NICENESS
from benches.harness.sides import kafka_classpath
from tests.shipped.connection import Connection


class JavaClients:
    """The program `apache/Load.java`. It starts when it is needed, and ends with this process."""

    def __init__(self) -> None:
        self._process: subprocess.Popen[str] | None = None

    def processor_seconds(self) -> float:
        running = self._process is not None and self._process.poll() is None
        return measures.processor_seconds(self._process.pid) if running else 0

    @contextmanager
    def client(
        self, kind: str, connection: Connection, topic: str, partitions: int, record_bytes: int
    ) -> Iterator[Callable[[float], int]]:
        """A `producer` takes seconds, and a `consumer` a number of records. Both return the records."""
        if self._process is None or self._process.poll() is not None:
            java = ["java", "-Xms1G", "-Xmx1G", "-XX:+UseParallelGC"]
            program = ["-cp", kafka_classpath(), Path(__file__).parents[1] / "apache/Load.java"]
            command = ["nice", "-n", str(CLIENT_NICENESS), *java, *program]
            self._process = subprocess.Popen(
                command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
            )
        with tempfile.TemporaryDirectory() as directory:
            self._ask(
                kind, topic, connection.java_file(Path(directory, "settings")), partitions, record_bytes
            )
        yield lambda amount: self._ask("run", topic, amount)
        self._ask("close", topic)

    def _ask(self, *words: object) -> int:
        print(*words, sep="\t", file=self._process.stdin, flush=True)
        if not (answer := self._process.stdout.readline()):
            self._process.wait()
            raise RuntimeError("the Java client has failed")
        return int(answer)


JAVA = JavaClients()
