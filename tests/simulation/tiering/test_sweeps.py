"""The folders that topics give up, on simulated nodes."""

from __future__ import annotations

import asyncio
from uuid import UUID

import pytest

from rivven.cluster.metadata.bucket_folders import RemoteFolders
from rivven.cluster.metadata.commands import DeleteTopic
from rivven.features.tiered_storage.bucket_fencing import POLL_SECONDS
from rivven.remote.store import FENCE_KEY, OWNER_KEY
from tests.simulation.tiering.uploads import TIERED, objects_in, uploaded
from tests.simulation.tiering.world import TieredWorld


@pytest.mark.medium
def test_bucket_folder_abandoned_by_disabling_tiering_is_cleaned_twice_and_the_new_folder_is_kept(
    monkeypatch,
):
    monkeypatch.setattr("rivven.cluster.metadata.bucket_folders.SECOND_SWEEP_MS", 20_000)

    async def scenario(world):
        topic_id, released = await world.topic(**TIERED), world.image.of(RemoteFolders).released
        old = await uploaded(world)
        world.switch_tiering("false")
        world.switch_tiering("true")
        new = await uploaded(world)
        await world.until(lambda: released[topic_id, 0].swept_ms)
        assert not objects_in(world, old) and len(objects_in(world, new)) > 1
        world.objects[f"{old}late"] = b""
        await asyncio.sleep(10)
        assert objects_in(world, old)
        await world.until(lambda: not released, seconds=20)
        assert not objects_in(world, old) and len(objects_in(world, new)) > 1

        world.bucket.calls.clear()
        await asyncio.sleep(10)
        assert world.bucket.calls.keys() == {"get"}, "an idle cluster only reads the fence"
        assert world.bucket.calls["get"] <= 3 * 10 / POLL_SECONDS

        world.bucket.down = True
        world.decide(DeleteTopic(topic_id))
        await asyncio.sleep(10)
        world.bucket.down = False
        await world.until(lambda: world.objects.keys() == {OWNER_KEY, FENCE_KEY})
        assert not world.objects.complaints + world.alarms

    TieredWorld(size=3).run(scenario)


def test_emptied_bucket_folder_that_is_still_listed_is_not_reported_as_unknown():
    async def scenario(world):
        await world.until(lambda: world.alarms)
        assert [alarm.split(": ")[:2] for alarm in world.alarms] == [[strange, "unknown_topic"]]

    world, strange = TieredWorld(size=1), f"{UUID(int=2)}/"
    world.bucket.emptied.add(f"{UUID(int=1)}/")
    world.objects[f"{strange}piece"] = b""
    world.run(scenario)


def test_original_cluster_deletes_nothing_from_the_bucket_after_a_restore_elsewhere():
    async def scenario(world):
        topic_id = await world.topic(**TIERED)
        folder = await uploaded(world)
        before = objects_in(world, folder)
        world.objects[OWNER_KEY] = b'{"cluster_id": "simulated", "generation": 1}'
        world.decide(DeleteTopic(topic_id))
        await asyncio.sleep(10)
        assert objects_in(world, folder) == before and "foreign_prefix" in world.alarms[0]

    TieredWorld(size=3).run(scenario)


@pytest.mark.medium
def test_deleted_topic_is_listed_and_emptied_one_partition_at_a_time():
    async def scenario(world):
        topic_id = await world.topic((1,), (1,), (1,), **TIERED, min_insync_replicas=1)
        await uploaded(world)
        world.objects[f"{topic_id}/stray"] = b""
        for index in range(3):
            world.objects.update({f"{topic_id}/{index}/{number:020d}": b"" for number in range(100)})
        largest = max(len(objects_in(world, world.folder(index))) for index in range(3))
        list_objects, counts = world.bucket.list, []

        async def counted(prefix):
            counts.append(len(found := await list_objects(prefix)))
            return found

        async def folders(prefix):  # The fake's own would call `counted`.
            return sorted({each.key.split("/")[1] for each in await list_objects(prefix)} - {"stray"})

        world.bucket.list = counted
        world.bucket.folders = lambda prefix: folders(prefix) if prefix else asyncio.sleep(0, [])
        world.decide(DeleteTopic(topic_id))
        await world.until(lambda: not objects_in(world, str(topic_id)), 20)
        assert 100 <= max(counts) <= largest and not world.objects.complaints

    TieredWorld(size=1).run(scenario)
