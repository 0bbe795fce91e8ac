"""Links between nodes are cut under load, while the clients still reach every node."""

from __future__ import annotations

import itertools
import socket
import time
from collections import Counter
from contextlib import ExitStack, contextmanager

import pytest

from rivven.cluster.metadata.topic_names import GROUP_TOPIC, TRANSACTION_TOPIC
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from rivven.shards.sharding import shard_of
from tests.cluster.default_clients import CONSUMERS, PRODUCERS, DefaultClients
from tests.cluster.workload import Workload, roles, three_racks
from tests.conformance.client import fresh
from tests.shipped.cluster import ShippedCluster
from tests.shipped.namespaces import address, private_network
from tests.shipped.waiting import until

pytestmark = [pytest.mark.cluster, pytest.mark.nightly, pytest.mark.no_fork, pytest.mark.timeout(480)]

NODES = (1, 2, 3)
PROTOCOL = "sasl_plaintext"  # The certificate of the tests names only localhost.
PEER_PORT = 9393


@pytest.fixture(scope="module")
def network(java):  # Maven needs the machine's network, so it comes first.
    with private_network(NODES) as made:
        yield made


@contextmanager
def on_hosts(network, cluster, port=9092, peer_port=PEER_PORT):
    for node in NODES:
        cluster[node].change(
            listeners=[{"name": PROTOCOL, "bind": f"{address(node)}:{port}", "protocol": PROTOCOL}]
        )
        join = [f"{address(1)}:{peer_port}"] if node != 1 else []
        cluster.change(node, listener={"bind": f"{address(node)}:{peer_port}"}, join=join)
    with ExitStack() as stack:
        stack.push(cluster)
        for node in NODES:
            with network.inside(node):
                cluster[node].spawn()
        for node in NODES:
            cluster[node].wait_until_ready()
        cluster.wait_whole()
        yield cluster


@pytest.fixture(scope="module")
def load(network, java, tmp_path_factory):
    cluster = three_racks(tmp_path_factory.mktemp("cut"), protocol=PROTOCOL, insecure=True)
    with on_hosts(network, cluster), Workload(cluster, java) as made:
        yield made


class TwoProcessesEach(ShippedCluster):
    def add(self, node_id):
        node = super().add(node_id)
        node.change(processes={"count": 2, "port_step": 10}, admin={"bind": "127.0.0.1:9194"})
        return node

    def wait_whole(self):
        def whole(metadata):
            rows = [(topic, row) for topic in metadata.topics for row in topic.partitions]
            return len(metadata.brokers) == 6 and all(
                len(row.isr_nodes) == (3 if topic.is_internal else len(row.replica_nodes))
                for topic, row in rows
            )

        self.until(lambda: all(whole(self.metadata(node)) for node in NODES) and len(self.voters()) == 3)


@pytest.fixture
def defaults(network, tmp_path, processes):
    """A cluster with the default times for sessions and for lag."""
    settings = {"offsets.topic.num.partitions": 3, "transaction.state.log.num.partitions": 3}
    kind = TwoProcessesEach if processes == 2 else ShippedCluster
    cluster = kind(tmp_path, settings=settings, protocols=(PROTOCOL,), extra={"insecure": True})
    with on_hosts(network, cluster, 9192, PEER_PORT + 100):
        yield cluster


def write_to_all(load, enough):
    """Offer records of every partition to every node, until `enough` accepts the counts of acknowledgements
    with acks=all by partition. Return the nodes that gave such a one."""
    newest, counts, nodes = Counter(), Counter(), set()
    with ExitStack() as stack:
        clients = {node: stack.enter_context(load.cluster.client(node)) for node in NODES}

        def offer():
            for index, acks, node in itertools.product(load.partitions, (1, -1), (*NODES, *NODES[:-1])):
                if load.write(clients[node], index, acks, timeout_ms=200):
                    epoch = clients[node].describe_topic(load.topic).partitions[index].leader_epoch
                    assert epoch >= newest[index], f"node {node} acknowledged acks={acks} after its successor"
                    newest[index] = epoch
                    if acks == -1:
                        counts[index] += 1
                        nodes.add(node)
            return enough(counts)

        load.cluster.until(offer, "acknowledgements during the cut")
    return nodes


def give_back(cluster, node, topics):
    """Let the node lead the first partition of each topic."""
    asked, order = m.AlterPartitionReassignmentsRequest, [node, *(other for other in NODES if other != node)]
    first = [asked.ReassignablePartition(partition_index=0, replicas=order)]
    moves = asked(topics=[asked.ReassignableTopic(name=topic, partitions=first) for topic in topics])

    def leads():
        with cluster.client(order[1]) as client:
            client.call(ApiKey.ALTER_PARTITION_REASSIGNMENTS, 0, moves)
            client.call(ApiKey.ELECT_LEADERS, 2, m.ElectLeadersRequest(topic_partitions=None))
        return all(cluster.partitions(topic, node)[0].leader_id == node for topic in topics)

    cluster.until(leads, f"node {node} as the leader")


def coordinated_by_first_partition(prefix):
    return next(name for name in iter(lambda: fresh(prefix), None) if shard_of(name, 3) == 0)


