"""Links between nodes are cut under load, while the clients still reach every node."""

from __future__ import annotations

import itertools
import socket
from collections import Counter
from contextlib import ExitStack

import pytest

from tests.cluster.workload import Workload, roles, three_racks
from tests.shipped.namespaces import address, private_network

pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.no_fork, pytest.mark.timeout(480)]

NODES = (1, 2, 3)
PROTOCOL = "sasl_plaintext"  # The certificate of the tests names only localhost.
PEER_PORT = 9393


@pytest.fixture(scope="module")
def network(java):  # Maven needs the machine's network, so it comes first.
    with private_network(NODES) as made:
        yield made


@pytest.fixture(scope="module")
def load(network, java, tmp_path_factory):
    cluster = three_racks(tmp_path_factory.mktemp("cut"), protocol=PROTOCOL, insecure=True)
    for node in NODES:
        cluster[node].change(
            listeners=[{"name": PROTOCOL, "bind": f"{address(node)}:9092", "protocol": PROTOCOL}]
        )
        join = [f"{address(1)}:{PEER_PORT}"] if node != 1 else []
        cluster.change(node, listener={"bind": f"{address(node)}:{PEER_PORT}"}, join=join)
    with ExitStack() as stack:
        stack.push(cluster)
        for node in NODES:
            with network.inside(node):
                cluster[node].spawn()
        for node in NODES:
            cluster[node].wait_until_ready()
        cluster.wait_whole()
        yield stack.enter_context(Workload(cluster, java))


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


def nightly(*values):
    return pytest.param(*values, marks=pytest.mark.nightly)


# M leads the metadata, and each of M, A and B leads a partition. "AM" drops what A sends to M.
@pytest.mark.parametrize(
    ("links", "port", "alone"),
    [
        ("MA AM MB BM", None, "M"),
        ("AM AB", None, "A"),
        ("AB BA", None, ""),
        nightly("AM MA AB BA", None, "A"),
        nightly("MA BA", None, "A"),
        nightly("MA MB", None, "M"),
        nightly("AM BM", None, "M"),
        nightly("AM MA", None, ""),
        nightly("AM", None, ""),
        nightly("AB", None, ""),
        *(nightly(links, PEER_PORT, "") for links in ("AM", "MA", "AB", "AM AB", "MA BA", "MA MB", "AM BM")),
    ],
)
def test_only_one_side_acknowledges(network, load, links, port, alone):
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


@pytest.mark.nightly
def test_nobody_acknowledges_when_all_links_are_cut(network, load):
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
