"""A topic under load from stock clients, and the checker that compares every copy with their answers."""

from __future__ import annotations

import itertools
import json
import random
import threading
import time
from contextlib import ExitStack, suppress

from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from tests.cluster.stock_clients import Aiokafka, GroupMember, Java, Librdkafka
from tests.conformance.client import batch, read_all
from tests.conformance.wire import Closed, Refused
from tests.durability.ledger import Ledger
from tests.shipped.cluster import ShippedCluster
from tests.shipped.command import RIVVEN, execute

SPREAD = ((1, 2, 3), (2, 3, 1), (3, 1, 2))
UNANSWERED_MAX = 100
CALM_SECONDS, BURST_SECONDS = 0.15, 0.004
"""The pause between two records of a producer. A fault comes in a burst, so that it meets open requests."""


def three_racks(directory, *, settings=None, protocol="sasl_plaintext", **extra):
    """A cluster that is not started yet, and that notices faults sooner than by default."""
    return ShippedCluster(
        directory,
        settings={"replica.lag.time.max.ms": 3000, **(settings or {})},
        protocols=(protocol,),
        cluster={"session_timeout_secs": 3},
        extra=lambda node_id: {"node": {"rack": f"rack-{node_id}"}, **extra},
    )


def typed(cluster, *words, via=None, check=True):
    """Runs the command line as the operator, against one node's Admin API."""
    node = cluster[via or cluster.running[0]]
    login = cluster.connection().with_ca(node.pki.ca)
    where = [
        "--admin-url",
        node.admin_url(),
        "--command-config",
        login.librdkafka_file(node.directory / "login"),
    ]
    return execute([RIVVEN, *where, "--timeout", "60", *words], timeout=180, check=check)


def status(cluster, *options, via=None):
    return json.loads(typed(cluster, "cluster", "status", *options, "-o", "json", via=via).stdout)


def roles(cluster):
    """The controller, and then the other nodes."""
    leader = cluster.quorum().leader_id
    return [leader, *(node for node in cluster.nodes if node != leader)]


def check_copies(ledger, copies):
    """`copies` has the offsets and values of each partition, by node."""
    for node, stored in copies.items():
        try:
            ledger.check(stored)
            for partition, rows in stored.items():
                assert [row[0] for row in rows] == list(range(len(rows))), f"partition {partition} has a gap"
        except AssertionError as error:
            raise AssertionError(f"node {node}: {error}") from None
    for one, other in itertools.pairwise(copies):
        assert copies[one] == copies[other], f"the copies of nodes {one} and {other} differ"


