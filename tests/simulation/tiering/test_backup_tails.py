"""What a backup must not lose on simulated nodes: a former folder, and the records before a stop."""

from __future__ import annotations

import asyncio
from contextlib import nullcontext

import pytest
from msgspec.structs import replace

from rivven.cluster.metadata.commands import DeleteTopic
from rivven.cluster.tiering.remote_log_view import RemotePart
from rivven.errors import RivvenError
from rivven.features.tiered_storage.backup.former_bucket_folders import FormerFolders
from rivven.features.tiered_storage.backup.leaderless_partitions import UploadedEnds
from rivven.remote.manifest import encode_head
from tests.simulation.tiering.refusals import no_quorum, refuse_pieces
from tests.simulation.tiering.uploads import TIERED, objects_in, uploaded
from tests.simulation.tiering.world import TieredWorld


async def never(*_):
    return False


@pytest.mark.medium
@pytest.mark.parametrize("ending", ["upload", "deletion", "no rule"])
def test_old_backup_objects_are_kept_until_a_new_backup_replaces_them_or_the_topic_is_deleted(
    monkeypatch, ending
):
    async def scenario(world):
        topic_id = await world.topic(**TIERED)
        former = await uploaded(world)
        before, mend = objects_in(world, former), refuse_pieces(world)
        world.switch_tiering("false")
        await asyncio.sleep(6)
        await world.stop(1)  # Another node leads and sweeps now.
        await asyncio.sleep(6)
        assert objects_in(world, former) == before, "the backup was deleted"
        mend() if ending == "upload" else world.decide(DeleteTopic(topic_id))
        await world.until(lambda: not objects_in(world, former), seconds=30)
        assert ending == "deletion" or world.head().end == 1

    if without_rule := ending == "no rule":
        monkeypatch.setattr(FormerFolders, "is_needed", never)
    with pytest.raises(AssertionError, match="was deleted") if without_rule else nullcontext():
        TieredWorld(size=3, backup=True).run(scenario)


def test_stopping_node_uploads_the_last_records_of_a_partition_that_no_other_node_took_over():
    async def scenario(world):
        await world.topic((1,))
        await uploaded(world)
        tiering = world.up[1].tiering
        tiering.flush_ms = 600_000
        await tiering.flush_for_stop()
        await asyncio.sleep(1)
        await world.produce((b"key", b"between the first flush and the handover"))
        world.up[1].submit = no_quorum  # Or the simulated node would register again.
        world.fence(1)
        await asyncio.sleep(1)
        assert world.row().leader < 0 and world.head().end == 1
        await asyncio.wait_for(tiering.flush_for_stop(), 10)
        assert world.head().end == 2 and not world.objects.complaints + world.alarms

    TieredWorld(size=3, backup=True).run(scenario)


async def follower_without_a_leader(world, monkeypatch, min_insync_replicas=2):
    """Returns node 3, which has not heard of the upload of its record, and has stopped like its leader."""
    monkeypatch.setattr(RemotePart, "learn_end", lambda _part, _end: None)
    await world.topic((2, 3), min_insync_replicas=min_insync_replicas)
    await world.produce((b"key", b"value"))
    await world.until(lambda: world.head() and world.head().end == 1, seconds=30)
    return await stop_follower_and_leader(world)


async def stop_follower_and_leader(world):
    for node in (3, 2):
        world.up[node].submit = no_quorum
        world.fence(node)
        await asyncio.sleep(0.5)
    assert world.row().leader < 0
    return world.up[3]


HEADS = {
    "own records": lambda head: head,
    "another batch": lambda head: replace(head, last_batch=(0, 5, 999)),
    "another epoch": lambda head: replace(head, epochs=((7, 0),), epoch=7),
    "a later generation": lambda head: replace(head, generation=head.generation + 1),
    "more records": lambda head: replace(
        head, end=50, pieces=(replace(head.pieces[0], end_offset=50),), last_batch=None
    ),
}


@pytest.mark.medium
@pytest.mark.parametrize("kind", HEADS)
def test_stopping_follower_trusts_only_a_manifest_of_its_own_records(monkeypatch, kind):
    async def scenario(world):
        follower = await follower_without_a_leader(world, monkeypatch)
        dict.__setitem__(world.objects, world.folder() + "head", encode_head(HEADS[kind](world.head())))
        await UploadedEnds(follower.replicas, follower.store, follower.tiering).read()
        assert world.copy(3).remote.end_at_stop == (1 if kind == "own records" else None)
        assert not follower.store.faults.open

    TieredWorld(size=3, backup=True).run(scenario)


@pytest.mark.medium
def test_stopping_follower_reads_the_manifest_although_it_has_just_left_the_isr(monkeypatch):
    async def scenario(world):
        follower = await follower_without_a_leader(world, monkeypatch, min_insync_replicas=1)
        assert 3 not in world.row().synced
        await UploadedEnds(follower.replicas, follower.store, follower.tiering).read()
        assert world.copy(3).remote.end_at_stop == 1

    TieredWorld(size=3, backup=True).run(scenario)


@pytest.mark.medium
def test_stopping_follower_ignores_a_manifest_whose_piece_its_leader_has_found_missing():
    async def scenario(world):
        await world.topic((2, 3), min_insync_replicas=2)
        await world.produce((b"key", b"value"))
        await world.until(lambda: world.copy(3).remote.end == 1, seconds=30)
        await asyncio.sleep(3)
        part = world.copy(3).remote
        remote_log = world.copy(2).remote.log
        [piece] = remote_log.head.pieces
        dict.__delitem__(world.objects, remote_log.key(piece))
        refuse_pieces(world)
        with pytest.raises(RivvenError):
            await remote_log.download(piece)
        await asyncio.sleep(3)
        follower = await stop_follower_and_leader(world)
        assert part.end == 0
        await UploadedEnds(follower.replicas, follower.store, follower.tiering).read()
        assert (world.head().end, part.end_at_stop) == (1, None)

    TieredWorld(size=3, backup=True).run(scenario)


@pytest.mark.medium
def test_topic_that_is_deleted_while_a_stopping_follower_reads_its_manifest_raises_no_fault(monkeypatch):
    async def scenario(world):
        follower = await follower_without_a_leader(world, monkeypatch)
        get, topic_id, head = world.bucket.get, world.copy(3).topic_id, world.folder() + "head"

        async def get_during_a_deletion(key, *more):
            got = await get(key, *more)
            if key != head:
                return got
            world.bucket.get = get
            world.decide(DeleteTopic(topic_id))
            await asyncio.sleep(0.2)
            return got._replace(data=b"unreadable without the topic's keys")

        world.bucket.get = get_during_a_deletion
        await UploadedEnds(follower.replicas, follower.store, follower.tiering).read()
        assert world.bucket.get is get and not follower.store.faults.open

    TieredWorld(size=3, backup=True).run(scenario)
