"""A cluster whose bucket loses objects: what its status says, what it uploads again, and what that costs."""

from __future__ import annotations

import asyncio
import logging
from collections import Counter

import pytest

from rivven.cluster.metadata.commands import AlterTopicConfigs, ConfigChange, DeleteTopic
from rivven.cluster.metadata.placement import Reassign
from rivven.config.storage import RemoteConfig
from rivven.features.tiered_storage.backup import regular_check
from rivven.features.tiered_storage.backup.bucket_check import read_backup_status
from rivven.features.tiered_storage.backup.partition_check import PartitionCheck
from rivven.remote.bucket import Denied
from tests.architecture.source import ROOT
from tests.seeds import seeds
from tests.simulation.tiering.checked import BACKUP_SECONDS, CHECKING, CheckedWorld
from tests.simulation.tiering.uploads import objects_in
from tests.simulation.tiering.world import TieredWorld

pytestmark = pytest.mark.slow

SEEDS = seeds(3)
TIERED = {"remote_storage_enable": "true", "segment_bytes": 4000}
INTERVAL_SECONDS = regular_check.BACKUP_INTERVALS * BACKUP_SECONDS


@pytest.fixture(autouse=True)
def _no_real_threads(monkeypatch):
    async def at_once(function, *arguments):
        return function(*arguments)

    monkeypatch.setattr("asyncio.to_thread", at_once)


def alter(world, name, value):
    world.decide(AlterTopicConfigs("t", (ConfigChange(name, 0, value),)))


async def restart(world):
    for node in world.ids:
        world.kill(node)
    await world.start(*world.ids)
    await world.whole()


def test_idle_cluster_uploads_each_kind_of_lost_or_altered_object_again():
    async def scenario(world):
        await world.topic()
        await world.fill(10)
        await world.leader().delete_records(1)
        await world.good()
        folder, pieces, older_head = (
            world.folder(),
            world.piece_keys_of(),
            world.objects[f"{world.folder()}head"],
        )
        world.lose(folder + world.head().pages[0].name, pieces[-1], "backup/0/metadata")
        world.spoil(world.store_key(2), -40)
        await world.assert_restorable()
        assert world.head().start == 1
        assert not (await world.up[1].inspection.verify(None, None, quick=False))["findings"]

        dict.__setitem__(world.objects, f"{folder}head", older_head)
        world.spoil(world.piece_keys_of()[0], 100)
        await world.assert_restorable()
        await world.fill(9)
        world.spoil(footer := world.piece_keys_of()[-3], -9)
        assert await world.refusals() == [footer]
        await world.until(lambda: footer not in world.piece_keys_of(), 8 * INTERVAL_SECONDS)
        await world.assert_restorable()
        assert not [fault for process in world.up.values() for fault in process.store.faults.open]

    CheckedWorld().run(scenario)


def test_idle_partition_that_may_not_be_read_keeps_the_backup_from_counting_as_good(caplog):
    async def scenario(world):
        await world.topic()
        await world.topic(name="readable")
        await world.fill(2)
        await world.fill(2, name="readable")
        await world.good()
        get, folder, leader = world.bucket.get, world.folder(), world.leader().row.leader

        async def denying(key, *more, **options):
            if key.startswith(folder):
                raise Denied(f"{key} may not be read")
            return await get(key, *more, **options)

        world.bucket.get = denying
        for node in world.ids:
            await world.status_with(lambda found: found["complete_ms"] is None, node)
        for _ in range(2 * INTERVAL_SECONDS):
            await asyncio.sleep(1)
            found = await world.status(leader)
            assert found["complete_ms"] is None
            assert {each["reason"] for each in found["faults"]} == {"denied"}
        assert "denied has ended" not in caplog.text

        world.bucket.get = get
        await world.assert_restorable()
        assert (await world.status(leader))["faults"] == []
        assert caplog.text.count("denied has ended") == 1

    caplog.set_level(logging.INFO, "rivven.remote")
    CheckedWorld().run(scenario)


