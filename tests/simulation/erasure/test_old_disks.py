"""A node that returns with an old disk after `cluster replace`: what it copies anew, keeps, and serves."""

from __future__ import annotations

import asyncio
import copy
import itertools

import pytest

from rivven.cluster.metadata.commands import CreatePartitions
from rivven.cluster.metadata.erasure_orders import ErasedRange, ErasedTopic, ErasureDropped, NoteTombstones
from rivven.cluster.metadata.nodes import LEVELS, EnrolNode
from rivven.cluster.metadata.placement import ElectLeaders, Reassign, RecoverCluster
from rivven.cluster.partition import Partition
from rivven.cluster.replication.old_replicas import OLD_REPLICAS_NAME, OldReplicas
from rivven.errors import NotLeaderOrFollower
from rivven.features.erasure.old_replicas import OldReplicaEraser
from rivven.log.erasure.segments import SegmentEraser
from rivven.records.batch import Record, build_batch, parse_header
from rivven.records.control import Marker
from tests.simulation.erasure.world import ErasingWorld, canary

ERASABLE = {"erasure_enable": "true"}
COMPACTED = {**ERASABLE, "cleanup_policy": "compact", "delete_retention_ms": 1000}
OTHER, OWN = (b"other", b"stays"), (b"own", canary(1))
LIST = f"/data/{OLD_REPLICAS_NAME}"


def run(story, monkeypatch, seed=0, **options):
    world = ErasingWorld(seed, **options)
    world.prepare(monkeypatch).run(story)
    return world


async def fill(world, *batches):
    for pairs in batches or ([OTHER, OWN, OTHER], [OWN]):
        await world.produce(*pairs)
    await world.whole()


async def backup_of(world, node):
    await world.stop(node)
    backup = copy.deepcopy(world.disks[node])
    await world.start(node)
    await world.whole()
    return backup


async def erase(world):
    key = await world.order(1)
    if world.image.erasures.orders[key].topics[0].compacted:
        await world.write_tombstones(key, "t")
    assert (await world.ended(key)).state == "complete"
    return key


async def restore(world, node, backup):
    await world.stop(node)
    world.put_back(node, backup)
    await world.start(node)


async def values(world, node):
    return [record.value for record in (await world.records(world.copy(node)))[0].values()]


async def first_served(world, node):
    """The values of a replica at the moment when it begins to lead."""
    async with asyncio.timeout(60):
        while not ((replica := world.copy(node)) and replica.leads):  # noqa: ASYNC110
            await asyncio.sleep(0.001)
    return await values(world, node)


def renewals(world, node):
    return world.up[node].metrics.replica_renewals.value


def files_of(world, node):
    return world.disks[node].list(world.copy(node).log.path)


# -- another node leads --------------------------------------------------------------------------------------


@pytest.mark.parametrize("configs", [ERASABLE, COMPACTED], ids=["ordinary", "compacted"])
@pytest.mark.parametrize("guarded", [True, False])
def test_old_replica_passes_on_no_record_of_an_order_that_the_metadata_has_dropped(
    configs, guarded, monkeypatch
):
    async def story(world):
        topic_id = await world.topic((3, 1), **configs)
        await fill(world)
        backup, key = await backup_of(world, 3), await erase(world)
        world.machine.apply(ErasureDropped(key))
        world.commits.append((ErasureDropped(key),))
        if not guarded:
            monkeypatch.setattr(OldReplicas, "_is_old", lambda *_: False)
            monkeypatch.setattr("rivven.cluster.replication.leader_state.misses_tombstones", lambda *_: False)
        await restore(world, 3, backup)
        await world.whole()
        world.decide(ElectLeaders(((topic_id, 0),)))
        world.decide(Reassign((((topic_id, 0), (3, 1, 2)),)))
        await asyncio.sleep(5)
        assert world.row().leader == 3 and b"stays" in await values(world, 2)
        assert bool(world.places_of(1)) is not guarded
        assert not world.disks[3].exists(LIST)

    run(story, monkeypatch)


