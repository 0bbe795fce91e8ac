"""Searches by time while a start moves."""

from __future__ import annotations

from rivven.log.reader import LogReader
from rivven.records.batch import Record, build_batch
from tests.simulation.tiering.asking import handle_of
from tests.simulation.tiering.single import SingleWorld


async def uploaded_log(world):
    """Offset 0 is in both tiers, and local retention does not take it yet."""
    await world.topic((1,), remote_storage_enable="true", retention_ms=-1)
    leader = world.leader()
    for _ in range(2):
        leader.log.writer.roll(world.now_ms())
        leader.append_internal(build_batch([Record(0, world.now_ms(), b"", b"")]), world.now_ms())
    await world.until(lambda: leader.remote.noted and leader.remote.end == 1)
    return leader, handle_of(world, leader)


def test_lookup_by_time_finds_a_record_whose_segment_is_deleted_during_the_search(monkeypatch):
    async def scenario(world):
        leader, handle = await uploaded_log(world)
        search = LogReader.offset_for_timestamp

        async def overtaken(reader, *args):
            leader.log.advance_start(1)
            return await search(reader, *args)

        monkeypatch.setattr(LogReader, "offset_for_timestamp", overtaken)
        assert (await handle.offset_for_timestamp(leader, 0, 2))[0] == 0

    SingleWorld(0, backup=False).run(scenario)


def test_lookup_by_time_skips_records_below_the_tiered_log_start_that_are_still_on_disk():
    async def scenario(world):
        leader, handle = await uploaded_log(world)
        world.up[1].tiering.led[leader].retry_at = float("inf")
        await leader.remote.log.advance_start(1)
        assert (await handle.offset_for_timestamp(leader, 0, 2))[0] == leader.log_start_offset

    SingleWorld(0, backup=False).run(scenario)
