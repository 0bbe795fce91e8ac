"""The sides of a comparison: one node or three, of Rivven or of Apache Kafka, with the same promise."""

from __future__ import annotations

import functools
import re
import subprocess
import tempfile
import uuid
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from pathlib import Path

from benches.harness import measures
from benches.harness.brokers import MANY_CONNECTIONS
from benches.harness.checkouts import Candidate
from benches.harness.clusters import until
from rivven.log.wal_format import WAL_NAMES
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from rivven_client.admin.http import path
from tests.conformance.client import Client
from tests.shipped.apache_kafka import ACCOUNT, ApacheKafka
from tests.shipped.broker import FOR_EARLIER_COMMITS, ShippedBroker
from tests.shipped.cluster import ShippedCluster
from tests.shipped.connection import Connection
from tests.shipped.pki import Pki, make_pki
from tests.shipped.tenants import api_of, make_tenant

QUOTA = {"producer_byte_rate": 10**11, "consumer_byte_rate": 10**11}
"""Every request is charged, and none is throttled."""
_REQUEST_PATHS = re.compile(r'(?m)^rivven_request_paths_total\{api="(\w+)",path="(\w+)"\} (\S+)$')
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


@dataclass(frozen=True)
class Side:
    """Running nodes. `listeners` has a connection to each of them, for `sasl_ssl` and for `plaintext`."""

    name: str
    pids: list[int]
    listeners: Mapping[str, list[Connection]]
    tls_engines: tuple[str, ...] = ()
    """That of the clients, and in a cluster that between the nodes."""
    data: Path | None = None
    """Where Kafka's logs are. It answers before it has deleted one."""
    wal_files: tuple[Path, ...] = ()
    """Of each node that can have a write-ahead log, the file that it makes last."""
    metrics: tuple[Callable[[], str], ...] = ()
    """Each reads the metrics of one node of Rivven."""
    processes: int = 1
    """Of each node. `listeners` then has a connection to each process."""

    def request_paths(self) -> Counter[tuple[str, str]]:
        """The requests of all nodes so far, by API and path. Kafka counts none."""
        counts: Counter[tuple[str, str]] = Counter()
        for read in self.metrics:
            for api, request_path, count in _REQUEST_PATHS.findall(read()):
                counts[api.capitalize(), request_path] += int(float(count))
        return counts

    def connection(self, protocol: str) -> Connection:
        each = self.listeners[protocol]
        return replace(each[0], bootstrap=",".join(connection.bootstrap for connection in each))

    def wait_until_idle(self, seconds_max: float = 2) -> None:
        for pid in self.pids:
            measures.wait_until_idle(pid, seconds_max / len(self.pids))

    @contextmanager
    def topic(self, protocol: str, partitions: int, config: Mapping[str, str]) -> Iterator[str]:
        """A new topic with a replica on every node. The nodes lead its partitions in turn."""
        name, size, asked = f"load-{uuid.uuid4().hex[:8]}", len(self.pids), m.CreateTopicsRequest
        config = {"min.insync.replicas": str(min(2, size)), **config}
        ids = [1000 * process + node + 1 for process in range(self.processes) for node in range(size)]
        replicas = [[ids[(index + step) % len(ids)] for step in range(size)] for index in range(partitions)]
        topic = asked.CreatableTopic(
            name=name,
            num_partitions=-1,
            replication_factor=-1,
            assignments=[
                asked.CreatableReplicaAssignment(partition_index=index, broker_ids=nodes)
                for index, nodes in enumerate(replicas)
            ],
            configs=[asked.CreatableTopicConfig(name=key, value=value) for key, value in config.items()],
        )
        with ExitStack() as stack:
            nodes = [stack.enter_context(Client(each)) for each in self.listeners[protocol]]
            [made] = (
                nodes[0].call(ApiKey.CREATE_TOPICS, 7, asked(topics=[topic], timeout_ms=30_000), 40).topics
            )
            assert not made.error_code, made
            for place, node in enumerate(nodes[:partitions]):
                until(functools.partial(_leads, node, name, range(place, partitions, len(ids))))
            until(lambda: all(len(node.describe_topic(name).partitions) == partitions for node in nodes))
        try:
            yield name
        finally:
            with Client(self.listeners[protocol][0]) as client:
                assert client.delete_topic(name) == 0
            until(lambda: not (self.data and any(self.data.glob(f"data-*/{name}-*"))))
            self.wait_until_idle()


