"""A cluster that looks after itself, and `cluster rebalance`, with real nodes and stock clients."""

import json
import os
import re
import shutil
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest
import yaml

from rivven.protocol import messages as m
from tests.cluster.machines import section
from tests.cluster.served import write
from tests.cluster.workload import Workload, three_racks
from tests.conformance.client import Client
from tests.conformance.sharing import ask
from tests.conformance.transactional import worst
from tests.shipped.cluster import ShippedCluster
from tests.shipped.command import execute
from tests.shipped.connection import Account
from tests.shipped.earlier import RELEASED, program_of
from tests.shipped.tenants import api_of, make_tenant, rivven_as

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(400)]

AUTO = yaml.safe_load(section("Balance automatically")[0])
AUTO |= {"balance_down_secs": 3, "balance_pause_secs": 0.2, "balance_full_percent": 99}


def status(node):
    return api_of(node).get("/v1/cluster")


def copies(node):
    return {each["id"]: each["copies"] for each in status(node)["nodes"]}


def wait_for_state(cluster, state, words=""):
    def reached():
        found = status(cluster[cluster.running[0]])["balance"]
        return found and found["state"] == state and words in found["reason"]

    cluster.until(reached, f"balancing to be {state}")


def logged(cluster):
    return "".join(node.logged() for node in cluster.nodes.values())


def fill(cluster, node, count, kib):
    """Topics with one replica on that node. Random bytes cannot be compressed."""
    topics = [cluster.create_topic(replicas=[[node]]) for _ in range(count)]
    for topic in topics:
        write(cluster, topic, os.urandom(kib << 10))
    return topics


def places(cluster, topics):
    return Counter(node for topic in topics for node in cluster.partitions(topic)[0].replica_nodes)


@pytest.mark.nightly
def test_replicas_of_a_dead_controller_are_rebuilt_on_a_new_node(tmp_path):
    cluster = three_racks(tmp_path, settings={"offsets.topic.num.partitions": 2}, protocol="sasl_ssl")
    for node in cluster.nodes:
        cluster.change(node, **AUTO)
    with cluster, Workload(cluster) as load:
        load.burst()
        dead = cluster.quorum().leader_id
        cluster[dead].kill()
        wait_for_state(cluster, "blocked", f"replicas of node {dead}")
        survivor = cluster[cluster.running[0]]
        assert "automatic balancing is blocked" in rivven_as(survivor, None, "cluster", "status").stdout
        cluster.add(4, **AUTO)
        cluster.start(4)
        cluster.until(lambda: copies(survivor)[dead] == 0, "the dead node to be empty")
        load.wait_for_producers()
        wait_for_state(cluster, "resting")
        load.check()
        for topic in (load.topic, "__consumer_offsets"):
            assert re.search(
                rf"moving {topic}-0 \(\d+ bytes\) .*4.*: node {dead} stays down", logged(cluster)
            )
        counted = 'rivven_cluster_balance_moves_total{reason="down"}'
        assert any(counted in cluster[node].metrics() for node in cluster.running)


@pytest.mark.nightly
def test_auto_balance_moves_replicas_onto_a_new_node_and_away_again_when_it_is_lost(tmp_path):
    with ShippedCluster(tmp_path, cluster=AUTO) as cluster:
        with Client(make_tenant(cluster[1], "acme").connection()) as owner:
            asked = m.CreateTopicsRequest
            topic = asked.CreatableTopic(name="orders", num_partitions=8, replication_factor=3)
            assert worst(ask(owner, asked(topics=[topic], timeout_ms=30_000))) == 0
        cluster.add(4)
        for _ in range(2):
            cluster.start(4)
            cluster.until(lambda: copies(cluster[1])[4] >= 6, "node 4 to fill")
            wait_for_state(cluster, "resting")
            cluster[4].kill()
            cluster.until(lambda: copies(cluster[1])[4] == 0, "node 4 to be empty")
        assert re.search(r"moving @acme/\S*orders-\d .*has more partitions", logged(cluster))