@pytest.mark.medium
def test_node_that_was_only_down_copies_nothing_anew(monkeypatch):
    async def story(world):
        await world.topic()
        await fill(world)
        world.kill(3)
        world.fence(3)
        await world.produce(OTHER)
        await world.start(3)
        await world.whole()
        assert not renewals(world, 3)

    run(story, monkeypatch)


@pytest.mark.medium
def test_isr_member_copies_nothing_anew_after_a_cluster_recovery(monkeypatch):
    async def story(world):
        await world.topic((1, 2))
        await fill(world)
        for node in world.ids:
            world.kill(node)
        world.decide(RecoverCluster(1))
        key = world.image.nodes.by_id[2].fingerprint
        world.decide(EnrolNode(2, key, "", LEVELS, approved=True, encrypts=True))
        await world.start(1, 2)
        await world.whole()
        assert not renewals(world, 2) and len(await values(world, 2)) == 4

    run(story, monkeypatch)


@pytest.mark.parametrize("damaged", [False, True])
@pytest.mark.medium
def test_disk_needs_no_room_for_two_copies_of_an_old_replica(damaged, monkeypatch):
    async def story(world):
        await world.topic((1, 3), min_insync_replicas=1)
        await fill(world, *[[(b"key", bytes(100_000))]] * 10)
        backup = await backup_of(world, 3)
        world.cut = {(3, 1)}
        await restore(world, 3, backup)
        before = peak = backup._used_bytes
        if damaged:
            world.copy(3).log.take_offline("by the test")
        world.cut = set()
        while 3 not in world.row().synced:
            await asyncio.sleep(0.001)
            peak = max(peak, backup._used_bytes)
        assert renewals(world, 3) == 1 and peak < before + 500_000

    run(story, monkeypatch)


@pytest.mark.medium
def test_old_replica_stays_while_its_leader_does_not_answer(monkeypatch):
    """The metadata still names the leader, but the old disk has the only copy."""

    async def story(world):
        await world.topic((1, 3), min_insync_replicas=1)
        await fill(world)
        await world.stop(3)
        world.kill(1)
        world.put_back(3, world.disks[3])
        await world.start(3)
        await asyncio.sleep(5)
        assert world.row().leader == 1
        world.fence(1)
        await world.elect_uncleanly()
        await first_served(world, 3)
        await world.whole()
        assert len(await values(world, 3)) == 4

    run(story, monkeypatch)


@pytest.mark.medium
def test_old_replica_is_copied_anew_if_its_leader_returns_only_after_a_restart(monkeypatch):
    async def story(world):
        await world.topic((1, 3), **ERASABLE, min_insync_replicas=1)
        await fill(world)
        backup = await backup_of(world, 3)
        await erase(world)
        await world.stop(3)
        await world.stop(1)
        world.put_back(3, backup)
        await world.start(3)
        world.kill(3)
        await world.start(3, 1)
        await world.whole()
        world.check()
        assert renewals(world, 3) == 1

    run(story, monkeypatch)


@pytest.mark.medium
def test_old_replica_of_an_undone_history_is_copied_anew_although_its_epoch_is_ahead(monkeypatch):
    async def story(world):
        await world.topic((1, 3), min_insync_replicas=1)
        await fill(world)
        world.cut = {(3, 1)}
        log = world.copy(3).log
        log.begin_epoch(50, log.log_end_offset)
        await log.context.epoch_saver.flush()
        await world.stop(3)
        world.cut = set()
        world.put_back(3, world.disks[3])
        await world.start(3)
        await world.whole()
        assert renewals(world, 3) == 1 and len(await values(world, 3)) == 4

    run(story, monkeypatch)


