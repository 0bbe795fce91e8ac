"""Cursors in a cluster and on several processes: after restarts, restored disks, and an upgrade."""

import shutil

import pytest

from tests.cluster.processes import Machine
from tests.conformance.web import web_of
from tests.features.bridges.sites import Site
from tests.features.rest.reading import write
from tests.shipped.broker import ShippedBroker
from tests.shipped.cluster import ShippedCluster
from tests.shipped.command import RIVVEN
from tests.shipped.earlier import EIGHTH_RELEASE, program_of
from tests.shipped.records_http import once_available

pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.timeout(600)]


def post(served, topic, value, count, partitions=(0,)):
    """No timestamp tells the records apart."""
    records = [{"value": value, "partition": index, "timestamp": 1} for index in partitions]
    write(Site(served), topic, *records * count, enable_idempotence=True)


def get(node, topic, cursor):
    start = f"cursor={cursor}" if cursor else "from=latest"
    return web_of(node).get(f"/rest/topics/{topic}/records?{start}")


def read(node, topic, cursor=None, status=200):
    answer = once_available(lambda: get(node, topic, cursor))
    assert answer.status == status, answer.text
    return answer.json


def follow(node, topic, cursor, expected):
    """Reads exactly these values, and returns the cursor behind them."""
    found = []

    def is_at_end():
        nonlocal cursor
        given, page = cursor, read(node, topic, cursor)
        found.extend(record["value"] for record in page["records"])
        cursor = page["cursor"]
        return cursor == given and len(found) >= len(expected)

    node.until(is_at_end)
    assert found == expected
    return cursor


def stop(*nodes):
    assert [node.stop() for node in nodes] == [0] * len(nodes)


def copy_disks(*nodes):
    stop(*nodes)
    for node in nodes:
        shutil.copytree(node.data, node.directory / "copy")


def restore_disks(*nodes):
    stop(*(node for node in nodes if node.running))
    for node in nodes:
        shutil.rmtree(node.data)
        (node.directory / "copy").rename(node.data)


def test_cursor_skips_nothing_after_several_processes_are_rolled_back(tmp_path):
    machine, topic = Machine(ShippedBroker(tmp_path)), "orders"
    with machine.with_count(2) as broker:
        machine.create(**{"retention.ms": "-1"})
        led = broker.until(lambda: {row.replicas[0]: row.id for row in machine.rows()})
        assert len(led) == 2
        post(broker, topic, "saved", 5, range(6))
        intact = read(broker, topic)["cursor"]
        copy_disks(broker)
        broker.start()
        post(broker, topic, "lost", 5, led.values())
        lost = follow(broker, topic, intact, ["lost"] * 10)
        restore_disks(broker)
        broker.start()
        post(broker, topic, "new", 7, led.values())
        broker.restart()
        for cursor in intact, read(broker, topic, lost, 410)["cursor"]:
            follow(broker, topic, cursor, ["new"] * 14)


def test_cursor_skips_nothing_after_all_nodes_are_rolled_back(tmp_path):
    with ShippedCluster(tmp_path) as cluster:
        nodes = list(cluster.nodes.values())
        shared = cluster.create_topic(2, factor=3, retention_ms=-1)
        alone = cluster.create_topic(replicas=[[1], [2]], retention_ms=-1)
        post(cluster, alone, "saved", 5, (0, 1))
        copy_disks(cluster[1])  # Its replicas are behind at the next start, which is no loss.
        post(cluster, shared, "saved", 5, (0, 1))
        intact = read(cluster[2], shared)["cursor"]
        copy_disks(cluster[2], cluster[3])

        cluster.start()
        lost = {}
        for topic, cursor in (shared, intact), (alone, read(cluster[1], alone)["cursor"]):
            post(cluster, topic, "lost", 5)
            lost[topic] = follow(cluster[1], topic, cursor, ["lost"] * 5)
        restore_disks(*nodes)

        cluster.start(2, 3)
        post(cluster, alone, "new", 1, [1])
        assert get(cluster[2], alone, lost[alone]).status == 503, "only node 1 knows of the loss"
        cluster.start(1)
        post(cluster, alone, "new", 6)
        post(cluster, shared, "new", 7)
        for node, other in zip(nodes, reversed(nodes), strict=True):
            follow(node, shared, intact, ["new"] * 7)
            for topic, cursor in lost.items():
                follow(other, topic, read(node, topic, cursor, 410)["cursor"], ["new"] * 7)


