"""Events in the life of a cluster that random histories would seldom meet."""

import asyncio
import errno
import itertools

import pytest
from msgspec import msgpack

from rivven.cluster.membership.member_list import Hello
from rivven.cluster.metadata.nodes import LEVELS, AdmitNode, EnrolNode
from rivven.cluster.metadata.placement import DrainNode, RemoveNode, ReplaceNode, SettleRows
from rivven.cluster.peer_interfaces import Call, Peer
from rivven.errors import ErrorCode, RivvenError
from rivven.testing.files import Fault
from tests.simulation.membership.world import Host, World, simulated

pytestmark = [pytest.mark.medium, pytest.mark.cluster]


async def fenced(world, host, seconds=15):
    await world.until(
        lambda: world.leader and host.id not in world.leader.image.nodes.alive, "a fence", seconds
    )


async def replace(world, host):
    host.kill()
    await fenced(world, host)
    assert await world.leader.submit(ReplaceNode(host.id)) is None


async def backup_of(world, host):
    backup = host.disk.copy()
    await world.wait(3)
    host.kill()
    host.may_fail = True
    return backup


# -- voters that go ------------------------------------------------------------------------------------------


@simulated
async def test_concurrent_removal_of_two_voters_leaves_a_working_quorum(world):
    first, *others = await world.grow(3)
    for host in others:
        host.may_fail = True
    await asyncio.gather(*[first.submit(RemoveNode(host.id)) for host in others])
    for host in others:
        if host.id not in first.image.nodes.by_id:
            assert "was removed" in await world.hosts.pop(host.id).ended()
    assert len(world.hosts) < 3
    await world.whole()


@simulated
async def test_voter_removal_is_refused_while_another_voter_is_unreachable_but_not_yet_fenced(world):
    first, second, third = await world.grow(3)
    world.cut(second)
    await world.wait(1)
    assert isinstance(await first.submit(RemoveNode(third.id)), RivvenError)
    assert await first.submit(SettleRows()) is None


@simulated
async def test_replacing_a_starting_voter_is_refused_if_the_quorum_needs_it(world):
    first, second, third = await world.grow(3)
    await replace(world, second)
    await world.wait(1)
    await third.stop()
    third.opening_seconds = 30
    third.start()
    await world.wait(4)
    assert "no majority" in str(await first.submit(ReplaceNode(third.id)))


@simulated
async def test_controller_node_can_be_removed_by_a_request_sent_to_itself(world):
    first, *_ = await world.grow(3)
    first.may_fail = True
    assert await first.submit(RemoveNode(first.id)) is None
    assert "was removed" in await world.hosts.pop(first.id).ended()
    await world.whole()


@simulated
async def test_draining_controller_fences_a_chosen_successor_that_does_not_answer(world):
    first, second, third = await world.grow(3)
    await first.submit(DrainNode(third.id))
    world.cut(second)
    await first.submit(DrainNode(first.id))
    await fenced(world, second)


# -- leases, stops and disks ---------------------------------------------------------------------------------


@simulated
async def test_deposed_controller_gets_no_lease_when_it_resumes_after_a_pause(world):
    first, *_ = await world.grow(3)
    world.cut(first)
    first.process.paused = True
    await fenced(world, first)
    world.cuts.clear()
    first.process.cluster.links.serve(Call.STEP, lambda *_: None)  # The news of the election is late.
    first.process.resume()
    await world.wait(1)
    assert not first.membership.leased


@simulated
async def test_node_loses_its_lease_after_a_system_suspend_although_its_monotonic_clock_stood_still(world):
    _, second, _ = await world.grow(3)
    second.membership._heartbeats.send(second.membership.epoch, 0)  # Its answers wait in the socket.
    informed = world.loop.now
    second.clock.leap(20_000)
    assert not second.membership.leased
    sending, second.membership._heartbeats.send = second.membership._heartbeats.send, lambda *_, **__: []
    await world.wait(0.2)
    assert not second.membership.leased and second.membership.informed_at < informed
    second.membership._heartbeats.send = sending
    await world.until(lambda: second.membership.leased and second.membership.informed_at > informed)