@pytest.mark.medium
def test_partition_of_an_undone_history_is_empty_when_the_topic_grows_again(monkeypatch):
    async def story(world):
        topic_id = await world.topic((1, 3))
        await fill(world)
        log = await world.up[3].directory.open_partition(topic_id, 1, world.copy(3).log.config)
        world.append(Partition("t", topic_id, 1, log), (b"key", b"undone"))
        await log.writer.flush()
        await restore(world, 3, world.disks[3])
        await world.whole()
        world.decide(CreatePartitions("t", 2, ((3, 1),)))
        await world.whole()
        assert world.row(1).leader == 3
        assert [world.copy(node, 1).log_end_offset for node in (1, 3)] == [0, 0]

    run(story, monkeypatch)


@pytest.mark.medium
def test_records_that_an_unclean_election_has_lost_are_reported_and_saved(monkeypatch):
    async def story(world):
        await world.topic((3, 1), min_insync_replicas=1)
        await fill(world, [OTHER])
        await world.stop(1)
        await world.produce((b"key", b"only on node 3"))
        await world.stop(3)
        world.put_back(3, world.disks[3])
        await world.start(1)
        await world.elect_uncleanly()
        await world.start(3)
        await world.whole()
        assert renewals(world, 3) == world.up[3].metrics.unclean_lost_records.value == 1
        [cut] = [name for name in files_of(world, 3) if name.startswith("cut-")]
        assert b"only on node 3" in world.disks[3].content(f"{world.copy(3).log.path}/{cut}")
        assert await values(world, 3) == [b"stays"] and not world.up[3].directory.damaged

    run(story, monkeypatch)


# -- the old replica is elected ------------------------------------------------------------------------------


async def elect_old_disk(world, backup):
    """Node 3 has the only replica."""
    await restore(world, 3, backup)
    await world.elect_uncleanly()


async def nothing(*_, **__):
    return b""


@pytest.mark.parametrize(
    ("configs", "switched_off"),
    [
        (ERASABLE, None),
        (COMPACTED, None),
        (COMPACTED | {"encryption_enabled": "true"}, None),
        (ERASABLE, (OldReplicas, "open")),
        (COMPACTED, (OldReplicaEraser, "_remove_listed")),
    ],
)
@pytest.mark.medium
def test_elected_old_replica_serves_nothing_until_it_has_applied_the_erasures(
    configs, switched_off, monkeypatch
):
    async def story(world):
        await world.topic((3,), **configs)
        await fill(world)
        backup, key = await backup_of(world, 3), await erase(world)
        world.job_seconds[3, "find_listed"] = 2
        if switched_off:
            monkeypatch.setattr(*switched_off, nothing)
        await elect_old_disk(world, backup)
        if switched_off:
            assert canary(1) in await first_served(world, 3)
            return
        await asyncio.sleep(1)
        with pytest.raises(NotLeaderOrFollower):
            world.up[3].replicas.readable("t", 0)
        assert set(await first_served(world, 3)) == {b"stays"}
        await world.until(lambda: backup.exists(f"/data/erasures/{key}.json"), 60)
        assert not world.places_of(1)

    run(story, monkeypatch)


@pytest.mark.parametrize("guarded", [True, False])
def test_elected_compacted_replica_revives_no_earlier_value_of_an_erased_key(guarded, monkeypatch):
    """The order does not list the first value, because compaction had removed it before the search."""

    async def story(world):
        await world.topic((3,), **COMPACTED, min_cleanable_dirty_ratio=1)
        await fill(world, [(b"own", b"an earlier address"), OTHER], [OWN])
        backup = await backup_of(world, 3)
        await erase(world)
        monkeypatch.setattr("rivven.log.compaction.compactor.Compactor.force", nothing)
        if not guarded:
            monkeypatch.setattr(SegmentEraser, "earlier_values", nothing)
        await elect_old_disk(world, backup)
        assert (await first_served(world, 3) == [b"stays"]) is guarded

    run(story, monkeypatch)


