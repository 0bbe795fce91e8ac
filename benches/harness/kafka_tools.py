"""Kafka's own performance tools, unchanged, in one JVM that stays warm for all sides and loads."""

from __future__ import annotations

import itertools
import random
import re
import subprocess
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from queue import Empty, SimpleQueue
from threading import Thread
from typing import NamedTuple

from benches.harness.deployments import Deployment
from benches.harness.sides import kafka_classpath

_JAVA = ("java", "-Xms2G", "-Xmx3G", "-XX:+UseParallelGC", "-XX:-UseDynamicNumberOfCompilerThreads")
_SOURCE = Path(__file__).parents[1] / "apache/Tools.java"


class Produced(NamedTuple):
    """Records a second, and whole milliseconds until the acknowledgement."""

    rate: float
    p50: float
    p99: float


class Consumed(NamedTuple):
    """The time is without that for joining the group."""

    records: float
    milliseconds: float


class RoundTrips(NamedTuple):
    """Milliseconds from producer to consumer."""

    mean: float
    p50: float
    p99: float


_SUMMARIES = {
    Produced: r"sent, ([\d.]+) records/sec.* (\d+) ms 50th.* (\d+) ms 99th",
    Consumed: r"(?m)^(?:[^,\n]+, ){4}(\d+), (?:[^,\n]+, ){2}(-?\d+),",
    RoundTrips: r"Avg latency: ([\d.]+) ms\s+Percentiles: 50th = (\d+), 99th = (\d+)",
}


def parse[Summary: (Produced, Consumed, RoundTrips)](kind: type[Summary], output: str) -> Summary:
    """The last summary, which leaves out a producer's ramp. A tool prints a failed send, and goes on."""
    found = re.findall(_SUMMARIES[kind], output)
    if not found or not output.startswith("ok") or "Exception" in output:
        raise RuntimeError(f"Kafka's tool has failed: {output[:2000]}")
    return kind(*map(float, found[-1]))


class KafkaTools:
    """A method starts a tool, and returns a function that waits for its summary."""

    def __init__(self, directory: Path, patience_seconds: float) -> None:
        self._directory, self._patience = directory, patience_seconds
        self._ids = itertools.count()
        self._start()

    @property
    def pid(self) -> int:
        return self._java.pid

    def restart(self) -> None:
        """End every tool. The new JVM is cold."""
        self.close()
        self._start()

    def close(self) -> None:
        self._java.kill()
        self._java.wait()

    def produce(
        self,
        broker: Deployment,
        topic: str,
        records: int,
        rate: int,
        record_bytes: int,
        *,
        ramp_records: int = 0,
        keys: int = 1_000_000,
        settings: Sequence[str] = (),
    ) -> Callable[[], Produced]:
        """A rate of -1 has no limit."""
        number = next(self._ids)
        words = ["ProducerPerformance", "main", *self._target(broker, topic, records)]
        words += ["--throughput", rate, "--warmup-records", ramp_records]
        words += ["--payload-file", self._payloads(record_bytes), "--random-seed", number]
        words += ["--key-distribution", "random", "--record-key-range", keys]
        words += ["--command-property", "acks=all", f"client.id=producer-{number}", *settings]
        return self._run(Produced, words)

    def consume(
        self, broker: Deployment, topic: str, records: int, *, group: str = ""
    ) -> Callable[[], Consumed]:
        """It ends after that many records, or after a minute without one."""
        name = f"consumer-{next(self._ids)}"
        words = ["ConsumerPerformance", "main", *self._target(broker, topic, records)]
        words += ["--group", group or name, "--timeout", 60_000]
        words += ["--command-property", f"client.id={name}"]
        return self._run(Consumed, words)

    def round_trips(self, broker: Deployment, topic: str, records: int) -> Callable[[], RoundTrips]:
        # The `main` of this tool would end the JVM.
        words = ["EndToEndLatency", "execute", *self._target(broker, topic, records)]
        return self._run(RoundTrips, [*words, "--producer-acks", "all", "--record-size", 1024])

    def _target(self, broker: Deployment, topic: str, records: int) -> list[object]:
        settings = broker.home / "client.properties"
        if not settings.exists():
            broker.connection.java_file(settings)
        address = ["--bootstrap-server", broker.connection.bootstrap, "--command-config", settings]
        return [*address, "--topic", topic, "--num-records", records]

    def _payloads(self, size: int) -> Path:
        """Without a file, the tool spends most of its time on random bytes."""
        path = self._directory / f"payloads-{size}"
        if not path.exists():
            path.write_text("\n".join(random.randbytes(size // 2).hex() for _ in range(200)))
        return path

    def _start(self) -> None:
        self._outputs: dict[int, SimpleQueue[str]] = {}
        self._java = subprocess.Popen(
            [*_JAVA, "-Duser.language=en", "-cp", kafka_classpath(), _SOURCE],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            start_new_session=True,
        )
        Thread(target=_collect, args=(self._java, self._outputs), daemon=True).start()

    def _run[Summary: (Produced, Consumed, RoundTrips)](
        self, kind: type[Summary], words: Sequence[object]
    ) -> Callable[[], Summary]:
        number = next(self._ids)
        output = self._outputs[number] = SimpleQueue()
        print(number, *words, sep="\t", file=self._java.stdin, flush=True)
        return partial(self._wait, kind, output)

    def _wait[Summary: (Produced, Consumed, RoundTrips)](
        self, kind: type[Summary], output: SimpleQueue[str]
    ) -> Summary:
        try:
            return parse(kind, output.get(timeout=self._patience))
        except Empty:
            raise TimeoutError(f"Kafka's tool did not end within {self._patience:.0f} s") from None


def _collect(java: subprocess.Popen[str], outputs: dict[int, SimpleQueue[str]]) -> None:
    for line in java.stdout:
        number, _, text = line.partition("\t")
        if number.isdigit():  # The JVM's own warnings have no id.
            outputs.pop(int(number)).put(text.replace("\t", "\n"))
    for output in list(outputs.values()):
        output.put("its JVM has exited")
