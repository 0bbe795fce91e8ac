"""The brokers that are measured side by side, behind the same few verbs: Rivven and Apache Kafka."""

from __future__ import annotations

import re
import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Protocol

from confluent_kafka.admin import (
    AclBinding,
    AclOperation,
    AclPermissionType,
    AdminClient,
    NewTopic,
    ResourcePatternType,
    ResourceType,
    ScramCredentialInfo,
    ScramMechanism,
    UserScramCredentialUpsertion,
)

from benches.clusters import until
from tests.conformance.client import Client
from tests.shipped.apache_kafka import ACCOUNT, ApacheKafka
from tests.shipped.broker import ShippedBroker
from tests.shipped.connection import Account, Connection
from tests.shipped.pki import make_pki

ALLOW = AclPermissionType.ALLOW
RELAXED = {"flush.messages": "9223372036854775807", "flush.ms": "9223372036854775807"}
JAVA_OPTIONS = (
    "-Xms1G",
    "-Xmx1G",
    "-XX:+UseG1GC",
    "-XX:MaxGCPauseMillis=20",
    "-XX:InitiatingHeapOccupancyPercent=35",
    "-XX:+ExplicitGCInvokesConcurrent",
    "-XX:MaxInlineLevel=15",
    # Only this is not from Kafka's start script. The time of a thread that has ended cannot be read.
    "-XX:-UseDynamicNumberOfCompilerThreads",
)


class Measured(Protocol):
    """A broker process under measurement."""

    name: str

    @property
    def pid(self) -> int: ...
    def connection(self, protocol: str) -> Connection: ...
    def make_topic(self, name: str, partitions: int, config: Mapping[str, str]) -> None: ...
    def drop_topic(self, name: str) -> None: ...
    def stop(self) -> None: ...


def _create(connection: Connection, name: str, partitions: int, config: Mapping[str, str]) -> None:
    topic = NewTopic(name, partitions, 1, config=dict(config))
    admin = AdminClient(connection.librdkafka())
    for future in admin.create_topics([topic]).values():
        future.result(30)


class Rivven:
    """The shipped command on a data directory of its own, with a secure and an open listener."""

    name = "Rivven"

    def __init__(
        self,
        directory: Path,
        settings: Mapping[str, object] | None = None,
        protocols: tuple[str, ...] = ("sasl_ssl", "plaintext"),
        authorization: Mapping[str, object] | None = None,
        extra: Mapping[str, object] | None = None,
    ) -> None:
        super_users = ["User:admin", "User:ANONYMOUS"]
        self._protocol = protocols[-1]
        self.shipped = ShippedBroker(
            directory,
            protocols=protocols,
            settings=settings,
            extra={"authorization": {"super_users": super_users, **(authorization or {})}, **(extra or {})},
        )

    @property
    def pid(self) -> int:
        return self.shipped.pid

    def start(self) -> Rivven:
        self.shipped.start()
        return self

    def connection(self, protocol: str) -> Connection:
        return self.shipped.connection(protocol)

    def make_topic(self, name: str, partitions: int, config: Mapping[str, str]) -> None:
        _create(self.connection(self._protocol), name, partitions, config)

    def make_user(self, name: str) -> Account:
        account = Account(name, "Bench-mark 42!")
        info = ScramCredentialInfo(ScramMechanism.SCRAM_SHA_256, 4096)
        change = UserScramCredentialUpsertion(name, info, account.password.encode())
        admin = self._admin()  # must outlive its futures
        for future in admin.alter_user_scram_credentials([change]).values():
            future.result(30)
        return account

    def allow_writing(self, rules: Sequence[tuple[str, str, ResourcePatternType]]) -> None:
        """One rule for each (user, topic or prefix, pattern)."""
        admin = self._admin()
        for start in range(0, len(rules), 1000):
            bindings = [
                AclBinding(ResourceType.TOPIC, name, pattern, f"User:{user}", "*", AclOperation.WRITE, ALLOW)
                for user, name, pattern in rules[start : start + 1000]
            ]
            for future in admin.create_acls(bindings, request_timeout=60).values():
                future.result(60)

    def _admin(self) -> AdminClient:
        return AdminClient(self.connection(self._protocol).librdkafka())

    def drop_topic(self, name: str) -> None:
        admin = self._admin()
        for future in admin.delete_topics([name]).values():
            future.result(30)

    def stop(self) -> None:
        self.shipped.stop()


class Kafka:
    """One running node of the Apache Kafka in `apache/pom.xml`. It needs Java and Maven."""

    def __init__(self, directory: Path) -> None:
        self._data, self._pki = directory / "data-1", make_pki(directory / "pki")
        goal = "org.apache.maven.plugins:maven-dependency-plugin:3.8.1:build-classpath"
        pom, listing = Path(__file__).parent / "apache/pom.xml", directory / "classpath"
        subprocess.run(["mvn", "-q", "-B", "-f", pom, goal, f"-Dmdep.outputFile={listing}"], check=True)
        classpath = listing.read_text().strip()
        self.name = "Kafka " + re.findall(r"kafka-clients-([\d.]+)\.jar", classpath)[0]
        self._node = ApacheKafka(
            directory,
            lambda main: ["java", *JAVA_OPTIONS, "-cp", classpath, main],
            pki=self._pki,
            # Deleted topics go at once, and no client brings them back.
            settings={"log.initial.task.delay.ms": 0, "auto.create.topics.enable": "false"},
        ).__enter__()
        self.pid = self._node.processes[1].pid

    def connection(self, protocol: str) -> Connection:
        if protocol == "sasl_ssl":
            return Connection(self._node.secure_addresses[1], self._pki.ca, ACCOUNT)
        return Connection(self._node.bootstrap)

    def make_topic(self, name: str, partitions: int, config: Mapping[str, str]) -> None:
        """Kafka answers before it leads the partitions, so this waits for them."""
        with Client(self.connection("plaintext")) as client:
            client.create_topic(name, partitions, **config)
            until(lambda: not any(client.fetch(name, 0, partition=n).error_code for n in range(partitions)))

    def drop_topic(self, name: str) -> None:
        with Client(self.connection("plaintext")) as client:
            assert client.delete_topic(name) == 0
        until(lambda: not any(self._data.glob(f"{name}-*")))

    def stop(self) -> None:
        self._node.__exit__()
