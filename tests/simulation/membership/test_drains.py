"""Drains and the spread over racks, under the real supervisor. A replica catches up when a test says so."""

from uuid import UUID

import pytest

from rivven.cluster.metadata.commands import CreateTopic
from rivven.cluster.metadata.placement import AlterSynced, DrainNode, Reassign, RemoveNode, SyncedChange
from tests.simulation.membership.world import simulated

pytestmark = pytest.mark.cluster

TOPIC = UUID(int=1001, version=4)


async def begin(world, nodes, *replicas):
    await world.grow(nodes)
    await do(world, CreateTopic("orders", TOPIC, assignments=tuple(enumerate(replicas))))


async def do(world, command):
    """Submits a command, and gives the supervisor time to act on it."""
    await world.until(lambda: world.leader)
    reply = await world.leader.submit(command)
    await world.wait(2)
    await world.until(lambda: world.leader)
    return reply


def rows(world):
    return world.leader.image.topics_by_id[TOPIC].rows


async def catch_up(world):
    for _ in range(3):
        nodes = world.leader.image.nodes
        for index, row in enumerate(rows(world)):
            behind = nodes.alive.intersection(row.replicas).difference(row.synced)
            if joining := tuple((node, nodes.by_id[node].epoch) for node in sorted(behind)):
                change = SyncedChange((TOPIC, index), row.partition_epoch, joining)
                await world.leader.submit(AlterSynced(row.leader, (change,)))
        await world.wait(1)


@simulated
async def test_undo_reverts_the_moves_of_the_drain_and_not_those_of_the_operator(world):
    await begin(world, 4, (2, 0, 1), (2, 0, 1))
    await do(world, Reassign((((TOPIC, 1), (3, 0, 1)),), throttle=7))
    await do(world, DrainNode(2, throttle=5))
    assert [(row.target, row.throttle) for row in rows(world)] == [((0, 1, 3), 5), ((3, 0, 1), 5)]
    await do(world, DrainNode(2, draining=False))
    assert [(row.target, row.throttle) for row in rows(world)] == [((2, 0, 1), 0), ((3, 0, 1), 7)]
    assert not rows(world)[0].moving


@simulated
async def test_drain_of_a_dead_node_takes_back_the_moves_to_it(world):
    await begin(world, 4, (0, 1, 2))
    await do(world, Reassign((((TOPIC, 0), (1, 3, 2)),)))
    world.hosts[3].kill()
    await world.wait(10)
    await do(world, DrainNode(3))
    assert rows(world)[0].replicas == (0, 1, 2)
    assert await do(world, RemoveNode(3)) is None


@pytest.mark.medium
@simulated
async def test_drain_waits_for_a_restart_of_its_target_and_then_chooses_another(world):
    await begin(world, 5, (0, 1, 2))
    await do(world, DrainNode(2, throttle=5))
    [first] = rows(world)[0].adding
    world.hosts[first].kill()
    await world.wait(20)
    assert rows(world)[0].adding == (first,)
    await world.wait(25)
    assert (rows(world)[0].adding, rows(world)[0].throttle) == (tuple({3, 4} - {first}), 5)
    await catch_up(world)
    assert 2 not in rows(world)[0].replicas


@pytest.mark.medium
@simulated
async def test_stalled_moves_do_not_keep_the_other_replicas_on_a_drained_node(world):
    await begin(world, 4, *[(0, 1, 2)] * 17)
    await do(world, Reassign((((TOPIC, 16), (2,)),)))
    await do(world, DrainNode(2))
    assert not rows(world)[16].moving
    world.hosts[3].kill()
    await world.wait(10)
    await catch_up(world)
    assert 2 not in rows(world)[16].replicas


async def join_in_racks(world, racks):
    for rack in racks:
        world.add(len(world.hosts)).rack = rack
        await world.whole()
        if len(world.hosts) == 1:
            await do(world, CreateTopic("__consumer_offsets", TOPIC, 4, internal=True))
        await catch_up(world)


def racks_of(world):
    return {"".join(sorted(world.hosts[node].rack for node in row.replicas)) for row in rows(world)}


@pytest.mark.medium
@simulated
async def test_internal_topics_follow_racks_that_join_change_and_are_drained(world):
    await join_in_racks(world, "aab")
    assert racks_of(world) == {"aab"}
    await join_in_racks(world, "cc")
    assert racks_of(world) == {"abc"}
    await do(world, DrainNode(3))
    await catch_up(world)
    assert racks_of(world) == {"abc"}
    await do(world, DrainNode(4))
    await catch_up(world)
    assert racks_of(world) == {"aab"}
    await world.hosts[1].stop()
    world.hosts[1].rack = "b"
    world.hosts[1].start()
    await do(world, DrainNode(4, draining=False))
    await world.whole()
    await catch_up(world)
    assert racks_of(world) == {"abc"}
    await world.hosts[4].stop()
    world.hosts[4].rack = "a"
    world.hosts[4].start()
    await do(world, DrainNode(3, draining=False))
    await world.whole()
    await catch_up(world)
    assert racks_of(world) == {"abc"}
    resting = rows(world)
    await world.wait(20)
    assert rows(world) == resting


@pytest.mark.medium
@simulated
async def test_five_replicas_of_internal_topics_spread_until_no_rack_has_a_majority(world):
    world.settings["voters"] = 5
    await join_in_racks(world, "aaaab")
    assert racks_of(world) == {"aaaab"}
    await join_in_racks(world, "bc")
    assert racks_of(world) == {"aabbc"}
