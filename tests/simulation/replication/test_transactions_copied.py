"""Transactions in the copies of a partition, with the real replication on virtual time."""

from __future__ import annotations

import asyncio

import pytest

from rivven.log.offline.dump import dump_segment
from rivven.log.offline.repair import Repair
from rivven.log.segment import segment_path
from tests.simulation.replication.nodes import World, simulated
from tests.unit.log.transactional import ABORT, COMMIT, data, ending, read_committed


async def write(world, *batches):
    leader = world.copy(world.row().leader)
    for batch in batches:
        await leader.wait_committed(leader.append_internal(bytearray(batch), world.now_ms()))


async def assert_all_show(world, *keys):
    await world.whole()
    for node in world.up:
        assert tuple((await read_committed(world.copy(node).log)).values()) == keys, "the copies differ"


@simulated
async def test_uncommitted_transaction_marker_of_a_former_leader_does_not_end_the_transaction(world):
    await world.topic()
    await write(world, data(7, b"a"))
    world.cut = {(2, 1), (3, 1)}
    old = world.copy(1)
    old.append_marker(7, 0, ABORT, world.now_ms())
    await asyncio.sleep(0.1)
    assert (old.log.durable_end, old.last_stable_offset) == (2, 0)
    world.kill(1)
    world.fence(1)
    world.cut = set()
    await assert_all_show(world)
    await write(world, ending(7, COMMIT))
    await world.start(1)
    await assert_all_show(world, b"a")


@simulated
async def test_every_replica_syncs_a_transaction_whatever_flush_messages_is(world):
    await world.topic(flush_messages=1000, encryption_enabled="true")
    await write(world, data(7, b"no"), ending(7, ABORT), data(7, b"yes"), ending(7, COMMIT))
    assert [world.copy(node).log.durable_end for node in world.ids] == [4, 4, 4]
    for node in world.ids:
        world.kill(node)
    await world.start(*world.ids)
    await assert_all_show(world, b"yes")


@simulated
async def test_transaction_verification_from_an_earlier_leader_epoch_is_no_longer_valid(world):
    await world.topic()
    await world.whole()
    copy = world.copy(1)
    guard = copy.transaction_guard()
    assert copy.guard_holds(guard, 7)
    world.fence(1)
    await world.until(lambda: not copy.leads)
    assert world.copy(1) is copy and not copy.guard_holds(guard, 7)


async def miss_a_marker(world):
    await world.topic(cleanup_policy="compact")
    await write(world, data(7, b"no"))
    await world.stop(3)
    await write(world, ending(7, ABORT), data(7, b"yes"), ending(7, COMMIT))
    await world.whole()
    for node in (1, 2) * 3:
        await world.compact(world.copy(node).log)
    assert list(await world.read(world.copy(1))) == [2, 3]
    await world.start(3)
    await assert_all_show(world, b"yes")


def test_follower_that_missed_a_removed_transaction_marker_resyncs_its_log(monkeypatch):
    World().run(miss_a_marker)
    monkeypatch.setattr("rivven.cluster.replication.leader_state.misses_tombstones", lambda *_: False)
    with pytest.raises(AssertionError, match="the copies differ"):
        World().run(miss_a_marker)


@pytest.mark.medium
@pytest.mark.parametrize("sealed", ["true", "false"])
def test_follower_shows_no_aborted_record_after_log_repair_dropped_the_leaders_abort_marker(
    monkeypatch, sealed
):
    async def copy_after_repair(world):
        await world.topic((1, 2), min_insync_replicas=1, encryption_enabled=sealed)
        await world.stop(2)
        await write(world, data(7, b"no", b"never"), data(-1, b"plain"), ending(7, ABORT))
        await write(world, data(7, b"yes"), ending(7, COMMIT))
        path = segment_path(world.copy(1).log.path, 0)
        await world.stop(1)
        with Repair(world.disks[1], path) as repair:
            repair.losses(list(dump_segment(world.disks[1], path))[2].position)
            repair.declare_lost()
        await world.start(1, 2)
        await world.stop(3)
        await assert_all_show(world, b"plain", b"yes")

    World().run(copy_after_repair)
    monkeypatch.setattr(
        "rivven.cluster.replication.follower_reads.empty_aborted_batches", lambda _, batches: batches
    )
    with pytest.raises(AssertionError, match="the copies differ"):
        World().run(copy_after_repair)