@simulated
async def test_resumed_node_counts_as_up_to_date_only_once_it_has_the_changes_it_missed(world):
    first, second, _ = await world.grow(3)
    links = second.process.cluster.links
    step = links.handlers[Call.STEP]
    links.serve(Call.STEP, lambda *_: None)
    second.process.paused = True
    await world.wait(0.5)
    await world.create(first)
    woken = world.loop.now
    second.process.resume()
    await world.wait(1)
    assert second.membership.informed_at < woken
    links.serve(Call.STEP, step)
    await world.until(lambda: second.membership.informed_at > woken)
    assert world.acknowledged <= second.image.topics.keys()


@simulated
async def test_late_heartbeat_response_gives_no_lease_to_a_node_that_is_shutting_down(world):
    _, second, _ = await world.grow(3)
    second.membership._heartbeats.send(second.membership.epoch, 0)
    await second.process.spawn(second.membership.leave)
    assert not second.membership.leased


@simulated
async def test_closing_a_cluster_node_answers_all_pending_commands(world):
    _, second = await world.grow(2)
    world.cut(second)
    sent = second.log.submit(SettleRows())
    await world.wait(0.1)
    queued = second.log.submit(SettleRows())
    await second.process.spawn(second.log.close)
    assert sent.exception().code is ErrorCode.REQUEST_TIMED_OUT
    assert queued.exception().code is ErrorCode.NOT_CONTROLLER


@simulated
async def test_faulty_metadata_command_does_not_pass_its_exception_to_other_commands(world):
    [first] = await world.grow(1)
    sound, _ = await asyncio.gather(
        first.log.submit(SettleRows()), first.log.submit(""), return_exceptions=True
    )
    assert sound.code is ErrorCode.REQUEST_TIMED_OUT
    assert "TypeError" in world.violations.pop()


@pytest.mark.parametrize(("node_id", "path"), [(0, "quorum"), (1, "quorum"), (1, "member"), (1, "partition")])
def test_node_with_a_dead_disk_gives_up_leadership_and_exits(node_id, path):
    async def scenario(world):
        host = (await world.grow(3))[node_id]
        host.may_fail = True
        host.process.cluster.close = lambda _: asyncio.sleep(5)  # Its port stays open meanwhile.
        host.disk.faults.append(Fault("sync", errno.EIO, path, times=1000))
        if path == "quorum":
            await world.create(world.leader)
        elif path == "partition":
            host.process.storage.directory._take_offline(OSError(errno.EIO, "a sync failed"))
        await fenced(world, host, 3)
        assert await host.ended()

    World().run(scenario)


@simulated
async def test_node_with_a_hanging_disk_is_fenced_until_the_disk_responds(world):
    _, second = await world.grow(2)
    second.process.disk_hangs = True
    await fenced(world, second, 20)
    second.process.disk_hangs = False
    await world.whole()


@simulated
async def test_controller_reports_a_hanging_disk_only_while_that_nodes_heartbeats_arrive(world):
    hosts = await world.grow(3)

    async def reported(host):
        quorum = await next(other for other in hosts if other is not host).membership.quorum()
        return next(member.sync_delay for member in quorum.members if member.node_id == host.id)

    for host in (next(host for host in hosts if host is not world.leader), world.leader):
        host.process.disk_hangs = True
        await fenced(world, host, 40)
        await world.wait(30)
        assert (await reported(host)).hanging
        assert any(f"fencing node {host.id}: its disk does not answer" in line for line in world.story)
        assert host.id not in world.leader.image.nodes.alive
        world.cut(host)
        await world.wait(3)
        assert await reported(host) is None
        world.cuts.clear()
        host.process.disk_hangs = False
        await world.whole()
        await world.wait(12)
        assert (await reported(host)).ms == 0


# -- starts --------------------------------------------------------------------------------------------------


@simulated
async def test_non_voting_node_that_is_removed_during_its_start_exits(world):
    first, second = await world.grow(2)
    await second.stop()
    second.opening_seconds, second.may_fail = 2, True
    second.start()
    await world.wait(1)
    await first.submit(RemoveNode(second.id))
    assert "was removed" in await second.ended()


@simulated
async def test_cluster_reconnects_when_all_addresses_change_and_the_only_seed_node_is_a_non_voter(world):
    await world.grow(3)
    hosts = await world.grow(4)
    for host in hosts:
        host.kill()
        host.move()
        host.join = hosts[3:]
    for host in hosts:
        host.start()
    await world.whole()