class Workload:
    """A context manager. One round is `burst`, a fault, its repair, and `check`."""

    def __init__(self, cluster, java=None, *, replicas=SPREAD, seed=0):
        self.cluster, self.ledger = cluster, Ledger()
        self.topic = cluster.create_topic(replicas=replicas, segment_bytes=65_536)
        self.partitions = range(len(replicas))
        self._java, self._random = java, random.Random(seed)
        self._numbers = itertools.count()
        self._bookmark = -1
        self._feeding, self._clients = ExitStack(), ExitStack()
        self._calm_from = 0.0
        self._connections = {}

    def __enter__(self):
        target = self.cluster.connection(), self.topic
        self.producers = [Librdkafka(*target), Aiokafka(*target)]
        if self._java:
            self.producers.append(Java(*target, self._java, self.cluster.directory))
        self.members = [GroupMember(*target), GroupMember(*target, "rack-2")]
        for client in (*self.producers, *self.members):
            client.start()
            self._clients.callback(client.close)
        return self

    def __exit__(self, *_):
        with self._clients:
            self._feeding.close()

    def burst(self):
        """Start the load, commit an offset, and return in the middle of a burst of records."""
        self._feeding.close()
        seconds, stop = self._random.uniform(0.02, 0.25), threading.Event()
        feeder = threading.Thread(target=self._feed, args=(stop, random.Random(seconds)), daemon=True)
        feeder.start()
        self._feeding.callback(feeder.join)
        self._feeding.callback(stop.set)
        self.wait_for_producers()
        self._bookmark += 1
        self._at_any(lambda client: not client.commit(self.topic, self.topic, self._bookmark), "a commit")
        self._calm_from = time.monotonic() + seconds + 0.05
        time.sleep(seconds)

    def _feed(self, stop, chance):
        for partition in itertools.cycle(self.partitions):
            for producer in self.producers:
                if producer.sent - len(producer.records) < UNANSWERED_MAX:
                    value = f"{producer.name}:{producer.sent} ".encode() + b"x" * chance.randint(1, 2000)
                    self.ledger.sent(partition, value)
                    producer.sent += 1
                    producer.send(partition, value)
            calm_until = time.monotonic() + CALM_SECONDS
            while not stop.wait(BURST_SECONDS) and self._calm_from < time.monotonic() < calm_until:
                pass
            if stop.is_set():
                return

    def wait_for_producers(self):
        """Wait until every producer has had a new record acknowledged in every partition."""
        for producer, first in [(producer, producer.sent) for producer in self.producers]:

            def served(producer=producer, first=first):
                new = {index for index, _, value in producer.records[first:] if _number(value) >= first}
                return len(new) == len(self.partitions)

            self._until(served, f"new acknowledgements for {producer.name}")

    def write(self, client, partition, acks=-1, timeout_ms=1000):
        """Send one record once. Return the offset behind it if it was acknowledged."""
        value = b"once-%d:0 " % next(self._numbers) + bytes(5000)  # It needs a new block of the disk.
        self.ledger.sent(partition, value)
        answer = client.produce(
            self.topic, batch(value), partition=partition, acks=acks, timeout_ms=timeout_ms
        )
        if answer.error_code:
            return None
        if acks == -1:
            self.ledger.acknowledge(partition, answer.base_offset, value)
        return answer.base_offset + 1

    def wait_served(self, nodes=None):
        """Wait until these nodes have acknowledged a record in each partition, and return the ends."""
        return [
            self._at_any(lambda client, index=index: self.write(client, index), f"partition {index}", nodes)
            for index in self.partitions
        ]

    def wait_synced(self, nodes, meanwhile=lambda: None):
        """Wait until exactly these nodes have synced copies."""

        def synced(client):
            meanwhile()
            return all(
                set(row.isr_nodes) == set(nodes) for row in client.describe_topic(self.topic).partitions
            )

        self._at_any(synced, f"synced sets of {nodes}", nodes)

    def prefer_leaders(self):
        """Give each partition back to its first replica."""

        def preferred(client):
            client.call(ApiKey.ELECT_LEADERS, 2, m.ElectLeadersRequest(topic_partitions=None))
            rows = client.describe_topic(self.topic).partitions
            return all(row.leader_id == row.replica_nodes[0] for row in rows)

        self._at_any(preferred, "the preferred leaders")

    def check(self):
        """Stop the load, wait for all answers, and read the whole topic from every running node."""
        self._feeding.close()
        for producer in self.producers:
            self._until(lambda p=producer: len(p.records) == p.sent, f"all answers to {producer.name}")
        self.cluster.wait_whole()
        ends = self.wait_served()
        copies = {node: self._read(node, ends) for node in self.cluster.running}
        self._note_acknowledgements(next(iter(copies.values())))
        check_copies(self.ledger, copies)  # The group would wait in vain for a lost record.
        places = {(index, offset) for index, end in enumerate(ends) for offset in range(end)}
        try:
            self._until(lambda: places <= {record[:2] for record in self._consumed()}, "the consumer group")
        except AssertionError as error:
            error.add_note(f"the members were told: {[member.errors for member in self.members]}")
            raise
        for record in self._consumed():
            self.ledger.observe(*record)
        check_copies(self.ledger, copies)
        committed = self._at_any(self._committed, "the committed offset").committed_offset
        assert committed == self._bookmark, (
            f"offset {self._bookmark} was committed, and now it is {committed}"
        )

    def _note_acknowledgements(self, stored):
        """librdkafka names no offset if it learns from a later batch that a record is stored."""
        offsets = {value: offset for rows in stored.values() for offset, value in rows}
        for producer in self.producers:
            for partition, offset, value in producer.records:
                self.ledger.acknowledge(partition, offsets.get(value) if offset is None else offset, value)

    def _consumed(self):
        return [record for member in self.members for record in member.records]

    def _committed(self, client):
        topic = m.OffsetFetchRequest.OffsetFetchRequestTopic(name=self.topic, partition_indexes=[0])
        answer = client.call(
            ApiKey.OFFSET_FETCH, 7, m.OffsetFetchRequest(group_id=self.topic, topics=[topic])
        )
        return None if answer.error_code else answer.topics[0].partitions[0]

    def _read(self, node, ends):
        stored = {index: [] for index in self.partitions}

        def complete(client):
            for index, rows in stored.items():
                while (offset := rows[-1][0] + 1 if rows else 0) < ends[index]:
                    answer = client.fetch(self.topic, offset, partition=index, rack_id=f"rack-{node}")
                    if not (found := read_all(answer.records)):
                        return False
                    rows += [(record.offset, record.value) for record in found]
            return True

        self._at_any(complete, f"the copies of node {node} to reach {ends}", [node])
        return stored

    def _at_any(self, ask, what, nodes=None):
        """Ask the nodes in turn until one gives a true result."""

        def answer(node):
            with suppress(Closed, Refused, OSError):
                client = self._connections.pop(node, None)  # One that fails is not put back.
                client = client or self._clients.enter_context(self.cluster.client(node))
                result, self._connections[node] = ask(client), client
                return result

        return self._until(lambda: next(filter(None, map(answer, nodes or self.cluster.running)), None), what)

    def _until(self, condition, what):
        def reached():
            for producer in self.producers:
                assert not producer.errors, f"{producer.name} gave up: {producer.errors[0]!r}"
            return condition()

        began = time.monotonic()
        result = self.cluster.until(reached, what)
        if (seconds := time.monotonic() - began) > 3:
            print(f"waited {seconds:.0f} s for {what}")
        return result


def _number(value):
    return int(value.partition(b" ")[0].partition(b":")[2])
