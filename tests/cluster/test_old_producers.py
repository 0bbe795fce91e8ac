"""Real nodes whose logs remember many producers open them one at a time while a follower catches up."""

import pytest

from rivven.log.open_pacing import WORK_PER_PAUSE
from tests.shipped.cluster import ShippedCluster

pytestmark = pytest.mark.slow

PARTITIONS = 8
PRODUCERS = WORK_PER_PAUSE
"""With so many, a pause is due after each log."""
RETENTION_MS = 777_000_000
"""It tells the test's topic from the broker's own."""

REMEMBER_PRODUCERS = f"""
from rivven.log.store import LogStore
from rivven.records.batch import BatchHeader

def adopt(self, opened, adopt=LogStore.adopt):
    adopt(self, opened)
    if self.config.retention_ms == {RETENTION_MS}:
        now_ms = self.context.clock.now_ms()
        for producer_id in range({PRODUCERS}):
            header = BatchHeader(0, 0, 0, 2, 0, 0, 0, now_ms, now_ms, producer_id, 0, 0, 1)
            opened.producers.record(header, 0, -1, now_ms)

LogStore.adopt = adopt
"""
"""Gives each new log its producers, which real clients would need minutes for. A clean stop saves them."""

COUNT_OPENS = f"""
import asyncio, sys
from rivven.log.open_pacing import FirstUses

this_turn = []

def opened(self, opened=FirstUses.opened, **sizes):
    opened(self, **sizes)
    if sizes["producers"] >= {PRODUCERS}:
        this_turn.append(sizes)
        asyncio.get_running_loop().call_soon(this_turn.clear)
        print("large log", "opened alone" if len(this_turn) == 1 else "opened with others", file=sys.stderr)

FirstUses.opened = opened
"""


def write_to_all(cluster, value):
    for index in range(PARTITIONS):
        with cluster.client(cluster.leader("orders", index)) as client:
            client.produced("orders", value, partition=index)


def test_follower_catches_up_after_a_restart_while_the_leader_opens_its_large_logs_one_at_a_time(tmp_path):
    cluster = ShippedCluster(tmp_path)
    for node_id in cluster.nodes:
        cluster.patch(node_id, REMEMBER_PRODUCERS)
    with cluster:
        # Where node 3 led, it comes back with an older epoch, which the leader must look up in its log.
        replicas = [(1, 2, 3), (3, 1, 2)] * (PARTITIONS // 2)
        cluster.create_topic(name="orders", replicas=replicas, retention_ms=RETENTION_MS)
        write_to_all(cluster, b"before")
        cluster[3].stop()
        write_to_all(cluster, b"missed")
        cluster[2].stop()
        cluster[1].stop()
        for node_id in cluster.nodes:
            cluster.patch(node_id, COUNT_OPENS)
        cluster.start()
        cluster.wait_whole()
        assert not any("large log opened with others" in node.logged() for node in cluster.nodes.values())
        alone = {
            node_id: node.logged().count("large log opened alone") for node_id, node in cluster.nodes.items()
        }
        # Whichever of nodes 1 and 2 registers first leads. The other may have no reason to open its logs.
        assert alone[3] == PARTITIONS <= alone[1] + alone[2]
        for index in range(PARTITIONS):
            with cluster.client(cluster.leader("orders", index)) as client:
                assert client.values("orders", partition=index) == [b"before", b"missed"]
