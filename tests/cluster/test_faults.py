"""Nodes are killed, frozen and stopped under librdkafka, aiokafka, Java and a consumer group.

A series has each of the ten faults once, on a cluster of its own. Its seed chooses their order, the victims
and the moments. Odd seeds add encryption at rest and TLS for clients.
"""

from __future__ import annotations

import random
import signal
import time

import pytest

from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from tests.cluster.workload import SPREAD, Workload, roles, three_racks
from tests.conformance.client import batch
from tests.seeds import seeds

pytestmark = [pytest.mark.cluster, pytest.mark.durability]

SEEDS = seeds(1)
EACH_KIND = 5
"""The first five faults differ in kind. The others repeat them with other victims."""
ENCRYPTED = {"protocol": "sasl_ssl", "storage": {"encryption": {"enabled": True}}}


def kill(load, *victims):
    for node in victims:
        load.cluster[node].signal(signal.SIGKILL)
    for node in victims:
        load.cluster[node].wait()
    if len(victims) == 1:
        load.wait_for_producers()


def kill_and_start_at_once(load, victim):
    load.cluster[victim].kill()


def kill_with_a_follower_behind(load, victim, follower):
    """The leader dies with records that only one of its followers has."""
    load.cluster[follower].signal(signal.SIGSTOP)
    time.sleep(0.5)
    kill(load, victim, follower)
    load.cluster.start(follower)
    load.wait_served()


def freeze(load, victim):
    """The node wakes up with requests in its sockets, and believes that it still leads."""
    load.cluster[victim].signal(signal.SIGSTOP)
    try:
        load.wait_served(load.cluster.nodes.keys() - {victim})
    finally:
        load.cluster[victim].signal(signal.SIGCONT)


def stop(load, victim):
    assert load.cluster[victim].stop() == 0
    load.wait_for_producers()


def faults(chance, controller, *others):
    """Every node leads a partition. `controller` leads the metadata too."""
    nodes = [controller, *others]
    return [
        (kill, *nodes),
        (kill_and_start_at_once, chance.choice(nodes)),
        (kill_with_a_follower_behind, *chance.sample(nodes, 2)),
        (freeze, controller),
        (stop, controller),
        (kill, chance.choice(others)),
        (kill, controller),
        (kill, *chance.sample(nodes, 2)),
        (freeze, chance.choice(others)),
        (stop, chance.choice(others)),
    ]


def suffer(directory, java, seed, numbers):
    chance = random.Random(seed)
    cluster = three_racks(directory, **(ENCRYPTED if seed % 2 else {}))
    with cluster, Workload(cluster, java, seed=seed) as load:
        for number in chance.sample(numbers, len(numbers)):
            load.prefer_leaders()
            fault, *victims = faults(chance, *roles(cluster))[number]
            load.burst()
            print(time.strftime("%X"), fault.__name__, victims, f"after {load.ledger.acknowledged} records")
            fault(load, *victims)
            ended = cluster.nodes.keys() - cluster.running
            assert ended <= (set() if fault is freeze else set(victims)), "a node ended by itself"
            cluster.start()
            load.check()
            assert len(cluster.running) == 3


@pytest.mark.slow
@pytest.mark.timeout(480)
def test_cluster_loses_no_record_under_each_kind_of_node_fault(tmp_path):
    suffer(tmp_path, None, 0, range(EACH_KIND))


@pytest.mark.nightly
@pytest.mark.timeout(900)
@pytest.mark.parametrize("seed", SEEDS)
def test_cluster_loses_no_record_in_a_series_of_ten_faults(tmp_path, java, seed):
    suffer(tmp_path, java, seed, range(10))


@pytest.mark.nightly
@pytest.mark.timeout(900)
def test_burst_of_leader_changes_duplicates_no_record(tmp_path, java):
    """Producers hear of a new leader at about the moment at which it does so itself."""
    asked = m.AlterPartitionReassignmentsRequest
    with three_racks(tmp_path) as cluster, Workload(cluster, java) as load, cluster.client() as client:
        for turn in range(1, 41):
            rows = [
                asked.ReassignablePartition(partition_index=index, replicas=list(SPREAD[(index + turn) % 3]))
                for index in load.partitions
            ]
            topic = asked.ReassignableTopic(name=load.topic, partitions=rows)
            client.call(ApiKey.ALTER_PARTITION_REASSIGNMENTS, 0, asked(topics=[topic]))
            load.burst()
            load.prefer_leaders()
        load.check()
        assert all(row.leader_epoch >= 20 for row in cluster.partitions(load.topic))


@pytest.mark.slow
def test_new_leader_deduplicates_the_former_leaders_last_five_batches_after_newer_ones(tmp_path):
    def offsets(node, sequences):
        with cluster.client(node) as client:
            cluster.until(lambda: not client.list_offset(topic, -1).error_code, f"node {node} to lead")
            batches = (batch(b"x", producer_id=7, producer_epoch=0, base_sequence=n) for n in sequences)
            return [client.produce(topic, each).base_offset for each in batches]

    with three_racks(tmp_path) as cluster:
        topic = cluster.create_topic(replicas=[(2, 3, 1)])
        assert offsets(2, range(6)) == [*range(6)]
        cluster[2].kill()
        assert offsets(3, range(6, 12)) == [*range(6, 12)]
        assert offsets(3, [*range(6), 12]) == [-1, *range(1, 6), 12]