def _leads(node: Client, topic: str, partitions: range) -> bool:
    asked = m.FetchRequest
    wanted = [asked.FetchPartition(partition=index, partition_max_bytes=1) for index in partitions]
    request = asked(max_bytes=1, topics=[asked.FetchTopic(topic=topic, partitions=wanted)])
    entries = [entry for each in node.call(ApiKey.FETCH, 12, request).responses for entry in each.partitions]
    return bool(entries) and not any(entry.error_code for entry in entries)


@contextmanager
def rivven_side(
    candidate: Candidate, directory: Path, size: int = 1, encrypted: bool = False
) -> Iterator[Side]:
    """SASL_SSL leads into a namespace with a quota, if that code has tenants, and plaintext into the root."""
    extra = {"authorization": {"super_users": ["User:admin", "User:ANONYMOUS"]}, **MANY_CONNECTIONS}
    if encrypted:
        extra["storage"] = {"encryption": {"enabled": True}}
    protocols = ("sasl_ssl", "plaintext")
    options = {"settings": FOR_EARLIER_COMMITS, "protocols": protocols, "extra": extra}
    with tempfile.TemporaryDirectory(dir=directory) as home:
        whole = (
            ShippedBroker(Path(home), **options) if size == 1 else ShippedCluster(Path(home), size, **options)
        )
        nodes = [whole] if size == 1 else list(whole.nodes.values())
        candidate.install(nodes)
        with whole:
            account = None
            if (candidate.checkout / "docs/operate/tenants.md").exists():
                account = make_tenant(nodes[0], "acme", {"prod": QUOTA}).account()
                for node in nodes[1:]:
                    until(lambda node=node: len(list(api_of(node).listing(path("namespaces")))) == 2)
            listeners = {each: [node.connection(each, account) for node in nodes] for each in protocols}
            engine = nodes[0].ready.get("tls_engines", {}).get("sasl_ssl", "ssl")
            between = re.findall(r"TLS between nodes runs on (\w+)", nodes[0].logged())
            logs = (candidate.checkout / "rivven/log/wal.py").exists()
            wal_files = tuple(node.data / WAL_NAMES[-1] for node in nodes if logs)
            pids = [node.pid for node in nodes]
            metrics = tuple(node.metrics for node in nodes)
            yield Side(
                candidate.name, pids, listeners, (engine, *between), wal_files=wal_files, metrics=metrics
            )


@functools.cache
def kafka_classpath() -> str:
    """The Apache Kafka of `apache/pom.xml`, with its Java client. It needs Java and Maven."""
    goal = "org.apache.maven.plugins:maven-dependency-plugin:3.11.0:build-classpath"
    with tempfile.NamedTemporaryFile("r") as listing:
        pom = Path(__file__).parents[1] / "apache/pom.xml"
        subprocess.run(["mvn", "-q", "-B", "-f", pom, goal, f"-Dmdep.outputFile={listing.name}"], check=True)
        return Path(listing.name).read_text().strip()


def kafka_name() -> str:
    return "Kafka " + re.findall(r"kafka-clients-([\d.]+)\.jar", kafka_classpath())[0]


def apache_kafka(directory: Path, pki: Pki, size: int = 1) -> ApacheKafka:
    classpath = kafka_classpath()
    return ApacheKafka(
        directory,
        lambda main: ["java", *JAVA_OPTIONS, "-cp", classpath, main],
        size,
        pki=pki,
        # Deleted topics go at once, and no client brings them back.
        settings={"log.initial.task.delay.ms": 0, "auto.create.topics.enable": "false"},
    )


@contextmanager
def kafka_side(directory: Path, size: int = 1) -> Iterator[Side]:
    """The user of SASL_SSL has a quota, and the nodes use TLS among themselves."""
    pki = make_pki(directory / "pki")
    with apache_kafka(directory, pki, size) as kafka:
        listeners = {
            "sasl_ssl": [Connection(address, pki.ca, ACCOUNT) for address in kafka.secure_addresses.values()],
            "plaintext": [Connection(address) for address in kafka.addresses.values()],
        }
        asked = m.AlterClientQuotasRequest
        entry = asked.EntryData(
            entity=[asked.EntityData(entity_type="user", entity_name=ACCOUNT.user)],
            ops=[asked.OpData(key=key, value=float(value)) for key, value in QUOTA.items()],
        )
        with Client(listeners["plaintext"][0]) as client:
            until(
                lambda: (
                    len(client.call(ApiKey.METADATA, 12, m.MetadataRequest(topics=[]), 60).brokers) == size
                )
            )
            assert (
                not client.call(ApiKey.ALTER_CLIENT_QUOTAS, 1, asked(entries=[entry]), 60)
                .entries[0]
                .error_code
            )
        yield Side(
            kafka_name(), [process.pid for process in kafka.processes.values()], listeners, data=directory
        )
