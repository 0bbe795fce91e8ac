"""What a backup must not lose on simulated nodes: a former folder, and the records before a stop."""

from __future__ import annotations

import asyncio
from contextlib import nullcontext

import pytest

from rivven.cluster.metadata.commands import DeleteTopic
from rivven.errors import RivvenError
from rivven.features.tiered_storage.backup.former_bucket_folders import FormerFolders
from rivven.remote.bucket import NoVerdict
from tests.simulation.tiering.uploads import TIERED, objects_in, uploaded
from tests.simulation.tiering.world import TieredWorld


def refuse_pieces(world):
    """Returns the function that lets them through again."""
    put = world.bucket.put

    async def throttled(key, *more, **conditions):
        if "/0/0" in key:
            raise NoVerdict("slow down")
        return await put(key, *more, **conditions)

    world.bucket.put = throttled
    return lambda: setattr(world.bucket, "put", put)


async def no_quorum(_command):
    raise RivvenError("no quorum")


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
