"""Kafka's Java client as a load. One JVM for each program serves all sides and rows, and warms up once."""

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


class JavaProgram:
    """A program in `apache/`. It starts when it is needed, and ends with this process."""

    def __init__(self, name: str, niceness: int) -> None:
        self._source, self._niceness = Path(__file__).parents[1] / "apache" / name, niceness
        self._process: subprocess.Popen[str] | None = None

    def processor_seconds(self) -> float:
        running = self._process is not None and self._process.poll() is None
        return measures.processor_seconds(self._process.pid) if running else 0

    @contextmanager
    def client(
        self, kind: str, connection: Connection, topic: str, *numbers: int
    ) -> Iterator[Callable[[float], list[int]]]:
        """Yields a function that runs one turn. The program says what it takes and returns."""
        if self._process is None or self._process.poll() is not None:
            java = ["java", "-Xms1G", "-Xmx1G", "-XX:+UseParallelGC"]
            command = ["nice", "-n", str(self._niceness), *java, "-cp", kafka_classpath(), self._source]
            self._process = subprocess.Popen(
                command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
            )
        with tempfile.TemporaryDirectory() as directory:
            self._ask(kind, topic, connection.java_file(Path(directory, "settings")), *numbers)
        try:
            yield lambda amount: self._ask("run", topic, amount)
        finally:
            if self._process.poll() is None:
                self._ask("close", topic)

    def _ask(self, *words: object) -> list[int]:
        print(*words, sep="\t", file=self._process.stdin, flush=True)
        if not (answer := self._process.stdout.readline()):
            self._process.wait()
            raise RuntimeError("the Java client has failed")
        return [int(word) for word in answer.split()]


JAVA_BATCHES = JavaProgram("Load.java", CLIENT_NICENESS)
JAVA_LIVE = JavaProgram("Live.java", 0)
"""A lower priority would add the client's wait for a core to every delay."""