async def founding(world):
    world.hosts[0] = Host(world, 0, [])
    return world.hosts[0]


async def joining(world):
    world.hosts[1] = Host(world, 1, await world.grow(1))
    return world.hosts[1]


async def replacing(world):
    first, *_ = await world.grow(3)  # The founder's configuration names no other node.
    await first.stop()
    await replace(world, first)
    return first


@pytest.mark.parametrize(
    "stride", [pytest.param(9, marks=pytest.mark.slow), pytest.param(1, marks=pytest.mark.nightly)]
)
@pytest.mark.parametrize("prepare", [founding, joining, replacing])
def test_first_start_of_a_node_survives_a_power_cut_at_any_step(prepare, stride):
    async def scenario(world):
        host = await prepare(world)
        host.disk.fuse = step
        host.start()
        await world.until(lambda: host.ready or not host.up)
        host.disk.fuse = 0
        world.counts["power cuts"] = not host.up
        host.start()
        await world.whole()

    for step in itertools.count(1, stride):
        (world := World(step)).run(scenario)
        if not world.counts["power cuts"]:
            break
    assert step > 15


# -- backups and strangers -----------------------------------------------------------------------------------


@simulated
async def test_first_node_restored_from_a_backup_that_predates_the_other_nodes_exits_as_outdated(world):
    [first] = await world.grow(1)
    backup = first.disk.copy()
    await world.grow(2)
    await backup_of(world, first)
    first.disk = backup
    world.cut(first)
    first.start()
    await world.wait(8)  # It counts past what the other node knows.
    world.cuts.clear()
    assert "outdated" in await first.ended()


@simulated
async def test_first_node_restored_from_an_early_backup_exits_as_outdated_even_after_its_replacement(world):
    [first] = await world.grow(1)
    backup = first.disk.copy()
    await world.grow(3)
    await backup_of(world, first)
    await replace(world, first)
    first.disk = backup
    first.start()
    assert "outdated" in await first.ended()


@simulated
async def test_one_of_two_cloned_nodes_exits_when_both_start_together(world):
    *_, third = await world.grow(3)
    await third.stop()
    twin = Host(world, third.id, [])
    twin.disk = third.disk.copy()
    for host in (third, twin):
        host.may_fail = True
        host.start()
    await world.until(lambda: not (third.up and twin.up))
    world.hosts[third.id] = third if third.up else twin
    await world.whole()


@simulated
async def test_node_with_an_interrupted_join_never_bootstraps_its_own_cluster(world):
    second = await joining(world)
    second.disk.faults.append(Fault("open", errno.EIO, "member"))
    second.may_fail = True
    second.start()
    await second.ended()
    second.join = []
    second.start()
    assert "knows no other node" in await second.ended()


@simulated
async def test_node_restored_from_a_backup_exits_when_the_only_voter_with_newer_state_returns(world):
    first, second, third = await world.grow(3)
    third.disk = await backup_of(world, third)
    await world.wait(0.1)
    first.process.cluster._roster.state.seen.clear()  # It is as if this node had become a voter only now.
    world.cut(third, second)
    third.start()
    await world.until(lambda: third.ready)
    world.cuts.clear()
    assert "outdated" in await third.ended()


@simulated
async def test_non_member_that_knows_the_cluster_secret_cannot_make_the_first_node_exit_as_outdated(world):
    [first] = await world.grow(1)
    stranger = Peer(9, "key", "", msgpack.encode(Hello(99 << 32 | 9)), "")
    greeting = msgpack.encode({"levels": LEVELS, "seen": {1 << 32: ("process", 999, "a guess")}})
    answer = await first.process.cluster.links.handlers[Call.GREET](stranger, memoryview(greeting))
    assert msgpack.decode(answer[0])["nodes"] is None
    await world.wait(1)
    assert first.ready


@simulated
async def test_joining_node_gets_no_metadata_before_its_approval(world):
    world.settings["enrolment"] = "approve"
    [first] = await world.grow(1)
    second = world.add(1)
    await world.wait(2)
    assert second.log is None
    await first.submit(AdmitNode(1, second.process.cluster.links.fingerprint))
    await world.whole()


