"""Unclean elections of a compacted partition whose backup has more than the new leader."""

from __future__ import annotations

import asyncio

import pytest

from rivven.cluster.metadata.nodes import LEVELS, EnrolNode
from rivven.cluster.metadata.placement import ElectLeaders, ReplaceNode
from rivven.features.tiered_storage.compacted_download import CompactedDownload
from rivven.records.batch import Record, build_batch, parse_header
from rivven.remote.remote_log import RemoteLog
from rivven.testing.files import CrashFiles
from tests.simulation.replication.nodes import table
from tests.simulation.tiering.uploads import objects_in
from tests.simulation.tiering.world import TieredWorld
from tests.unit.cluster.markers import write_marker
from tests.unit.log.transactional import ABORT, COMMIT


def run(scenario, seed=0, *, backup=True):
    world = TieredWorld(seed, 3, backup=backup)
    world.run(scenario)
    assert not world.objects.complaints


async def create(world, **settings):
    await world.topic(cleanup_policy="compact", segment_bytes=4000, **{"min_insync_replicas": 1} | settings)
    await world.produce((b"deleted", b"old"), (b"kept", b"old"))
    await world.whole()


async def fill(world, count=8):
    for number in range(count):
        await world.produce((b"%d" % number, world.random.randbytes(1200)))
    await uploaded(world)


async def uploaded(world):
    await world.until(lambda: world.head() and world.head().end == world.leader().log_end_offset, 20)


async def leave_node_3_behind(world, **settings):
    """Returns the table that the backup has."""
    await create(world, **settings)
    await world.stop(2)
    await world.stop(3)
    await world.produce((b"deleted", None))
    await fill(world)
    return table(await world.read(world.leader()))


def lose(world, *nodes):
    for node in nodes:
        world.kill(node)
        world.fence(node)


async def elect(world, node=3):
    lose(world, *set(world.up) - {node})
    await world.start(node)
    await world.elect_uncleanly()
    assert world.row().leader == node


async def served(world):
    await world.until(lambda: world.leader() and not world.leader().busy, 40)
    return table(await world.read(world.leader()))


def download_faults(world):
    return [text for reason, text in world.up[3].store.faults.open.values() if reason == "not_downloaded"]


async def assert_offline_and_untouched(world, why):
    end, pieces, folder = world.head().end, world.objects.pieces[world.folder()], world.folder()
    stored = objects_in(world, folder)
    await world.until(lambda: download_faults(world), 30)
    await asyncio.sleep(12)
    [fault] = download_faults(world)
    assert "t-0" in fault and why in fault
    assert world.leader() is None
    assert (world.head().end, world.objects.pieces[folder], objects_in(world, folder)) == (
        end,
        pieces,
        stored,
    )
    assert world.copy(3).log_end_offset == 2, "the local log was given up for a download that fails"


@pytest.mark.medium
@pytest.mark.parametrize("sealed", ["false", "true"])
def test_new_leader_downloads_the_backup_and_its_followers_agree(sealed):
    async def scenario(world):
        expected = await leave_node_3_behind(world, encryption_enabled=sealed)
        await elect(world)
        assert await served(world) == expected and b"deleted" not in expected
        await world.start(1, 2)
        await world.produce((b"later", b"new"))
        await world.whole()
        await uploaded(world)
        for node in world.ids:
            assert table(await world.read(world.copy(node))) == expected | {b"later": b"new"}
        assert not world.alarms

    run(scenario)


async def a_follower_that_missed_a_dropped_tombstone_loses_the_key(world):
    await create(world)
    await world.stop(2)
    await world.stop(3)
    await world.produce((b"deleted", None))
    await fill(world)
    for _ in range(2):
        await world.compact(world.leader().log)
    assert (b"deleted", None) not in (await world.read(world.leader())).values()
    assert await world.leader().remote.log.replace_from_log()
    await elect(world)
    assert b"deleted" not in await served(world)
    await world.start(2)
    await world.whole()
    assert b"deleted" not in table(await world.read(world.copy(2))), "a deleted key is back"


def test_deleted_key_stays_deleted_although_the_backup_has_lost_its_tombstone():
    run(a_follower_that_missed_a_dropped_tombstone_loses_the_key)