@pytest.mark.parametrize("restarted", [False, True])
def test_emptied_bucket_is_no_backup_until_all_of_it_is_uploaded_again(restarted):
    async def scenario(world):
        await world.topic()
        await world.fill(6)
        await world.good()
        let_through = world.refuse_uploads()
        world.lose(*(objects_in(world, world.folder()) if restarted else list(world.objects)))
        if restarted:
            await restart(world)
        for _ in range(40):
            assert (await world.status())["complete_ms"] is None
            await asyncio.sleep(0.5)
        let_through()
        await world.assert_restorable()

    CheckedWorld().run(scenario)


def test_loss_that_no_disk_can_mend_is_named_by_every_node_across_restarts_until_it_is_trimmed():
    async def scenario(world):
        await world.topic(**TIERED, local_retention_bytes=0)
        await world.fill(10)
        await world.until(lambda: world.leader().local_start_offset == 9)
        await world.good()
        missing, altered = world.piece_keys_of()[1], world.piece_keys_of()[5]
        world.lose(missing)
        world.spoil(altered, 100)
        await world.up[3].inspection.verify("t", None, quick=False)
        named = [("missing", missing, "t"), ("altered", altered, "t")]
        assert await world.damaged(3) == named
        await asyncio.sleep(3 * INTERVAL_SECONDS)
        assert await world.damaged(2) == named and await world.refusals() == [missing]
        [fault] = (await world.status(1))["faults"]
        assert (fault["reason"], fault["subject"]) == ("backup_damaged", "backup of t-0")

        await restart(world)
        assert await world.damaged() == named
        leader = world.row().leader
        await world.stop(leader)
        for _ in range(45):
            found = await read_backup_status(world.bucket, world.now_ms)
            assert (found["complete_ms"], found["damaged_objects"]) == (None, 2)
            await asyncio.sleep(1)
        await world.leader().delete_records(6)
        await world.good()
        assert await world.refusals() == []

    CheckedWorld().run(scenario)


@pytest.mark.parametrize("former_leader_stops", [True, False])
def test_loss_stays_named_while_a_new_leader_has_not_checked_its_partition(monkeypatch, former_leader_stops):
    async def scenario(world):
        await world.topic(**TIERED, local_retention_bytes=0)
        await world.fill(4)
        await world.until(lambda: all(world.copy(node).local_start_offset == 3 for node in world.ids))
        world.lose(world.piece_keys_of()[1])
        named = await world.damaged()
        monkeypatch.setattr(PartitionCheck, "find_loss", lambda *_: asyncio.Event().wait())
        if former_leader_stops:
            await world.stop(1)
        else:
            world.decide(Reassign((((world.leader().topic_id, 0), (2, 3)),)))
        await asyncio.sleep(4 * INTERVAL_SECONDS)
        assert world.row().leader != 1
        assert (await world.status())["checked_ms"] is None and await world.damaged() == named

    CheckedWorld().run(scenario)


def test_replica_that_has_caught_up_vouches_for_no_older_record_and_has_it_uploaded():
    async def scenario(world):
        topic_id = await world.topic((1, 2))
        await world.good()
        world.up[1].tiering.flush_ms = 600_000
        let_through = world.refuse_uploads()
        await world.produce((b"", b"waits for its upload"))
        written_ms = world.now_ms()
        await asyncio.sleep(2 * INTERVAL_SECONDS)
        world.decide(Reassign((((topic_id, 0), (1, 2, 3)),)))
        await world.until(lambda: 3 in world.row().synced)
        await asyncio.sleep(2 * BACKUP_SECONDS)
        assert 0 < world.up[3].writer.complete_ms <= written_ms
        let_through()
        await world.assert_restorable()

    CheckedWorld().run(scenario)


def test_no_disk_deletes_what_the_bucket_has_lost_until_it_is_uploaded_again():
    async def scenario(world):
        await world.topic(**TIERED)
        await world.fill(10)
        await world.good()
        let_through = world.refuse_uploads()
        world.lose(world.piece_keys_of()[4])
        await world.damaged()
        await world.stop(1)  # The next leader must find the loss before it lets a segment go.
        alter(world, "local.retention.bytes", "0")
        await asyncio.sleep(5)
        assert [world.copy(node).local_start_offset for node in (2, 3)] == [3, 3]
        let_through()
        await world.until(lambda: all(world.copy(node).local_start_offset == 9 for node in (2, 3)))
        await world.good()
        assert await world.refusals() == []

    CheckedWorld().run(scenario)


