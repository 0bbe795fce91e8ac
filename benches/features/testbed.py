"""One node with TLS, SCRAM, encryption at rest and syncs, its topics, and a meter of CPU time."""

from __future__ import annotations

import gc
import itertools
import json
import os
import resource
import subprocess
import sys
import time
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from confluent_kafka import Consumer, TopicPartition

from benches.features import inputs
from benches.features.inputs import Kind
from benches.harness import measures
from tests.shipped.broker import RIVVEN, ShippedBroker
from tests.shipped.tenants import admin_of

PARTITIONS = 12
WAIT_SECONDS_MAX = 120
FLOORS = Path(__file__).with_name("floors.py")

Word = str | int | Path


def require(condition: object, what: str) -> None:
    if not condition:
        raise RuntimeError(f"wrong result: {what}")


@dataclass
class Meter:
    """The CPU time of this process, of the commands that it has run, and of `servers` with their children."""

    servers: list[int] = field(default_factory=list)
    seconds: float = 0.0
    in_servers: float = 0.0

    def read(self) -> tuple[float, float]:
        commands = resource.getrusage(resource.RUSAGE_CHILDREN)
        own = time.process_time() + commands.ru_utime + commands.ru_stime
        return own, sum(map(measures.family_seconds, self.servers))


class Testbed:
    """Commands run in `directory`. What a row enters into `stack` stays until the end of the run."""

    def __init__(self, directory: Path, stack: ExitStack) -> None:
        self.directory, self.stack = directory, stack
        directory.mkdir(mode=0o700)
        # The broker watches the folder of its configuration, so no output goes there.
        self.storage = {"encryption": {"enabled": True, "key_directory": str(directory / "keys")}}
        self.broker = stack.enter_context(
            ShippedBroker(directory / "broker", extra={"storage": self.storage})
        )
        connection = self.broker.connection()
        self.settings = connection.librdkafka()
        self.login: dict[str, Any] = connection.sdk() | {"admin_url": self.broker.admin_url()}
        self.properties = connection.librdkafka_file(directory / "client.properties")
        self.write("settings.json", json.dumps(self.settings))
        self._numbers = itertools.count()
        self._topics: set[str] = set()
        self._sunk: dict[str, int] = {}
        """The records of each sink after its last block, unless that failed."""

    def new_name(self, prefix: str) -> str:
        return f"{prefix}{next(self._numbers)}"

    def another(self) -> Testbed:
        """A new node, for work that would change what other rows cost."""
        return Testbed(self.directory / self.new_name("node"), self.stack)

    @contextmanager
    def meter(self, *servers: int) -> Iterator[Meter]:
        """Counts the broker too, if it runs."""
        meter = Meter(list(servers))
        if self.broker.running:
            measures.wait_until_idle(self.broker.pid)
            meter.servers.append(self.broker.pid)
        gc.freeze()  # Otherwise a client in this process would pay for collections that visit the inputs.
        own_before, servers_before = meter.read()
        try:
            yield meter
            own, in_servers = meter.read()
        finally:
            gc.unfreeze()
        meter.in_servers = in_servers - servers_before
        meter.seconds = own - own_before + meter.in_servers

    def execute(self, *command: Word, stdin: Path | None = None) -> None:
        """Runs a command. Its output goes into a file, which `output` reads."""
        environment = {name: value for name, value in os.environ.items() if name != "PYTHONUNBUFFERED"}
        with open(stdin or os.devnull, "rb") as source, (self.directory / "output").open("wb") as sink:
            done = subprocess.run(
                list(map(str, command)),
                stdin=source,
                stdout=sink,
                stderr=subprocess.PIPE,
                cwd=self.directory,
                env=environment,
                check=False,
            )
        if done.returncode:
            said = (done.stderr or self.output())[-1000:].decode(errors="replace")
            raise RuntimeError(f"{done.args[:12]} exited with {done.returncode}: {said}")

    def output(self) -> bytes:
        return (self.directory / "output").read_bytes()

    def run(self, *command: Word, stdin: Path | None = None, lines: int | None = None) -> float:
        """The CPU seconds of a command, which must print so many `lines`."""
        with self.meter() as meter:
            self.execute(*command, stdin=stdin)
        if lines is not None:
            printed = self.output().count(b"\n")
            require(printed == lines, f"{printed} lines instead of {lines}: {self.output()[:300]!r}")
        return meter.seconds

    @property
    def rivven(self) -> list[Word]:
        """The command, as the administrator."""
        connection = ["--command-config", self.properties, "--admin-url", self.broker.admin_url()]
        return [RIVVEN, *connection, "--timeout", WAIT_SECONDS_MAX]

    @property
    def kcat(self) -> list[Word]:
        return ["kcat", "-q", "-F", self.properties]

    @property
    def floor(self) -> list[Word]:
        """The next words are a function of `floors.py` and its arguments."""
        return [sys.executable, "-P", FLOORS]

    def write(self, name: str, text: str) -> Path:
        (path := self.directory / name).write_text(text)
        return path

    def write_lines(self, name: str, lines: Iterable[bytes]) -> Path:
        """A file of that name is written only once."""
        if not (path := self.directory / name).exists():
            with path.open("wb") as file:
                file.writelines(line + b"\n" for line in lines)
        return path

    def file(self, kind: Kind, count: int) -> Path:
        return self.write_lines(f"{kind.name}-{count}.txt", inputs.lines(kind, count))

    def schema_file(self, kind: Kind) -> Path:
        return self.write(f"{kind.name}_schema.{kind.suffix}", kind.schema)

    def create_topic(self, name: str, kind: Kind = inputs.JSON, partitions: int = PARTITIONS) -> bool:
        """Also registers the kind's schema. Returns whether the topic is new."""
        if name in self._topics:
            return False
        with admin_of(self.broker) as admin:
            admin.create_topic(name, partitions=partitions, settings={"erasure.enable": "true"})
        if kind.schema:
            self.execute(*self.rivven, "schema", "create", f"{name}-value", self.schema_file(kind))
        self._topics.add(name)
        return True

    def topic(self, kind: Kind, count: int, prefix: str = "plain", partitions: int = PARTITIONS) -> str:
        """A topic with so many records, which is filled only once. Data rules go by its `prefix`."""
        name = f"{prefix}_{kind.name}_{count}_{partitions}"
        if self.create_topic(name, kind, partitions):
            options = ["--encode"] if kind.schema else []
            self.execute(*self.rivven, "produce", name, *options, stdin=self.file(kind, count))
        return name

    @contextmanager
    def sink(
        self, kind: Kind, count: int, prefix: str = "plain", partitions: int = PARTITIONS
    ) -> Iterator[str]:
        """A topic to which the block must add so many records."""
        name = f"{prefix}_{kind.name}_sink_{partitions}"
        self.create_topic(name, kind, partitions)
        before = self._sunk.pop(name) if name in self._sunk else self._records(name, partitions)
        measures.warm_memory(count * len(kind.line(0)))
        yield name
        self._sunk[name] = self._records(name, partitions)
        added = self._sunk[name] - before
        require(added == count, f"{name} got {added} records instead of {count}")

    def _records(self, topic: str, partitions: int) -> int:
        with self._watcher() as watcher:
            return sum(_end(watcher, topic, partition) for partition in range(partitions))

    def wait_for_offset(self, topic: str, offset: int) -> None:
        """Until the first partition is committed up to there. Frequent questions would count as work."""
        with self._watcher() as watcher:
            while _end(watcher, topic, 0) < offset:
                time.sleep(0.1)

    def _watcher(self) -> closing[Consumer]:
        return closing(Consumer(self.settings | {"group.id": "watcher", "enable.auto.commit": False}))


def _end(watcher: Consumer, topic: str, partition: int) -> int:
    return watcher.get_watermark_offsets(TopicPartition(topic, partition), WAIT_SECONDS_MAX)[1]
