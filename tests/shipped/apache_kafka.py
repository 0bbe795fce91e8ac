"""Nodes of Apache Kafka from Maven Central, for what has to work with it as well, and for comparisons.

Driver. In KRaft mode, plaintext on 127.0.0.1; `command` runs one of its main classes
(`JavaPrograms.tool_command`).
"""

from __future__ import annotations

import socket
import subprocess
import time
import uuid
from base64 import urlsafe_b64encode
from collections.abc import Callable, Mapping
from pathlib import Path

from tests.shipped.connection import Account
from tests.shipped.pki import Pki
from tests.shipped.ports import free_port

START_SECONDS_MAX = 60.0
ACCOUNT = Account("admin", "any-password")


class ApacheKafka:
    """A context manager; the nodes end with it. Each of them is a broker and a controller.

    With `pki`, each also has a SASL_SSL listener, where ACCOUNT logs in with SCRAM-SHA-256. Several nodes
    then use TLS among themselves.
    """

    def __init__(
        self,
        directory: Path,
        command: Callable[[str], list[str]],
        size: int = 1,
        *,
        pki: Pki | None = None,
        settings: Mapping[str, object] | None = None,
    ) -> None:
        directory.mkdir(parents=True, exist_ok=True)
        self._directory = directory
        self._command = command
        self.addresses = {node: f"127.0.0.1:{free_port()}" for node in range(1, size + 1)}
        self._controllers = {node: f"127.0.0.1:{free_port()}" for node in self.addresses}
        self.secure_addresses = {node: f"127.0.0.1:{free_port()}" for node in self.addresses if pki}
        self._pki, self._settings = pki, settings or {}
        self.bootstrap = ",".join(self.addresses.values())
        self.processes: dict[int, subprocess.Popen[bytes]] = {}

    def __enter__(self) -> ApacheKafka:
        cluster = urlsafe_b64encode(uuid.uuid4().bytes).decode().rstrip("=")
        options = [f"--cluster-id={cluster}"]
        if self._pki:
            options += ["--add-scram", f"SCRAM-SHA-256=[name={ACCOUNT.user},password={ACCOUNT.password}]"]
        try:
            for node in self.addresses:
                self._configure(node)
                self._spawn(node, "kafka.tools.StorageTool", "format", *options, "--config")
                assert self.processes[node].wait(START_SECONDS_MAX) == 0, self._tail(node)
            self.start(*self.addresses)
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        for node in self.processes:
            self.kill(node)

    def start(self, *nodes: int) -> None:
        for node in nodes:
            self.spawn(node)
        deadline = time.monotonic() + START_SECONDS_MAX * len(nodes)
        for node in nodes:
            while not _listens(self.addresses[node]):
                assert self.processes[node].poll() is None and time.monotonic() < deadline, self._tail(node)
                time.sleep(0.1)

    def spawn(self, node: int) -> int:
        """Start without waiting. Returns the id of the process."""
        self._spawn(node, "kafka.Kafka")
        return self.processes[node].pid

    def stop(self, node: int) -> None:
        self.processes[node].terminate()
        self.processes[node].wait(START_SECONDS_MAX)

    def kill(self, node: int) -> None:
        self.processes[node].kill()
        self.processes[node].wait()

    def _configure(self, node: int) -> None:
        settings = {
            "node.id": node,
            "process.roles": "broker,controller",
            "controller.quorum.voters": ",".join(f"{key}@{at}" for key, at in self._controllers.items()),
            "controller.listener.names": "CONTROLLER",
            "listeners": f"PLAINTEXT://{self.addresses[node]},CONTROLLER://{self._controllers[node]}",
            "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT",
            "log.dirs": self._directory / f"data-{node}",
            "offsets.topic.replication.factor": 1,
            "offsets.topic.num.partitions": 4,
            "transaction.state.log.replication.factor": 1,
            "transaction.state.log.min.isr": 1,
            "transaction.state.log.num.partitions": 4,
            "group.initial.rebalance.delay.ms": 0,
            # The pages of a deleted topic must not be written back during the next measurement.
            "log.segment.delete.delay.ms": 100,
            **self._settings,
        }
        if self._pki:
            store = self._directory / "keystore.pem"
            store.touch(mode=0o600)
            store.write_text(self._pki.key.read_text() + self._pki.certificate.read_text())
            settings["listeners"] += f",SASL_SSL://{self.secure_addresses[node]}"
            settings["listener.security.protocol.map"] += ",SASL_SSL:SASL_SSL"
            settings |= {
                "ssl.keystore.type": "PEM",
                "ssl.keystore.location": store,
                "sasl.enabled.mechanisms": "SCRAM-SHA-256",
                "listener.name.sasl_ssl.scram-sha-256.sasl.jaas.config": (
                    "org.apache.kafka.common.security.scram.ScramLoginModule required;"
                ),
            }
        if self._pki and len(self.addresses) > 1:
            settings["listeners"] += f",SSL://127.0.0.1:{free_port()}"
            protocols = "PLAINTEXT:PLAINTEXT,CONTROLLER:SSL,SASL_SSL:SASL_SSL,SSL:SSL"
            settings |= {
                "listener.security.protocol.map": protocols,
                "inter.broker.listener.name": "SSL",
                "ssl.truststore.type": "PEM",
                "ssl.truststore.location": self._pki.ca,
            }
        text = "".join(f"{name}={value}\n" for name, value in settings.items())
        (self._directory / f"{node}.properties").write_text(text)

    def _spawn(self, node: int, main: str, *arguments: str) -> None:
        command = [*self._command(main), *arguments, str(self._directory / f"{node}.properties")]
        command = command[2:] if command[0] == "timeout" else command  # it lasts as long as its tests
        with (self._directory / f"{node}.log").open("ab") as log:
            self.processes[node] = subprocess.Popen(command, stdout=log, stderr=log)

    def _tail(self, node: int) -> str:
        return (self._directory / f"{node}.log").read_text()[-4000:]


def _listens(address: str) -> bool:
    host, _, port = address.rpartition(":")
    with socket.socket() as probe:
        probe.settimeout(1)
        return probe.connect_ex((host, int(port))) == 0
