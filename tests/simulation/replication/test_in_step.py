"""The shortcuts for a follower in step do what the general rules of replication do, or nothing.

`test_random_nodes.py` compares their response parts under random faults too.
"""

import asyncio
from itertools import product
from types import SimpleNamespace

import pytest

from rivven.cluster.metadata.partition_state import PartitionRow
from rivven.cluster.replication import leader
from rivven.cluster.replication.leader_state import FollowerProgress, Leadership
from rivven.cluster.replication.messages import Position
from rivven.log.epochs import LeaderEpochs
from tests.simulation.replication.nodes import World
from tests.simulation.replication.shortcuts import compare_shortcuts


def test_position_that_the_shortcut_takes_has_the_effect_of_the_general_rules():
    epochs = LeaderEpochs([(0, 0), (2, 6)])
    log = SimpleNamespace(log_start_offset=3, log_end_offset=9, leader_epoch=2, tombstones_end=0)
    log.epoch_end_offset = lambda epoch: epochs.end_offset(epoch, 9)
    rows = [
        PartitionRow((1, 2), synced, 1, 2, doubted=doubted)
        for synced, doubted in (((1, 2), ()), ((1,), ()), ((1, 2), (2,)))
    ]
    positions = [
        Position(b"", leader_epoch, end, last_epoch, 0, 1, tombstones_end, stuck=stuck)
        for leader_epoch, end, last_epoch, tombstones_end, stuck in product(
            (1, 2, 3), (0, 2, 3, 7, 9, 10), (0, 2, 3), (0, 8), (False, True)
        )
    ]
    taken = 0
    for row, position, node_epoch, lagging in product(rows, positions, (4, 5, 6), (False, True)):
        short, general = Leadership(None, row, 1, 6), Leadership(None, row, 1, 6)
        for each in (short, general):
            each.followers[2] = FollowerProgress(node_epoch=5, end=7, target=8, lagging=lagging, awaited=True)
        if short.record_caught_up(2, node_epoch, log, position):
            taken += 1
            assert general.accepts(2, node_epoch, position) and row.is_trusted(2)
            assert general.record_position(2, node_epoch, log, position) is None
            assert general.followers[2].end == position.end and not general.followers[2].lagging
        assert short.followers == general.followers
    assert taken == 3


def test_steady_followers_get_their_batches_by_the_shortcut(monkeypatch):
    async def scenario(world):
        await world.topic()
        for number in range(20):
            await world.produce((b"key", b"%d" % number))

    compared = compare_shortcuts(monkeypatch)
    World().run(scenario)
    assert compared["batches"] >= 2 * 17 and not compared["different"], compared


@pytest.mark.parametrize("serves_consumers", [False, True])
def test_follower_learns_a_high_watermark_within_a_tick_or_with_any_batches_if_it_has_consumers(
    serves_consumers,
):
    async def scenario(world):
        await world.topic((1, 2, 3), (1, 2, 3))
        world.up[2].replicas.read_as_follower = serves_consumers
        early = 0
        for number in range(1, 11):
            await world.produce((b"key", b"value"))
            await world.produce((b"key", b"value"), index=1)
            early += world.copy(2).high_watermark == number
        assert early == 10 if serves_consumers else early < 5
        await asyncio.sleep(2 * leader.TICK_SECONDS)
        assert world.copy(2).high_watermark == world.copy(2, 1).high_watermark == 10

    World().run(scenario)