@simulated
async def test_joining_needs_approval_while_any_node_is_configured_to_require_it(world):
    first, strict = await world.grow(2)
    await strict.stop()
    world.settings["enrolment"] = "approve"
    strict.start()
    await world.whole()
    await strict.stop()
    world.settings["enrolment"] = "open"
    third = world.add(2, first)
    await world.wait(3)
    assert third.log is None and not first.image.nodes.by_id[2].member
    strict.start()
    await world.whole()


@simulated
async def test_node_id_too_large_for_partition_rows_is_refused(world):
    [first] = await world.grow(1)
    for node_id in (-1, 1 << 31):
        assert "node id" in str(await first.submit(EnrolNode(node_id, "key", "a:1", LEVELS, False)))


# -- recoveries ----------------------------------------------------------------------------------------------


@simulated
async def test_former_voters_exit_when_they_meet_a_node_that_ran_disaster_recovery(world):
    *old, survivor = await world.grow(3)
    survivor.kill()
    world.one_history = False
    await survivor.recover()
    survivor.start()
    for host in old:
        assert "was replaced" in await host.ended()
    world.one_history = True
    for host in old:
        host.start()
    await world.whole()


@simulated
async def test_refused_cluster_recovery_leaves_the_node_unchanged(world):
    await world.grow(1)
    second = world.add(1)
    while not second.log:  # noqa: ASYNC110
        await asyncio.sleep(0.001)
    world.cut(second)
    await world.wait(0.2)
    await second.stop()
    second.may_fail = True
    assert await second.recover()
    second.may_fail = False
    world.cuts.clear()
    second.start()
    await world.whole()


@pytest.mark.parametrize(
    "stride", [pytest.param(9, marks=pytest.mark.slow), pytest.param(1, marks=pytest.mark.nightly)]
)
def test_cluster_recovery_survives_a_power_cut_at_any_step(stride):
    async def scenario(world):
        first, second = await world.grow(2)
        await world.create(second)
        first.kill()
        second.kill()
        second.disk.fuse = step
        await second.recover()
        world.counts["power cuts"] = second.process.disk.fuse <= 0
        await second.recover()
        second.start()
        await world.until(lambda: second.ready)
        first.start()
        await world.whole()

    for step in itertools.count(1, stride):
        (world := World(step)).run(scenario)
        if not world.counts["power cuts"]:
            break
    assert step > 15


@simulated
async def test_controller_with_a_full_disk_resigns_only_in_favour_of_a_node_with_free_space(world):
    def fill(host, full=True):
        host.disk.capacity_bytes = host.disk._used_bytes + (1 << 20 if full else 1 << 40)

    first, second, third = await world.grow(3)
    assert world.leader is first
    fill(first), fill(second)
    await world.until(lambda: world.leader is third, "the handover", 10)
    term = third.log.member.term
    await world.until(lambda: first.membership.controller_has_room, "new topics through the full node")
    fill(third)
    for _ in range(5):  # Room that comes and goes attracts nothing.
        await world.wait(4)
        fill(first, False)
        await world.wait(4)
        fill(first)
    assert world.leader is third and third.log.member.term == term
    assert not first.membership.controller_has_room
    fill(second, False)
    await world.until(lambda: world.leader is second, "the handover", 20)
    await world.create(second)
    assert world.acknowledged


@simulated
async def test_stopping_controller_hands_over_to_a_voter_whose_certificate_is_valid(world):
    hosts = await world.grow(3)
    for choice in (0, 1, 1, 0):
        stopping = world.leader
        others = [host for host in hosts if host is not stopping]
        expired = others.pop(choice)
        expired.process.cluster.links.certificate_expiring = True
        await world.wait(1)
        await stopping.stop()
        assert [world.leader] == others
        expired.process.cluster.links.certificate_expiring = False
        stopping.start()
        await world.until(world.is_whole)


@simulated
async def test_stopping_controller_still_hands_over_if_all_certificates_have_expired(world):
    first, *others = await world.grow(3)
    for host in others:
        host.process.cluster.links.certificate_expiring = True
    await world.wait(1)
    await first.stop()
    assert world.leader in others


@simulated
async def test_controller_stays_when_its_own_certificate_expires(world):
    first, *_ = await world.grow(3)
    term = first.log.member.term
    first.process.cluster.links.certificate_expiring = True
    await world.wait(20)
    assert world.leader is first and first.log.member.term == term