def test_lost_tombstone_that_compaction_has_dropped_does_not_revive_its_key():
    async def scenario(world):
        await world.topic(cleanup_policy="compact")
        for pair in ((b"gone", b"1"), (b"gone", None), (b"kept", b"2")):
            await world.produce(pair)
            await world.until(lambda: world.leader().remote.end == world.leader().log_end_offset)
        for _ in range(2):
            await world.compact(world.leader().log)
        assert await world.read(world.leader()) == {2: (b"kept", b"2")}
        world.lose(world.piece_keys_of()[1])
        await world.assert_restorable()

    CheckedWorld().run(scenario)


def test_leader_that_has_not_heard_of_a_deletion_does_not_upload_the_topic_again():
    async def scenario(world):
        topic_id = await world.topic((2, 1, 3))
        await world.fill(2)
        await world.good()
        folder, world.up[2].deaf = world.folder(), True
        world.decide(DeleteTopic(topic_id))
        await world.until(lambda: not objects_in(world, folder))
        await world.until(lambda: any("backup_damaged" in alarm for alarm in world.alarms), 30)
        world.up[2].deaf = False
        await world.good()
        assert not objects_in(world, folder) and not world.up[2].store.faults.open

    CheckedWorld().run(scenario)


def test_verify_names_a_lost_head_that_only_the_leader_misses():
    async def scenario(world):
        await world.topic((1,), **TIERED, local_retention_bytes=0, min_insync_replicas=1)
        await world.fill(4)
        await world.until(lambda: world.leader().local_start_offset == 3)
        await world.stop(1)
        world.lose(*objects_in(world, world.folder()), world.store_key(1))
        await world.start(1)
        head = f"{world.folder()}head"
        assert await world.damaged(1) == await world.damaged(3) == [("missing", head, "t")]
        for node in (1, 3):
            found = await world.up[node].inspection.verify("t", None, quick=True)
            assert [each["key"] for each in found["findings"]] == [head]
        assert await world.refusals() == [head]

    CheckedWorld().run(scenario)


def test_topic_without_uploads_is_named_and_counts_again_once_they_are_turned_on():
    async def scenario(world):
        await world.topic(**TIERED, remote_log_copy_disable="true")
        await world.produce((b"", b"not uploaded"))
        written_ms = world.now_ms()
        assert (await world.good())["excluded_topics"] == ["t"]
        let_through = world.refuse_uploads()
        alter(world, "remote.log.copy.disable", "false")
        found = await world.status_with(lambda found: (found["complete_ms"] or 0) <= written_ms)
        assert found["excluded_topics"] == []
        let_through()
        await world.assert_restorable()

    CheckedWorld().run(scenario)


def test_idle_tiered_partition_without_a_backup_is_swept_daily_and_keeps_the_segments_of_lost_pieces(
    monkeypatch,
):
    async def scenario(world):
        await world.topic(**TIERED)
        for _ in range(10):
            await world.produce((b"", bytes(1200)))
        await world.until(lambda: world.head() and world.head().end == 9)
        await world.leader().remote.log.sweep()
        folder = world.folder()
        dict.pop(world.objects, folder + world.objects.pieces[folder][1].name)
        await world.until(lambda: world.alarms)
        await asyncio.sleep(1)
        alter(world, "local.retention.bytes", "0")
        await asyncio.sleep(2)
        assert [world.copy(node).local_start_offset for node in world.ids] == [3] * 3

    monkeypatch.setattr("rivven.remote.manifest_writer.SWEEP_INTERVAL_MS", 3000)
    monkeypatch.setattr("rivven.remote.manifest_writer.MISSING_SHOWN", 0)
    TieredWorld(size=3).run(scenario)


