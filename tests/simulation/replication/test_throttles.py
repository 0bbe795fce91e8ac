"""Throttled moves with the real drivers and logs. The clock is virtual, so the amounts are exact."""

import asyncio

import pytest

from rivven.cluster.metadata.commands import AlterBrokerConfigs, AlterTopicConfigs, ConfigChange
from rivven.cluster.metadata.placement import Reassign
from rivven.cluster.replication.throttle import FORGET_SECONDS, ByteAccounts, ByteRate
from tests.simulation.replication.nodes import World, simulated

BATCH = 10_000


async def filled(world, *replicas, batches=12, size=BATCH):
    topic_id = await world.topic(*replicas)
    for index in range(len(replicas)):
        for _ in range(batches):
            await world.produce((b"k", bytes(size)), index=index)
    return topic_id


def move(world, topic_id, *targets, throttle=None):
    moves = tuple(((topic_id, index), target) for index, target in enumerate(targets))
    assert not any(world.decide(Reassign(moves, throttle=throttle)))


def limit(world, side, replicas, scope, rate):
    name = f"{side}.replication.throttled"
    world.decide(AlterTopicConfigs("t", (ConfigChange(f"{name}.replicas", 0, replicas),)))
    world.decide(AlterBrokerConfigs(scope, (ConfigChange(f"{name}.rate", int(rate is None), str(rate)),)))


def copied(world, node, index=0):
    return world.copy(node, index).log_end_offset


async def arrived(world, seconds):
    await world.until(lambda: not any(row.moving for row in world.image.topics["t"].rows), seconds)


def test_replication_throttle_allows_a_one_second_burst_and_repays_overuse_at_the_current_rate():
    allowances, slow, fast = ByteAccounts(), [ByteRate("a", 100)], [ByteRate("a", 1000)]
    assert [allowances.grant(slow, 70, now) for now in (0, 0.5, 9, 9, 9)] == [0, 50, 70, 30, 0]
    allowances.charge(slow, 1100)
    assert [allowances.grant(slow, 999, 10), allowances.grant(fast, 999, 11.25)] == [0, 250]
    allowances.charge(fast, -200)
    assert allowances.grant([*fast, ByteRate("b", 1)], 999, 11.25) == 0
    assert allowances.grant([ByteRate("a", 0)], 999, 11.25) == 0
    allowances.charge(fast, 10**9)
    allowances.forget_unused(12 + FORGET_SECONDS)
    assert [allowances.grant(fast, 999, now) for now in (30, 30.5)] == [0, 500]


@pytest.mark.medium
@pytest.mark.parametrize("kind", ["move", "leader", "follower"])
def test_throttled_reassignments_share_the_rate_and_do_not_delay_other_replication(kind):
    async def scenario(world):
        topic_id = await filled(world, (1,), (1,))
        await world.topic((1, 2), name="other")
        if kind != "move":
            limit(world, kind, "*", "", 2 * BATCH)
        move(world, topic_id, (2,), (2,), throttle=2 * BATCH if kind == "move" else None)
        await asyncio.sleep(4.2)
        assert [copied(world, 2, index) for index in (0, 1)] in ([4, 4], [5, 4], [4, 5])
        began = world.loop.now
        await world.produce((b"k", bytes(20 * BATCH)), name="other")
        assert world.loop.now - began < 0.05 and world.row(name="other").synced == (1, 2)
        await arrived(world, 9)
        assert (copied(world, 2), world.row().throttle) == (12, 0)

    World().run(scenario)


@simulated
async def test_follower_throttle_rate_is_shared_among_all_leaders_it_fetches_from(world):
    topic_id = await filled(world, (1,), (2,))
    limit(world, "follower", "0:3,1:3", "3", 2 * BATCH)
    move(world, topic_id, (3,), (3,))
    await asyncio.sleep(4.5)
    assert copied(world, 3, 0) == copied(world, 3, 1) == 5


@simulated
async def test_replication_throttle_applies_only_to_the_listed_replicas(world):
    topic_id = await filled(world, (1,), (1,), batches=3)
    limit(world, "leader", "0:1,1:2", "1", 0)
    move(world, topic_id, (2,), (2,))
    await world.until(lambda: not world.row(1).moving, 1)
    assert copied(world, 2) == 0
    limit(world, "leader", "0:1,1:2", "1", None)
    await arrived(world, 0.5)


@simulated
async def test_in_sync_follower_is_never_throttled(world):
    await filled(world, (1, 2, 3), batches=1)
    limit(world, "leader", "*", "", 0)
    limit(world, "follower", "*", "", 0)
    await asyncio.sleep(0.1)
    began = world.loop.now
    await world.produce((b"k", bytes(BATCH)))
    assert world.loop.now - began < 0.05 and copied(world, 3) == 2


@simulated
async def test_batch_larger_than_the_throttle_rate_is_sent_and_charged(world):
    move(world, await filled(world, (1,), batches=3), (2,), throttle=BATCH // 4)
    await asyncio.sleep(3.5)
    assert copied(world, 2) == 1
    await arrived(world, 6)


@simulated
async def test_throttle_rate_survives_a_restart_of_both_nodes_and_changes_at_once(world):
    move(world, await filled(world, (1, 3), batches=6), (1, 2), throttle=1)
    await asyncio.sleep(1)
    for node in (2, 1):
        await world.stop(node)
        await world.start(node)
    await asyncio.sleep(3)
    assert world.row().moving and copied(world, 2) <= 3
    world.decide(Reassign((), throttle=100 * BATCH))
    await arrived(world, 1)


@simulated
async def test_throttled_move_finishes_under_writes_below_its_rate(world):
    move(world, await filled(world, (1, 3), batches=4), (1, 2), throttle=4 * BATCH)
    for _ in range(60):
        await world.produce((b"k", bytes(BATCH // 10)))
        await asyncio.sleep(0.05)
    assert world.row().replicas == world.row().synced == (1, 2)
