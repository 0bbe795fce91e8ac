"""No object in the bucket ever depends on a remote key that a tolerated loss would take."""

import asyncio
from collections import Counter

import pytest
from msgspec.structs import replace

from rivven.cluster.metadata import bucket_key_holders
from rivven.cluster.metadata.bucket_key_holders import RemoteKeyState
from rivven.features.tiered_storage import key_manager, partition_keys
from tests.seeds import seeds
from tests.simulation.keys.remote_world import World

SEEDS = seeds(4)
_with_resealed_partition = bucket_key_holders._with_resealed_partition


@pytest.fixture(autouse=True)
def no_timers(monkeypatch):
    monkeypatch.setattr(partition_keys, "PATIENCE", ())


def run(numbers):
    seen = Counter()
    for seed in numbers:
        print("seed", seed)
        seen += asyncio.run(World(seed).run())
    return seen


@pytest.mark.slow
def test_every_in_sync_replica_has_the_bucket_encryption_keys_and_no_other_node_keeps_them():
    wanted = {"two leaders made a key", "a piece was replaced", "a disk was lost"}
    assert run(SEEDS).keys() >= wanted


def held_by_most(self, topic, partition, nodes):
    replicas = topic.rows[partition].replicas
    return [
        key
        for key in self.holders
        if 2 * sum(self.is_held_by_node(key, nodes, n) for n in replicas) > len(replicas)
    ]


def retired_at_once(old, command, topic):
    return _with_resealed_partition(old, command, replace(topic, partitions=1))


async def reported_first(self, topic, key_id):
    await self._metadata.submit(bucket_key_holders.HoldRemoteKey(topic.topic_id, key_id, self.member))


WITHOUT_A_RULE = {
    "joining": ((RemoteKeyState, "may_join", lambda *_: True), "lacks a key"),
    "all synced replicas": ((RemoteKeyState, "usable", held_by_most), "lacks a key"),
    "majority of all replicas": (
        (RemoteKeyState, "usable", lambda self, topic, index, nodes: self.needed(topic.rows[index], nodes)),
        "only copy",
    ),
    "dropping": ((RemoteKeyState, "is_on_all_replicas", lambda *_: False), "no use for"),
    "storing first": ((key_manager.RemoteKeyManager, "_fetch", reported_first), "lacks a key|only copy"),
    "all partitions": ((bucket_key_holders, "_with_resealed_partition", retired_at_once), "lacks a key"),
}


@pytest.mark.nightly
@pytest.mark.parametrize("rule", WITHOUT_A_RULE)
def test_remote_keys_simulation_detects_each_disabled_safety_rule(monkeypatch, rule):
    patch, complaint = WITHOUT_A_RULE[rule]
    monkeypatch.setattr(*patch)
    with pytest.raises(AssertionError, match=complaint):
        run(range(300))