@pytest.mark.medium
def test_elected_compacted_replica_keeps_the_value_that_an_aborted_erased_record_never_replaced(monkeypatch):
    async def story(world):
        await world.topic((3,), **COMPACTED, min_cleanable_dirty_ratio=1)
        await fill(world, [OTHER])
        replica, now = world.copy(3), world.now_ms()
        records = [Record(0, now, OTHER[0], canary(1), ())]
        batch = build_batch(records, producer_id=7, producer_epoch=0, base_sequence=0, transactional=True)
        replica.append(memoryview(batch), parse_header(batch, 0), now)
        await replica.wait_committed(replica.append_marker(7, 0, Marker(False, 0), now))
        backup = await backup_of(world, 3)
        key = await world.order(1)
        await world.until(lambda: world.status(key).state == "running")
        checked = ErasedRange(0, 0, replica.high_watermark)
        world.decide(NoteTombstones(key, (ErasedTopic("t", replica.topic_id, (checked,)),)))
        assert (await world.ended(key)).state == "complete"
        monkeypatch.setattr("rivven.log.compaction.compactor.Compactor.force", nothing)
        await elect_old_disk(world, backup)
        assert await first_served(world, 3) == [b"stays"]

    run(story, monkeypatch)


@pytest.mark.parametrize("guarded", [True, False])
@pytest.mark.medium
def test_elected_old_replica_deletes_what_was_trimmed_before_the_search(guarded, monkeypatch):
    async def story(world):
        await world.topic((3,), **ERASABLE)
        await fill(world, [OWN], [OTHER])
        backup = await backup_of(world, 3)
        await world.copy(3).delete_records(1)
        await erase(world)
        if not guarded:
            monkeypatch.setattr(OldReplicaEraser, "_delete_unsearched", nothing)
        await elect_old_disk(world, backup)
        assert (await first_served(world, 3) == [b"stays"]) is guarded

    run(story, monkeypatch)


@pytest.mark.medium
def test_elected_old_replica_uploads_no_erased_record(monkeypatch):
    async def story(world):
        await world.topic((3,), **ERASABLE)
        await fill(world)
        backup = await backup_of(world, 3)
        await erase(world)
        world.job_seconds[3, "find_listed"] = 2
        await elect_old_disk(world, backup)
        assert canary(1) not in await first_served(world, 3)
        await world.produce(OTHER)
        await asyncio.sleep(5)
        assert not [place for place in world.places_of(1) if not place.startswith("node")]

    run(story, monkeypatch, backup=True)


@pytest.mark.parametrize(
    "stride", [pytest.param(17, marks=pytest.mark.slow), pytest.param(1, marks=pytest.mark.nightly)]
)
@pytest.mark.parametrize("replicas", [(3,), (1, 3)], ids=["elected", "follower"])
def test_old_replica_brings_nothing_back_after_a_power_cut_at_any_step(replicas, stride):
    async def story(world):
        await world.topic(replicas, **COMPACTED, min_cleanable_dirty_ratio=1, min_insync_replicas=1)
        await fill(world, [(b"own", b"an earlier address"), OTHER])
        world.copy(3).log.writer.roll(world.now_ms())
        await fill(world, [OWN])
        backup = await backup_of(world, 3)
        await erase(world)
        await world.stop(3)
        world.put_back(3, backup)
        world.spawn(3)
        world.up[3].power_left = step
        async with asyncio.timeout(60):
            while not (3 in world.row().synced and 3 in world.up and world.up[3].epoch) or backup.exists(
                LIST
            ):
                world.spawn(3)
                world.start_unclean_election()
                await asyncio.sleep(0.05)
        world.up[3].power_left = None
        await world.whole()
        world.check()
        assert set(await values(world, 3)) - {b"search", None} == {b"stays"}

    for step in itertools.count(1, stride):
        with pytest.MonkeyPatch.context() as patch:
            if not run(story, patch, step).seen["power cuts within an operation"]:
                break
    assert step > 30
