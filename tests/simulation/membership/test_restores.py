"""The cluster is restored from backups of one moment, and one node is left out."""

import pytest

from rivven.cluster.membership.member_list import Hello, NodeRoster
from rivven.cluster.metadata.placement import ReplaceNode
from tests.simulation.membership.world import Violation, World, simulated

pytestmark = [pytest.mark.medium, pytest.mark.cluster]

AGE_SECONDS = 10
"""How long the cluster runs on after the backups. Its counters rise by about as much."""


async def restart(world, *hosts):
    for host in hosts:
        host.kill()
    for host in hosts:
        host.start()
    await world.until(lambda: all(host.ready and host.membership.leased for host in hosts), "the start")


async def restore_without_the_last(world, size=3, *, cut_off=False):
    """Returns the restored hosts, which run, and the one that has the history which was undone."""
    await world.grow(3)
    *restored, left_out = hosts = await world.grow(size)
    for host in hosts:
        host.kill()
    backups = [host.disk.copy() for host in restored]
    for _ in range(4):  # The undone history gets more registrations than the restored one ever has.
        await restart(world, *hosts)
    await world.create(left_out)
    await world.wait(AGE_SECONDS)
    world.acknowledged.clear()
    world.cut(left_out) if cut_off else left_out.kill()
    for host, backup in zip(restored, backups, strict=True):
        host.kill()
        host.disk = backup
    await restart(world, *restored)
    await world.create(restored[0])
    left_out.may_fail = True
    return restored, left_out


async def overtake_the_undone_counters(world, restored):
    await world.wait(3 * AGE_SECONDS)
    await restart(world, *restored)


def watch_raft(world, host):
    """It is a violation if the host's metadata log hears another."""

    def check(check=world.check):
        world.require(not (host.up and host.log and host.log.stepped_at), "two histories have met in Raft")
        check()

    world.check = check


async def is_refused_and_joins_once_replaced(world, host):
    assert "restored to an earlier state" in await host.ended(30)
    assert f"rivven cluster replace {host.id}" in host.process.hint
    vars(world).pop("check", None)
    await world.wait(2)
    assert await world.leader.submit(ReplaceNode(host.id)) is None
    host.may_fail = False
    host.start()
    await world.whole()


@pytest.mark.parametrize("size", [3, 4], ids=["voter", "learner"])
@pytest.mark.parametrize("late", [False, True], ids=["early", "late"])
def test_left_out_node_is_refused_before_it_takes_part_in_raft_and_stops_nobody(late, size):
    async def scenario(world):
        restored, left_out = await restore_without_the_last(world, size)
        if late:
            await overtake_the_undone_counters(world, restored)
        await world.wait(1)
        left_out.start()
        watch_raft(world, left_out)
        await is_refused_and_joins_once_replaced(world, left_out)

    World().run(scenario)


@pytest.mark.parametrize("late", [False, True], ids=["early", "late"])
def test_left_out_node_that_has_run_on_behind_a_network_cut_is_refused(late):
    async def scenario(world):
        restored, left_out = await restore_without_the_last(world, cut_off=True)
        await (overtake_the_undone_counters(world, restored) if late else world.wait(AGE_SECONDS))
        await world.wait(1)
        left_out.log.stepped_at.clear()
        watch_raft(world, left_out)
        world.cuts.clear()
        await is_refused_and_joins_once_replaced(world, left_out)

    World().run(scenario)


async def left_out_node_and_one_restored_node_start(world):
    (first, second), left_out = await restore_without_the_last(world)
    await overtake_the_undone_counters(world, (first, second))
    for host in (first, second):
        host.kill()
    first.start()
    left_out.start()
    watch_raft(world, left_out)
    await world.wait(15)
    assert world.leader is None
    second.start()
    await is_refused_and_joins_once_replaced(world, left_out)


def test_left_out_node_forms_no_quorum_with_a_restored_node():
    World().run(left_out_node_and_one_restored_node_start)


def test_left_out_node_would_form_a_quorum_without_the_list_of_runs(monkeypatch):
    monkeypatch.setattr(Hello, "has_forgotten", lambda *_: False)
    with pytest.raises(Violation, match="two histories"):
        World().run(left_out_node_and_one_restored_node_start)


def test_controller_refuses_the_registration_of_a_left_out_node_that_no_login_has_noticed(monkeypatch):
    async def scenario(world):
        restored, left_out = await restore_without_the_last(world, 4)
        for _ in range(30):  # The left-out node catches up only with a log that is longer than its own.
            await world.create(restored[0])
        world.one_history = False
        left_out.start()
        await is_refused_and_joins_once_replaced(world, left_out)

    monkeypatch.setattr(NodeRoster, "_standing_if_ahead", lambda *_: None)
    monkeypatch.setattr("rivven.machine.local_journal.COMPACTION_BYTES_MIN", 1)
    World().run(scenario)


@pytest.mark.parametrize("together", [False, True], ids=["alone", "with the others"])
def test_replaced_disk_with_higher_counters_stops_nobody_and_joins(together):
    async def scenario(world):
        restored, left_out = await restore_without_the_last(world)
        await world.until(lambda: left_out.id not in world.leader.image.nodes.alive)
        assert await world.leader.submit(ReplaceNode(left_out.id)) is None
        await world.wait(1)
        for host in restored if together else ():
            await host.stop()
        for host in (left_out, *restored):
            host.start()
        await world.until(lambda: left_out.start() or left_out.ready)  # It exits if it learns it late.
        await world.whole()
        await restart(world, *world.hosts.values())
        await world.whole()

    World().run(scenario)


@simulated
async def test_refused_node_stops_nobody_when_all_nodes_start_again(world):
    restored, left_out = await restore_without_the_last(world)
    await world.wait(1)
    left_out.start()
    await left_out.ended()
    for host in restored:
        host.kill()
    left_out.start()
    await restart(world, *restored)
    assert await left_out.ended() and f"rivven cluster replace {left_out.id}" in left_out.process.hint


@simulated
async def test_sole_voter_from_a_backup_cannot_refuse_a_member_that_has_restarted_since(world):
    first, second = await world.grow(2)
    backup = first.disk.copy()
    await restart(world, second)
    await world.wait(2 * AGE_SECONDS)
    for host in (first, second):
        await host.stop()
    first.disk, first.may_fail = backup, True
    await restart(world, first)
    await world.wait(2)
    second.start()
    assert "outdated" in await first.ended()
    await world.wait(5)
    assert second.up


@simulated
async def test_node_that_is_merely_behind_accepts_a_member_whose_registration_it_has_missed(world):
    first, second, third = await world.grow(3)
    first.kill()
    await restart(world, third)
    for host in (second, third):
        host.kill()
    await restart(world, first, third)
    second.start()
    await world.whole()