# A leads the partition in its last process, and is every client's coordinator. With role 0 it also leads the
# metadata, and otherwise M does.
@pytest.mark.parametrize(
    ("role", "links", "port", "processes"),
    [
        (1, "AM MA AB BA", None, 1),
        (0, "AM MA AB BA", None, 1),
        (1, "MA BA", None, 1),
        (1, "MA BA", PEER_PORT + 100, 1),
        (1, "AM AB", PEER_PORT + 100, 1),
        (1, "AM MA", None, 1),
        (1, "AM MA AB BA", None, 2),
    ],
)
def test_isolated_leader_sends_its_clients_to_the_new_leader(
    network, defaults, java, role, links, port, processes
):
    cluster, nodes = defaults, roles(defaults)
    old = nodes.pop(role)
    named = dict(zip("AMB", (old, *nodes), strict=True))
    topic = cluster.create_topic(replicas=[[old + 1000 * (processes - 1), *nodes]])
    cluster.create_topic(replicas=[[old]], name=f"{topic}-single")
    with cluster.client(old) as client:
        find = m.FindCoordinatorRequest(key="any", key_type=1)
        cluster.until(lambda: not client.call(ApiKey.FIND_COORDINATOR, 3, find).error_code)
    cluster.wait_whole()
    give_back(cluster, old, (GROUP_TOPIC, TRANSACTION_TOPIC))
    names = {}
    with DefaultClients(cluster[old].connection(PROTOCOL), topic, java, cluster.directory) as clients:

        def start(library, kind, note=""):
            name = coordinated_by_first_partition(f"{library}-{kind}{note}")
            names[name] = kind
            clients.start(library, kind, name)

        def reach(phase, since):
            def behind():
                assert not clients.failures
                return [name for name in names if (name, phase) not in clients.first_seen]

            clients.begin(phase)
            until(lambda: not behind(), 60, lambda: f"{behind()} are not served{cluster.tail()}")
            print(phase, {name: round(clients.first_seen[name, phase] - since, 1) for name in names})

        for library, kind in itertools.product(("librdkafka", "java"), (*PRODUCERS, *CONSUMERS)):
            # A node that can still be told of its fence gives up its single copies too.
            fenced = kind == "single" and port and "MA" not in links
            if (library, kind) not in (("java", "all"), ("java", "single")) and not fenced:
                start(library, kind)
        reach("before", time.monotonic())
        with network.cut([(named[source], named[target]) for source, target in links.split()], port):
            cut_at = time.monotonic()
            cluster.until(lambda: cluster.partitions(topic, named["M"])[0].leader_id in nodes, "a new leader")
            cluster.until(lambda: cluster.partitions(topic, old)[0].leader_id in (-1, *nodes), "letting go")
            start("librdkafka", "idempotent", "-late")
            start("java", "idempotent", "-late")
            reach("cut", cut_at)
            reach("still-cut", time.monotonic())  # The single copy is served, and nobody has gone back.
        healed_at = time.monotonic()
        cluster.wait_whole()
        give_back(cluster, old, (topic, GROUP_TOPIC, TRANSACTION_TOPIC))
        reach("healed", healed_at)
        promised = {name: list(clients.seen[name]) for name, kind in names.items() if kind in PRODUCERS}
    with cluster.client(old) as client:
        stored = Counter(client.values(topic))
        single = Counter(client.values(f"{topic}-single"))
    for name, values in promised.items():
        counts = {(single if names[name] == "single" else stored)[value.encode()] for value in values}
        assert names[name] == "one" or 0 not in counts, f"an acknowledged record of {name} is lost"
        assert names[name] in ("one", "all", "single") or counts == {1}, f"a record of {name} is doubled"


# M leads the metadata, and each of M, A and B leads a partition. "AM" drops what A sends to M.
@pytest.mark.parametrize(
    ("links", "port", "alone"),
    [
        ("MA AM MB BM", None, "M"),
        ("AM AB", None, "A"),
        ("AB BA", None, ""),
        ("AM MA AB BA", None, "A"),
        ("MA BA", None, "A"),
        ("MA MB", None, "M"),
        ("AM BM", None, "M"),
        ("AM MA", None, ""),
        ("AM", None, ""),
        ("AB", None, ""),
        *((links, PEER_PORT, "") for links in ("AM", "MA", "AB", "AM AB", "MA BA", "MA MB", "AM BM")),
    ],
)
def test_only_one_side_of_a_network_partition_acknowledges_writes(network, load, links, port, alone):
    load.prefer_leaders()
    named = dict(zip("MAB", roles(load.cluster), strict=True))
    pairs = [(named[source], named[target]) for source, target in links.split()]
    load.burst()
    with network.cut(pairs, port):
        with network.inside(pairs[0][0]), pytest.raises(TimeoutError):
            socket.create_connection((address(pairs[0][1]), PEER_PORT), 0.3).close()
        nodes = write_to_all(load, lambda counts: all(counts[index] >= 3 for index in load.partitions))
    assert named.get(alone) not in nodes
    load.check()
    assert len(load.cluster.running) == 3


def test_no_node_acknowledges_writes_when_all_links_are_cut(network, load):
    cluster, line = load.cluster, "cannot reach a majority of the voters"
    before = {node: cluster[node].logged().count(line) for node in NODES}
    load.burst()
    with network.cut(itertools.permutations(NODES, 2)):
        assert not write_to_all(
            load, lambda _: all(cluster[n].logged().count(line) > before[n] for n in NODES)
        )
        for node in NODES:
            with cluster.client(node) as client:
                assert not any(load.write(client, index, acks=1) for index in load.partitions)
    load.check()