@pytest.mark.medium
def test_deleted_key_comes_back_on_a_follower_without_the_mark_of_dropped_tombstones(monkeypatch):
    replace_log = CompactedDownload._replace_log

    async def without_mark(*arguments):
        log = await replace_log(*arguments)
        log.tombstones_end = 0
        return log

    monkeypatch.setattr(CompactedDownload, "_replace_log", without_mark)
    with pytest.raises(AssertionError, match=r"^a deleted key is back"):
        run(a_follower_that_missed_a_dropped_tombstone_loses_the_key)


@pytest.mark.medium
def test_trimmed_records_stay_trimmed():
    async def scenario(world):
        await create(world)
        await world.stop(3)
        await fill(world)
        await world.leader().delete_records(1)  # It lies inside a batch.
        await world.until(lambda: world.head().start == 1)
        await elect(world)
        assert b"deleted" not in await served(world) and world.leader().log_start_offset == 1

    run(scenario)


@pytest.mark.slow
def test_power_cut_at_any_point_of_the_download_loses_nothing():
    async def scenario(world):
        expected = await leave_node_3_behind(world, encryption_enabled=str(operations % 2 == 0).lower())
        await elect(world)
        world.up[3].power_left = operations
        await world.until(lambda: 3 not in world.up or world.leader(), 40)
        interrupted.append(3 not in world.up)
        lose(world, 3)
        await world.start(3)
        if not world.copy(3).online:  # The cut has come while the directory was replaced. That is damage.
            await world.until(lambda: world.row().failed)
            await world.start(2)
            await world.elect_uncleanly()
        assert await served(world) == expected
        await world.start(1, 2)
        await world.whole()
        assert table(await world.read(world.copy(1))) == expected and not world.alarms

    interrupted, operations = [], 0
    while all(interrupted):
        operations += 3
        run(scenario, operations)
    assert len(interrupted) > 10


@pytest.mark.medium
def test_partition_stays_offline_while_the_last_piece_of_its_backup_is_missing():
    async def scenario(world):
        expected = await leave_node_3_behind(world)
        lose(world, 1, 2)
        key = world.folder() + world.head().pieces[-1].name
        content = dict.pop(world.objects, key)
        await elect(world)
        await assert_offline_and_untouched(world, key)
        world.objects.complaints.clear()  # The head has listed the missing object.
        world.objects[key] = content
        assert await served(world) == expected and not world.up[3].store.faults.open

    run(scenario)


@pytest.mark.medium
def test_operator_gives_a_damaged_backup_up_by_deleting_its_head():
    async def scenario(world):
        await leave_node_3_behind(world)
        lose(world, 1, 2)
        dict.pop(world.objects, world.folder() + world.head().pieces[-1].name)
        await elect(world)
        await world.until(lambda: download_faults(world), 30)
        await world.stop(3)
        dict.pop(world.objects, f"{world.folder()}head")
        del world.objects.heads[world.folder()], world.objects.complaints[:]
        await world.start(3)
        assert await served(world) == {b"deleted": b"old", b"kept": b"old"}
        await uploaded(world)

    run(scenario)


@pytest.mark.medium
def test_partition_stays_offline_while_its_backup_does_not_fit_the_disk():
    async def scenario(world):
        expected = await leave_node_3_behind(world)
        await elect(world)
        disk = world.disks[3]
        disk.capacity_bytes -= disk.free_bytes("/data") - world.head().size // 2
        await assert_offline_and_untouched(world, "room")
        disk.capacity_bytes = 1 << 40
        assert await served(world) == expected and not download_faults(world)

    run(scenario)


async def leave_a_gap_at_the_backups_end(world, monkeypatch):
    """Node 3 keeps the only value of `kept` that survives: the backup has neither this one nor the next."""
    await create(world)
    await world.stop(3)
    await world.produce((b"moved", b"old"))
    await uploaded(world)
    leader, end = world.leader(), world.head().end
    monkeypatch.setattr(RemoteLog, "due", lambda *_: False)
    await world.produce((b"kept", b"new"), (b"moved", b"new"))
    leader.log.remote_end = None  # Compaction passes the backup's end, as it does while that is off.
    await world.compact(leader.log)
    await leader.remote.log.upload_again([], compacted=True)
    assert world.head().end == end and not world.head().pieces[-1].size
    lose(world, 1, 2)
    monkeypatch.undo()