def test_cursor_waits_for_the_only_replica_that_was_in_sync_at_the_restore(tmp_path):
    with ShippedCluster(tmp_path) as cluster:
        nodes = list(cluster.nodes.values())
        topic = cluster.create_topic(replicas=[[2, 1]], retention_ms=-1, min_insync_replicas=1)

        def wait_in_sync(*keys):
            cluster.until(lambda: sorted(cluster.partitions(topic, 2)[0].isr_nodes) == list(keys))

        post(cluster, topic, "saved", 5)
        intact = read(cluster[3], topic)["cursor"]
        wait_in_sync(1, 2)
        copy_disks(cluster[1])
        wait_in_sync(2)
        copy_disks(cluster[2], cluster[3])
        cluster.start(2, 3)
        post(cluster, topic, "lost", 5)
        lost = follow(cluster[3], topic, intact, ["lost"] * 5)
        restore_disks(*nodes)

        cluster.start(2, 3)
        post(cluster, topic, "new", 7)
        cluster.start(1)
        wait_in_sync(1, 2)
        stop(cluster[2])
        follow(cluster[3], topic, intact, ["new"] * 7)
        answer = get(cluster[3], topic, lost)
        assert answer.status == 503, answer.text

        cluster.start(2)
        cluster.wait_whole()
        stop(cluster[1])
        follow(cluster[3], topic, read(cluster[3], topic, lost, 410)["cursor"], ["new"] * 7)


def test_cursor_skips_nothing_after_the_only_replica_is_rolled_back(tmp_path):
    with ShippedCluster(tmp_path) as cluster:
        topic, web = cluster.create_topic(replicas=[[2]], retention_ms=-1), web_of(cluster[1])
        post(cluster, topic, "saved", 5)
        intact = read(cluster[1], topic)["cursor"]
        copy_disks(cluster[2])
        cluster.start()
        post(cluster, topic, "lost", 5)
        lost = follow(cluster[1], topic, intact, ["lost"] * 5)
        cluster[2].restart()
        idle = read(cluster[1], topic)["cursor"]
        cluster[2].restart()
        idle = follow(cluster[1], topic, idle, [])  # Its leader epoch has ended without a record.

        restore_disks(cluster[2])
        cluster.until(lambda: web.post("/v1/cluster/nodes/2/replace", {"force": True}).status == 204)
        cluster.start()

        def is_elected():
            web.post("/v1/cluster/elections", {"topic": topic, "unclean": True})
            return cluster.partitions(topic)[0].leader_id == 2

        cluster.until(is_elected)
        post(cluster, topic, "new", 7)
        for node in cluster[1], cluster[2]:
            offered = [read(node, topic, cursor, 410)["cursor"] for cursor in (lost, idle)]
            for cursor in intact, *offered:
                follow(node, topic, cursor, ["new"] * 7)


@pytest.mark.nightly
def test_cursor_of_0_8_0_goes_on_after_the_upgrade(tmp_path):
    cluster = ShippedCluster(tmp_path)
    for node in cluster.nodes.values():
        node.program = program_of(EIGHTH_RELEASE, tmp_path)
    with cluster:
        topic = cluster.create_topic(factor=3, retention_ms=-1)
        released = read(cluster[1], topic)["cursor"]
        for node in cluster.nodes.values():
            node.end()
            node.program = RIVVEN
        cluster.start()
        cluster.wait_whole()
        post(cluster, topic, "first", 1)
        follow(cluster[2], topic, released, ["first"])
