"""Brokers as production runs them: Rivven on the files of `rivven setup`, and Apache Kafka with SASL_SSL."""

from __future__ import annotations

import os
import re
import signal
import subprocess
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import yaml

from benches.harness import measures
from benches.harness.checkouts import Candidate
from benches.harness.loads import SECURE
from benches.harness.sides import JAVA_OPTIONS, Side, kafka_classpath, kafka_name
from tests.conformance.client import Client
from tests.conformance.wire import Closed, Refused
from tests.shipped.apache_kafka import ACCOUNT, ApacheKafka
from tests.shipped.connection import Account, Connection
from tests.shipped.on_disk import statuses
from tests.shipped.pki import make_pki
from tests.shipped.ports import free_ports
from tests.shipped.waiting import until

MB = 1 << 20
START_SECONDS_MAX = 180
SHORT_TIMERS = {
    "log.retention.check.interval.ms": 2000,
    "log.segment.delete.delay.ms": 100,
    "log.cleaner.backoff.ms": 1000,
    "group.initial.rebalance.delay.ms": 0,
}
"""Both brokers get these, so that retention and compaction happen within a turn."""


@dataclass(frozen=True)
class Deployment:
    """Running nodes, numbered from 1. Node N keeps its data in `data-N` below `home`."""

    side: Side
    home: Path
    processes: Mapping[int, subprocess.Popen[bytes]]
    launch: Callable[[int], object]
    is_kafka: bool = False

    @property
    def connection(self) -> Connection:
        return self.side.connection(SECURE)

    def spawn(self, node: int) -> int:
        """Start a stopped node without waiting. Returns the id of its process."""
        self.launch(node)
        self.side.pids[node - 1] = self.processes[node].pid
        return self.processes[node].pid

    def start(self, node: int) -> None:
        self.spawn(node)
        self.wait_until_serving()

    def stop(self, node: int) -> None:
        self.processes[node].terminate()
        self.processes[node].wait(START_SECONDS_MAX)

    def kill(self, node: int) -> None:
        _kill(self.processes[node])

    def require_running(self) -> None:
        for node, process in self.processes.items():
            if process.poll() is not None:
                raise RuntimeError(f"node {node} of {self.side.name} has exited: {self.log(node)[-2000:]}")

    def log(self, node: int) -> str:
        return (self.home / f"{node}.log").read_text()

    def wait_until_serving(self) -> None:
        for connection in self.side.listeners[SECURE]:
            until(partial(self._lists_all_nodes, connection), START_SECONDS_MAX)

    def _lists_all_nodes(self, connection: Connection) -> bool:
        self.require_running()
        with suppress(OSError, Closed, Refused), Client(connection) as client:
            return len(client.metadata().brokers) == len(self.side.listeners[SECURE])
        return False

    def segments(self) -> dict[Path, int]:
        """The size of each segment file, on all nodes."""
        found = statuses(self.home).items()
        return {path: status.st_size for path, status in found if re.fullmatch(r"\d{20}\.log", path.name)}


@contextmanager
def kafka_deployment(home: Path, size: int) -> Iterator[Deployment]:
    def command(main: str) -> list[str]:
        # Linux may share the cores by session, and each node of Rivven has its own too.
        return ["setsid", "java", *JAVA_OPTIONS, "-cp", kafka_classpath(), main]

    pki = make_pki(home / "pki")
    settings = {
        **SHORT_TIMERS,
        "log.initial.task.delay.ms": 0,
        "auto.create.topics.enable": "false",
        "offsets.topic.replication.factor": size,
    }
    with ApacheKafka(home, command, size, pki=pki, settings=settings) as kafka:
        connections = [Connection(address, pki.ca, ACCOUNT) for address in kafka.secure_addresses.values()]
        pids = [process.pid for process in kafka.processes.values()]
        side = Side(kafka_name(), pids, {SECURE: connections}, data=home)
        deployment = Deployment(side, home, kafka.processes, kafka.spawn, is_kafka=True)
        deployment.wait_until_serving()
        yield deployment


@contextmanager
def rivven_deployment(
    candidate: Candidate, home: Path, size: int, processes: int = 1
) -> Iterator[Deployment]:
    """Only paths, addresses, the certificate and timers differ from what `rivven setup` writes."""
    home.mkdir(parents=True)
    candidate.compile()
    program, nodes = candidate.program_in(home), range(1, size + 1)
    environment = os.environ | {"HOME": str(home), "XDG_CONFIG_HOME": str(home)}
    setup = [program, "setup", *(f"127.0.0.{node}" for node in nodes), "--out", home / "setup"]
    subprocess.run(setup, env=environment, cwd=home, check=True, stdout=subprocess.DEVNULL)
    connections = _configure(home, nodes, processes)
    running: dict[int, subprocess.Popen[bytes]] = {}

    def launch(node: int) -> None:
        command = [program, "server", "--config", home / f"{node}.yaml"]
        with (home / f"{node}.log").open("ab") as log:
            running[node] = subprocess.Popen(
                command, env=environment, cwd=home, stdout=log, stderr=log, start_new_session=True
            )

    try:
        for node in nodes:
            launch(node)
        pids = [process.pid for process in running.values()]
        side = Side(candidate.name, pids, {SECURE: connections}, processes=processes)
        deployment = Deployment(side, home, running, launch)
        deployment.wait_until_serving()
        yield deployment
    finally:
        for process in running.values():
            _kill(process)


def _configure(home: Path, nodes: range, processes: int) -> list[Connection]:
    """Move all nodes to 127.0.0.1. Returns a connection to each process."""

    def listener(port: int) -> dict[str, str]:
        return dict.fromkeys(("bind", "advertised"), f"127.0.0.1:{port}")

    pki = make_pki(home / "pki")
    client_ports = {node: free_ports(processes) for node in nodes}
    peer_ports = {node: free_ports(processes) for node in nodes}
    for node in nodes:
        config = _config_from_setup(home, node)
        config["listeners"][0] |= listener(client_ports[node])
        for section in ("admin", "metrics"):
            config[section]["bind"] = f"127.0.0.1:{free_ports(processes)}"
        config["server"]["tls"] |= {"cert_path": str(pki.certificate), "key_path": str(pki.key)}
        config["broker"] |= {**SHORT_TIMERS, "delete.topic.grace.ms": 0}
        if len(nodes) > 1:
            config["cluster"]["listener"] |= listener(peer_ports[node])
            config["cluster"]["join"] = [f"127.0.0.1:{port}" for port in peer_ports.values()]
        if processes > 1:
            config["processes"] = {"count": processes, "port_step": 1, "peer_port": peer_ports[node]}
        (home / f"{node}.yaml").write_text(yaml.safe_dump(config))
    admin = Account("admin", (home / "rivven/production.sasl.password").read_text().strip())
    ports = [port + step for step in range(processes) for port in client_ports.values()]
    return [Connection(f"127.0.0.1:{port}", pki.ca, admin) for port in ports]


def _config_from_setup(home: Path, node: int) -> dict[str, Any]:
    etc = home / f"setup/node-{node}/etc"
    text = (etc / "rivven.yaml").read_text().replace("/etc/rivven", str(etc))
    config = yaml.safe_load(text.replace("/var/lib/rivven", str(home / f"data-{node}")))
    if not config["storage"]["encryption"]["enabled"]:
        raise RuntimeError("the results say that Rivven encrypts at rest, but `rivven setup` turned that off")
    return config


def _kill(process: subprocess.Popen[bytes]) -> None:
    if process.poll() is None:
        for pid in measures.family(process.pid):
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        process.wait()