@pytest.mark.medium
def test_leader_keeps_its_log_and_stays_offline_if_the_backup_ends_in_a_gap(monkeypatch):
    async def scenario(world):
        await leave_a_gap_at_the_backups_end(world, monkeypatch)
        await elect(world)
        await assert_offline_and_untouched(world, "ends in a gap")

    run(scenario)


@pytest.mark.medium
def test_empty_leader_downloads_a_backup_that_ends_in_a_gap(monkeypatch):
    async def scenario(world):
        await leave_a_gap_at_the_backups_end(world, monkeypatch)
        end = world.head().end
        await elect(world)
        await world.until(lambda: download_faults(world), 30)
        await world.stop(3)
        world.decide(ReplaceNode(2, force=True))
        world.disks[2] = CrashFiles()
        world.decide(EnrolNode(2, "a new key", "", LEVELS, approved=True, encrypts=True))
        await elect(world, 2)
        assert await served(world) == {b"deleted": b"old"}
        await uploaded(world)
        assert world.head().end > end

    run(scenario)


@pytest.mark.medium
@pytest.mark.parametrize("marker", [COMMIT, ABORT], ids=["commit", "abort"])
def test_transaction_whose_marker_was_not_uploaded_ends_as_it_did(marker, monkeypatch):
    async def scenario(world):
        await create(world)
        await world.stop(3)
        await uploaded(world)
        leader, upload = world.leader(), RemoteLog.upload
        record = Record(0, world.now_ms(), b"paid", bytes(5950))  # It fills a piece.
        batch = build_batch([record], producer_id=7, producer_epoch=0, base_sequence=0, transactional=True)
        leader.append(memoryview(batch), parse_header(batch), world.now_ms())

        async def all_but_the_marker(remote, flush):
            return await upload(remote, flush) if remote.end < 3 else await asyncio.sleep(1)

        monkeypatch.setattr(RemoteLog, "upload", all_but_the_marker)
        await write_marker(leader, 7, 0, marker, 0)
        await world.until(lambda: world.head().end == 3)
        await elect(world)
        await served(world)
        leader = world.leader()
        assert leader.last_stable_offset == leader.log_end_offset == 4
        assert bool(await leader.log.aborted_entries(0, 4)) == (marker is ABORT)

    run(scenario)


@pytest.mark.medium
def test_leader_that_has_the_whole_backup_downloads_nothing_and_no_later_election_waits():
    async def scenario(world):
        await create(world, min_insync_replicas=2)
        await uploaded(world)
        await world.stop(3)
        await elect(world)
        log = world.copy(3).log
        expected = await served(world)
        leader = world.leader()
        assert leader.log is log and leader.high_watermark >= leader.epoch_start
        await world.start(1, 2)
        await world.whole()
        world.bucket.down = True
        for node in world.ids:  # Nothing was written since the election, and the nodes forget their checks.
            await world.stop(node)
            await world.start(node)
            await world.whole()
        world.decide(ElectLeaders(((leader.topic_id, 0),)))
        assert await served(world) == expected and world.row().leader == 1

    run(scenario)


@pytest.mark.medium
def test_mirror_is_downloaded_without_a_further_offset():
    async def scenario(world):
        expected = await leave_node_3_behind(world)
        end = world.head().end
        await elect(world)
        world.up[3].tiering.is_mirror = lambda _: True
        assert await served(world) == expected and world.leader().log_end_offset == end

    run(scenario)


@pytest.mark.medium
def test_without_a_backup_the_election_waits_for_no_bucket():
    async def scenario(world):
        await create(world)
        await world.stop(3)
        await world.produce((b"lost", b"new"))
        world.bucket.down = True
        await elect(world)
        assert await served(world) == {b"deleted": b"old", b"kept": b"old"}
        assert world.leader().log_end_offset == 2

    run(scenario, backup=False)