@pytest.mark.nightly
def test_auto_balance_moves_replicas_off_a_full_disk_once_a_node_drain_has_ended(tmp_path):
    disk = shutil.disk_usage(tmp_path)
    with ShippedCluster(tmp_path, cluster=AUTO) as cluster:
        cluster.create_topic()
        cluster.add(4, settings={"log.dir.reserve.bytes": disk.free - disk.used // 110})
        rivven_as(cluster[1], None, "cluster", "drain", "3", "--no-wait", check=True)
        wait_for_state(cluster, "paused", "the drain of node 3")
        rivven_as(cluster[1], None, "cluster", "drain", "3", "--undo", check=True)
        cluster.start(4)
        topics = fill(cluster, 4, 1, 200)
        cluster.until(lambda: 4 not in places(cluster, topics), "the replica to leave")
        wait_for_state(cluster, "blocked", "full disk of node 4")
        assert "the disk of node 4 is full" in logged(cluster)
        assert copies(cluster[1])[4] == 0


@pytest.mark.nightly
def test_throttled_replica_rebalance_evens_disk_usage_despite_losing_the_controller_and_a_target(tmp_path):
    with (
        ShippedCluster(tmp_path, cluster={"balance_full_percent": 100}) as cluster,
        ThreadPoolExecutor() as pool,
    ):
        controller = cluster.quorum().leader_id
        own, other = sorted(set(cluster.nodes) - {controller})
        large = fill(cluster, own, 6, 600)
        for topic in large:
            write(cluster, topic, os.urandom(600 << 10))
        fill(cluster, controller, 6, 1), fill(cluster, other, 6, 1)

        def typed(*words):
            return json.loads(
                rivven_as(cluster[own], None, "cluster", *words, "-o", "json", check=True).stdout
            )

        moves = typed("rebalance", "--dry-run")["moves"]
        assert [move["bytes"] >> 10 for move in moves if "more bytes" in move["reason"]] == [1200] * 4
        command = pool.submit(typed, "rebalance", "--yes", "--throttle", "300KiB")
        cluster.until(lambda: status(cluster[own])["moving"]["count"], "the first moves")
        cluster[controller].kill()
        cluster.until(lambda: status(cluster[own])["stalled"]["count"], "a move to wait for the dead node")
        cluster.start(controller)
        assert command.result()["left"] == []
        assert places(cluster, large) == {1: 2, 2: 2, 3: 2}
        # The replicas of internal topics have nowhere to go, so the command cannot wait.
        assert typed("drain", str(other), "--throttle", "10MiB", "--no-wait")["draining"]
        cluster.until(lambda: places(cluster, large)[other] == 0, "the large replicas to leave")


@pytest.mark.nightly
def test_auto_balance_pauses_in_a_mixed_version_cluster_while_manual_rebalancing_works(tmp_path):
    cluster = ShippedCluster(tmp_path / "nodes")
    founder = cluster[1]
    founder.program = program_of(RELEASED, tmp_path)
    execute(["rm", "-r", *founder.directory.glob("broker-data*")], check=True)
    init = ["server", "init", "--config", founder.config_path, "--admin", founder.admin.user, "-o", "json"]
    password = json.loads(execute([founder.program, *init], check=True).stdout)["password"]
    for node in cluster.nodes.values():
        node.admin = Account(founder.admin.user, password)
    for node in (2, 3):
        cluster.change(node, **AUTO)
    with cluster:
        cluster[1].restart()  # It hands over, so that a node with the setting is the controller.
        cluster.wait_whole()
        topics = fill(cluster, 2, 3, 1)
        paused = {"state": "paused", "reason": "the nodes run different versions"}
        cluster.until(lambda: status(cluster[2])["balance"] == paused, "the pause")
        rivven_as(cluster[2], None, "cluster", "rebalance", "--yes", check=True)
        cluster.until(lambda: places(cluster, topics) == {1: 1, 2: 1, 3: 1}, "a replica on each node")
