"""A cluster of Rivven for the scenarios that measure it alone. Clients reach it without TLS."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

from confluent_kafka.admin import AdminClient, NewTopic

from benches.harness import measures
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from tests.conformance.client import Client, batch, fresh, produce_request
from tests.shipped.cluster import ShippedCluster
from tests.shipped.connection import Connection

WAIT_SECONDS_MAX = 180


def until(condition: Callable[[], Any], pause: float = 0.02) -> Any:
    deadline = time.monotonic() + WAIT_SECONDS_MAX
    while not (result := condition()):
        if time.monotonic() > deadline:
            raise TimeoutError(f"waited in vain for {condition}")
        time.sleep(pause)
    return result


@dataclass
class Nodes:
    """A running cluster. The functions take a node id."""

    name: str
    addresses: Mapping[int, str]
    pid: Callable[[int], int]
    kill: Callable[[int], None]
    start: Callable[[int], None]

    @property
    def connection(self) -> Connection:
        return Connection(",".join(self.addresses.values()))

    def client(self, node: int = 1) -> Client:
        return Client(Connection(self.addresses[node]))

    def processor_seconds(self) -> float:
        return sum(measures.processor_seconds(self.pid(node)) for node in self.addresses)

    def largest_megabytes(self) -> float:
        return max(measures.resident_megabytes(self.pid(node)) for node in self.addresses)

    def metadata_leader(self) -> int:
        asked = m.DescribeQuorumRequest
        topic = asked.TopicData(topic_name="__cluster_metadata", partitions=[asked.PartitionData()])

        def leader() -> int:
            topics = client.call(ApiKey.DESCRIBE_QUORUM, 1, asked(topics=[topic])).topics
            return max(0, topics[0].partitions[0].leader_id) if topics else 0

        with self.client() as client:
            return until(leader)

    def wait_whole(self, via: int = 1) -> None:
        def whole() -> bool:
            answer = client.call(ApiKey.METADATA, 12, m.MetadataRequest(topics=None), WAIT_SECONDS_MAX)
            rows = (row for topic in answer.topics for row in topic.partitions)
            synced = all(len(row.isr_nodes) == len(row.replica_nodes) for row in rows)
            return synced and len(answer.brokers) == len(self.addresses)

        with self.client(via) as client:
            until(whole, 0.5)

    def create(
        self, names: list[str], partitions: int, copies: int = 3, config: Mapping[str, str] = {}
    ) -> None:
        """Node 1 leads partition 0, node 2 leads partition 1, and so on in turn."""
        rows = [[(index + copy) % 3 + 1 for copy in range(copies)] for index in range(partitions)]
        config = {"min.insync.replicas": str(min(2, copies)), **config}
        admin = AdminClient(self.connection.librdkafka())
        for name in names:
            topic = NewTopic(name, partitions, replica_assignment=rows, config=config)
            admin.create_topics([topic])[name].result(WAIT_SECONDS_MAX)

    @contextmanager
    def topic(self, partitions: int, copies: int = 3, config: Mapping[str, str] = {}) -> Iterator[str]:
        name = fresh()
        self.create([name], partitions, copies, config)
        for index in range(partitions):
            self.write(name, index)
        yield name
        with self.client() as client:
            client.delete_topic(name)

    def write(self, topic: str, index: int, without: int = 0) -> int:
        """Offer a record to the nodes until one acknowledges it with acks=all, and return its offset."""
        with ExitStack() as stack:
            clients = [stack.enter_context(self.client(node)) for node in self.addresses if node != without]

            def acknowledged() -> list[int]:
                answers = (client.produce(topic, batch(b"x"), partition=index) for client in clients)
                return [answer.base_offset for answer in answers if not answer.error_code]

            return until(acknowledged)[0]

    def write_everywhere(self, topics: list[str], partitions: int, without: int = 0) -> None:
        with ExitStack() as stack:
            clients = [stack.enter_context(self.client(node)) for node in self.addresses if node != without]

            def acknowledged(request: Any) -> bool:
                [topic] = request.topic_data
                for client, number in [(each, each.send(ApiKey.PRODUCE, 9, request)) for each in clients]:
                    rows = client.receive(ApiKey.PRODUCE, 9, number).responses[0].partition_responses
                    done = {row.index for row in rows if not row.error_code}
                    topic.partition_data = [row for row in topic.partition_data if row.index not in done]
                return not topic.partition_data

            for name in topics:
                until(partial(acknowledged, produce_request(name, *[batch(b"x")] * partitions)))


@contextmanager
def rivven_nodes(directory: Path, size: int = 3) -> Iterator[tuple[Nodes, ShippedCluster]]:
    extra = {"authorization": {"super_users": ["User:admin", "User:ANONYMOUS"]}}
    with ShippedCluster(directory, size, protocols=("plaintext",), extra=extra) as cluster:
        addresses = {key: node.connection("plaintext").bootstrap for key, node in cluster.nodes.items()}
        nodes = Nodes(
            "Rivven", addresses, lambda n: cluster[n].pid, lambda n: cluster[n].kill(), cluster.start
        )
        yield nodes, cluster