@pytest.mark.nightly_variants
@pytest.mark.parametrize("seed", SEEDS)
def test_backup_is_whole_again_after_any_mix_of_losses_trims_and_crashes(seed):
    async def scenario(world):
        random = world.random
        await world.topic(segment_bytes=4000)
        for _ in range(8):
            for _ in range(random.randint(1, 4)):
                await world.produce((b"", random.randbytes(random.choice((100, 2500)))))
                await asyncio.sleep(random.choice((0, 1)))
            world.lose(
                *random.sample(sorted(world.objects), min(len(world.objects), random.choice((1, 3, 9))))
            )
            await asyncio.sleep(random.choice((0, 2, INTERVAL_SECONDS)))
            if random.random() < 0.3:
                await world.leader().delete_records(random.randint(0, world.leader().high_watermark))
            if random.random() < 0.4:
                world.kill(node := random.choice(world.ids))
                world.fence(node)
                await world.start(node)
            await world.whole()
        await world.assert_restorable()

    CheckedWorld(seed).run(scenario)


def test_manual_states_the_requests_that_the_check_makes():
    async def scenario(world):
        await world.topic()
        await world.topic((2, 3, 1), name="paged")
        await world.fill(4)
        await world.fill(9, name="paged")
        await world.good()
        calls, bucket = Counter(), world.bucket

        def counted(name, method):
            def call(key, *more, **conditions):
                if CHECKING.get():
                    calls[name, key.partition("/")[0]] += 1
                return method(key, *more, **conditions)

            return call

        await asyncio.sleep(INTERVAL_SECONDS / 4)
        for name in ("get", "list", "put", "delete"):
            setattr(bucket, name, counted(name, getattr(bucket, name)))
        await asyncio.sleep(2 * INTERVAL_SECONDS)
        folders = [world.folder(name=name).partition("/")[0] for name in ("t", "paged")]
        paged_reads = calls.pop(("get", folders[1])) / 2 - len(world.head(name="paged").pages)
        assert 2 < paged_reads <= of_a_partition - 1, "a turn through the pieces may end early"
        assert {call: count / 2 for call, count in calls.items()} == {
            ("list", folders[0]): 1,
            ("get", folders[0]): of_a_partition - 1,
            ("list", folders[1]): 1,
            # With such a short interval, there is one look in each.
            ("list", "backup"): nodes * 2,
            ("get", "backup"): nodes * (of_a_look + of_the_rest - 2),
        }

    nodes = 3
    of_a_partition, of_a_look, of_the_rest = 6, 1 + nodes, 3 + 3 * nodes
    CheckedWorld().run(scenario)

    day_seconds = 24 * 3600
    checks = day_seconds / (regular_check.BACKUP_INTERVALS * RemoteConfig(bucket="logs").backup_interval)
    looks = day_seconds / regular_check.LOOK_SECONDS
    requests = 1000 * checks * of_a_partition + nodes * (looks * of_a_look + checks * of_the_rest)
    listings = 1000 * checks + nodes * (looks + checks)
    stated = f"**{requests:,.0f} requests a day**, of which {listings:,.0f} are listings"
    assert stated in (ROOT / "docs/reference/bucket-backup.md").read_text()


def test_objects_that_a_short_listing_hides_are_not_lost_and_a_real_loss_is_still_found():
    async def scenario(world):
        await world.topic()
        await world.fill(10)
        await world.good()
        folder, list_objects = world.folder(), world.bucket.list

        async def short(prefix, **more):
            found = await list_objects(prefix, **more)
            return found[:2] if prefix == folder else found

        world.bucket.list, pieces = short, world.piece_keys_of()
        await world.leader().remote.log.sweep()
        await world.assert_restorable()
        assert world.piece_keys_of() == pieces and not world.alarms
        assert not (await world.up[1].inspection.verify(None, None, quick=True))["findings"]

        world.lose(pieces[4])
        dict.__setitem__(world.objects, pieces[6], world.objects[pieces[6]] + b"longer")
        dict.__setitem__(world.objects, pieces[8], world.objects[pieces[8]][:-5])
        await world.until(lambda: not set(pieces[4::2]) & set(world.piece_keys_of()), 4 * INTERVAL_SECONDS)
        await world.assert_restorable()
        assert set(pieces) - set(world.piece_keys_of()) == set(pieces[4::2])

    CheckedWorld().run(scenario)
