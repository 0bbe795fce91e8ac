"""Nodes that nobody starts in order: `cluster.found` and `cluster.lost_disk`."""

import asyncio
import itertools

import pytest
from msgspec.structs import replace

from rivven.cluster.metadata.commands import CreateTopic
from rivven.cluster.metadata.placement import ReplaceNode
from tests.simulation.membership.machines import Disk, PeerCalls
from tests.simulation.membership.world import RECORDS, Host, World, simulated

pytestmark = [pytest.mark.medium, pytest.mark.cluster]


def pods(world, size=3):
    """Each names all. None runs yet."""
    hosts = []
    hosts += (Host(world, node_id, hosts) for node_id in range(size))
    world.hosts = dict(enumerate(hosts))
    world.settings |= {"found": True, "lost_disk": "replace"}
    return hosts


async def founded(world, replicas=(0, 1, 2)):
    hosts = pods(world)
    for host in hosts:
        host.start()
    await world.whole()
    await hosts[0].submit(CreateTopic("records", RECORDS, assignments=((0, replicas),)))
    await world.produce()
    await world.create(hosts[0])
    return hosts


def empty(host):
    host.kill()
    host.disk = Disk()
    host.start()


def has_cluster(host):
    return host.disk.exists("/data/identity.json")


def said(world, words):
    return any(words in line for line in world.story)


@simulated
async def test_first_node_bootstraps_a_cluster_only_after_all_listed_nodes_have_answered(world):
    first, second, third = pods(world)
    first.start()
    second.start()
    await world.wait(60)
    assert not has_cluster(first) and said(world, "has no cluster either")
    third.start()
    await world.whole()


@simulated
async def test_first_node_that_lists_only_itself_bootstraps_a_cluster_without_waiting(world):
    pods(world, 1)[0].start()
    await world.whole()


@simulated
async def test_cluster_bootstrap_counts_one_empty_node_reached_under_two_addresses_once(world):
    first, second, third = pods(world)
    first.start()
    second.start()
    await world.until(lambda: second.address in world.ports)
    world.ports[third.address] = world.ports[second.address]
    await world.wait(10)
    assert not has_cluster(first)


@pytest.mark.parametrize("fault", ["down", "cut off", "slow"])
def test_first_node_with_a_wiped_disk_does_not_bootstrap_a_second_cluster(fault):
    async def scenario(world):
        first, *others = await founded(world)
        cluster_id, member = first.image.cluster_id, first.image.nodes.by_id[0].member
        for host in others:
            if fault == "down":
                host.kill()
            host.process.paused = fault == "slow"
        if fault == "cut off":
            world.cut(first)
        empty(first)
        await world.wait(20)
        assert first.up and not has_cluster(first)
        world.cuts.clear()
        for host in others:
            host.process.resume()
            host.start()
        await world.whole()
        assert first.image.cluster_id == cluster_id and first.image.nodes.by_id[0].member > member
        assert 0 not in first.image.topics["records"].rows[0].synced
        assert said(world, "node 0 has returned with an empty disk")
        await world.produce()
        assert first.disk.records == world.records > 0

    World().run(scenario)


@simulated
async def test_two_wiped_nodes_bootstrap_no_new_cluster_while_the_third_has_data(world):
    first, second, _ = await founded(world)
    empty(first)
    empty(second)
    await world.wait(30)
    assert not has_cluster(first) and not has_cluster(second)


@simulated
async def test_replacing_the_node_that_holds_the_only_in_sync_replica_needs_force(world):
    first, second, _ = await founded(world, replicas=(1,))
    empty(second)
    await world.until(lambda: said(world, "node 1 has the only in-sync replica of records-0"))
    assert not has_cluster(second)
    assert await first.submit(ReplaceNode(1, force=True)) is None
    await world.whole()


@pytest.mark.parametrize("reason", ["another address", "approval", "not asked"])
def test_known_node_with_a_wiped_disk_is_refused_unless_automatic_replacement_is_allowed(reason):
    async def scenario(world):
        *others, third = await founded(world)
        if reason == "approval":
            await others[0].stop()
            others[0].settings["enrolment"] = "approve"
            others[0].start()
            await world.whole()
            third.join = [others[1]]
        elif reason == "not asked":
            third.settings["lost_disk"] = "refuse"
        third.kill()
        if reason == "another address":
            third.move()
        third.may_fail = True
        empty(third)
        assert "node 2 is a member already" in await third.ended(60)

    World().run(scenario)


@pytest.mark.parametrize(
    "step", [pytest.param(1, marks=pytest.mark.nightly), pytest.param(11, marks=pytest.mark.slow)]
)
@pytest.mark.parametrize("beside_a_cluster", [False, True])
def test_power_cut_during_cluster_bootstrap_results_in_exactly_one_cluster(beside_a_cluster, step):
    async def scenario(world):
        nonlocal was_cut
        first, *_ = await founded(world) if beside_a_cluster else pods(world)
        if first.up:
            first.kill()
        first.disk = Disk()
        first.disk.fuse = fuse
        for host in world.hosts.values():
            host.start()
        await world.until(lambda: first.ready or not first.up)
        first.disk.fuse, was_cut = 0, not first.up
        await asyncio.sleep(0.1)
        first.start()
        await world.whole()

    for fuse in itertools.count(1, step):
        was_cut = False
        World(fuse).run(scenario)
        if not was_cut:
            break
    assert fuse > 20


def test_joining_node_takes_no_cluster_id_from_a_login_that_predates_its_peers_enrolment(monkeypatch):
    async def scenario(world):
        await world.grow(1)
        handshake, early = PeerCalls.handshake, [True]

        async def with_an_early_login(links, *arguments):
            peer, answer = await handshake(links, *arguments)
            return (replace(peer, cluster_id="") if early and early.pop() else peer), answer

        monkeypatch.setattr(PeerCalls, "handshake", with_an_early_login)
        await world.grow(2)

    World().run(scenario)
