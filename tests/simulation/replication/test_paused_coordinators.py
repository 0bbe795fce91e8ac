"""A coordinator that was paused gives no old answer, and one that still leads answers without a quorum."""

import asyncio
import inspect
import textwrap

import pytest

from rivven.cluster.metadata.placement import Reassign
from rivven.cluster.replication.leader import Leader
from rivven.cluster.replication.leader_state import Leadership
from rivven.cluster.replication.replica import Replica
from rivven.errors import RivvenError
from rivven.groups.commands import DescribeGroup
from rivven.shards.service import Coordinator
from tests.seeds import seeds
from tests.simulation.replication.coordinators import GROUPS, Coordinators

SEEDS = seeds(8)


async def fetched(node):
    await node.groups.confirm(0, node.groups.moment())
    return node.groups.committed_offsets("g")["t"][0].offset


async def described(node):
    return 2 if await node.groups.submit(DescribeGroup("new")) else 1


async def listed(node):
    groups = await node.groups.list_groups()
    return len(groups) or 2  # A node that knows of its successor lists nothing.


async def replaced_during_a_pause(world):
    old = await world.begin()
    woken = world.pause(old)
    await asyncio.sleep(world.random.choice((0, 2.5, 2.5)))  # By then, a fetch of each follower waits.
    if world.random.random() < 0.5:
        world.fence(1)
    else:
        world.decide(Reassign((((GROUPS, 0), (2, 3)),)))
    await world.commit("g", 2)
    await world.commit("new", 2)
    old.leased = world.random.random() < 0.5  # It still has its lease if all its clocks stood still.
    reads = [old.request(read(old)) for read in ([fetched] if old.leased else [fetched, described, listed])]
    await asyncio.sleep(0.01)
    woken.set()
    await asyncio.sleep(world.random.choice((0.01, 1)))
    old.deaf = False
    for answer in await asyncio.gather(*reads, return_exceptions=True):
        assert answer == 2 or isinstance(answer, RivvenError), "an old answer"


@pytest.mark.parametrize("seed", SEEDS)
def test_group_coordinator_replaced_during_a_pause_gives_no_stale_answer(seed):
    Coordinators(seed).run(replaced_during_a_pause)


# The function, a piece of its source, and what takes its place.
RULES = {
    "a reply needs a lease": (Coordinator._ask, "not shard.store.partition.leased", "False"),
    "offsets need more than a lease": (Replica.confirm, "since is not None or ", ""),
    "a fetch counts from the answer before": (
        Leader.handle,
        "session.answered_at",
        "self._clock.monotonic()",
    ),
    "the followers confirm": (Leadership.possible_leaders, "node in running", "False"),
}


@pytest.mark.parametrize("rule", RULES)
def test_paused_coordinator_simulation_detects_each_disabled_safety_rule(rule, monkeypatch):
    function, piece, instead = RULES[rule]
    source, made = textwrap.dedent(inspect.getsource(function)), {}
    assert source.count(piece) == 1
    exec(source.replace(piece, instead), function.__globals__, made)
    monkeypatch.setattr(function, "__code__", made[function.__name__].__code__)
    with pytest.raises(AssertionError, match="an old answer"):
        for seed in range(20):
            Coordinators(seed).run(replaced_during_a_pause)


@pytest.mark.parametrize("replicas", [(1,), (1, 2, 3)])
def test_group_coordinator_answers_without_a_quorum_as_long_as_its_followers_fetch(replicas):
    async def scenario(world):
        node = await world.begin(replicas)
        for each in world.up.values():
            each.leased, each.deaf = False, True
        for pause in (0, 0.3, 20):
            await asyncio.sleep(pause)
            async with asyncio.timeout(0.02):  # The time is virtual.
                assert (await fetched(node), await described(node), await listed(node)) == (1, 1, 1)

    Coordinators().run(scenario)


def test_group_offset_read_waits_for_a_new_controller_when_the_lost_one_was_also_its_follower():
    async def scenario(world):
        node = await world.begin()
        world.kill(2)
        node.leased = False
        reads = asyncio.gather(fetched(node), described(node))
        await asyncio.sleep(3)
        assert not reads.done()
        node.leased = True
        assert await reads == [1, 1]

    Coordinators().run(scenario)
