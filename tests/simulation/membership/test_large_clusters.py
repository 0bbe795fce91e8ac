"""Clusters of up to 100 nodes. They work, and their messages grow no faster than the number of nodes."""

import asyncio
from collections import Counter
from uuid import UUID

import pytest

from rivven.cluster.metadata.commands import CreateTopic
from rivven.cluster.metadata.nodes import NODES_MAX
from rivven.cluster.metadata.placement import RemoveNode
from rivven.cluster.peer_interfaces import Call
from tests.seeds import seeds
from tests.simulation.membership.world import Host, World, simulated

pytestmark = pytest.mark.cluster

SEEDS = seeds(1)
NODES, TOPICS = 12, 10_000


def learners(world):
    return [host for host in world.hosts.values() if host.id not in world.leader.voters]


async def calls_of_a_node(world, seconds):
    """By kind, the mean number of calls that a node makes in a second."""
    world.calls.clear()
    await world.wait(seconds)
    return Counter({call: count / seconds / len(world.hosts) for call, count in world.calls.items()})


@pytest.mark.slow
@simulated
async def test_nodes_that_join_together_connect_only_to_the_voters(world):
    await world.grow(NODES)
    for host in learners(world):
        assert host.process.cluster.links.lanes.keys() <= world.leader.voters


async def lose_the_majority_for_a_while(world):
    voters = [world.hosts[node] for node in sorted(world.leader.voters)]
    for host in voters[1:]:
        host.kill()
    await world.wait(2)
    assert 0 < (await calls_of_a_node(world, 4))[Call.GREET] <= 1.5
    for host in voters:
        host.start()
    await world.whole()


@pytest.mark.slow
@simulated
async def test_losing_the_quorum_in_a_large_cluster_causes_no_all_to_all_messages(world):
    await world.grow(NODES)
    await lose_the_majority_for_a_while(world)


@pytest.mark.slow
@simulated
async def test_removed_node_exits_even_if_it_can_reach_only_one_non_voting_node(world):
    await world.grow(8)
    removed, witness, *_ = learners(world)
    removed.may_fail = True
    world.cut(removed, *(host for host in world.hosts.values() if host is not witness))
    assert await world.leader.submit(RemoveNode(removed.id)) is None
    assert "was removed" in await removed.ended(20)


@pytest.mark.slow
@simulated
async def test_outdated_clone_of_a_node_exits_soon_after_it_reaches_the_voters(world):
    await world.grow(NODES)
    original = learners(world)[0]
    twin = Host(world, original.id, [])
    twin.disk, twin.may_fail = original.disk.copy(), True
    await world.wait(3)
    world.cut(twin)
    twin.start()
    await world.wait(1)
    world.cuts.clear()
    assert "outdated" in await twin.ended(3)


@pytest.mark.slow
@simulated
async def test_cluster_reconnects_when_all_addresses_change_and_the_seed_node_starts_last(world):
    hosts = await world.grow(NODES)
    named = learners(world)[-1]
    for host in hosts:
        host.kill()
        host.move()
        host.join = [named]
    for host in hosts:
        if host is not named:
            host.start()
    await world.wait(1)
    named.start()
    await world.whole()


@pytest.mark.slow
@simulated
async def test_controller_fences_many_failed_nodes_in_small_batches(world):
    await world.grow(NODES)
    leader, commits = world.leader, []
    leader.log.on_commit.append(lambda _events: commits.append(world.loop.now))
    for host in learners(world):
        host.kill()
    await world.until(lambda: leader.image.nodes.alive == leader.voters)
    assert max(Counter(commits).values()) <= 3


def creation(world, name):
    return CreateTopic(name, UUID(int=world.random.getrandbits(128), version=4), 1)


async def delay_of_a_change(world):
    """Virtual seconds from a request at any node until every running node has the new topic."""
    running = [host for host in world.hosts.values() if host.up]
    name, began = f"at-{world.loop.now}", world.loop.now
    await world.random.choice(running).log.submit(creation(world, name))
    world.acknowledged.add(name)
    index = world.leader.log.applied_index
    await asyncio.wait_for(asyncio.gather(*(host.log.runner.wait_applied(index) for host in running)), 10)
    assert all(name in host.image.topics for host in running)
    return world.loop.now - began


async def life_of_the_largest_cluster(world):
    world.settings["voters"] = 5
    hosts = await world.grow(NODES_MAX - 1)
    for first in range(0, TOPICS, 1000):
        names, log = [f"topic-{first + n}" for n in range(1000)], world.random.choice(hosts).log
        await asyncio.gather(*(log.submit(creation(world, name)) for name in names))
        world.acknowledged.update(names)
    held = Counter(node for topic in world.leader.image.topics.values() for node in topic.rows[0].replicas)
    assert held.total() == 3 * TOPICS and max(held.values()) <= 1.05 * held.total() / len(hosts)
    world.add(len(hosts))
    await world.until(world.is_whole)

    idle = (await calls_of_a_node(world, 2)).total()
    delays = [await delay_of_a_change(world) for _ in range(20)]
    print(f"an idle node makes {idle:.0f} calls/s; a change takes at most {max(delays) * 1000:.0f} ms")
    assert idle < 35 and max(delays) < 0.1

    other = world.random.choice(sorted(world.leader.voters - {world.leader.id}))
    lost = [world.leader, world.hosts[other]]
    left = world.hosts.keys() - {host.id for host in lost}
    world.cut(lost[0])  # The others then wait for a timeout, and lose their leases meanwhile.
    for host in lost:
        host.kill(power=True)
    await world.until(lambda: world.leader and world.leader.image.nodes.alive == left, "two fences")
    assert await delay_of_a_change(world) < 0.1
    assert all(topic.rows[0].leader in left for topic in world.leader.image.topics.values())
    assert not any("was fenced" in line for line in world.story)
    world.cuts.clear()
    for host in lost:
        host.start()
    await world.until(world.is_whole)
    await lose_the_majority_for_a_while(world)


@pytest.mark.nightly
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("seed", SEEDS)
def test_cluster_of_100_nodes_works_with_10000_topics(seed):
    World(seed).run(life_of_the_largest_cluster)
