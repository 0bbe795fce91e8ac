"""Ordinary situations in which an order must end. Each takes place on idle topics, unless it says so."""

from __future__ import annotations

import asyncio

import pytest

from rivven.cluster.metadata.commands import DeleteTopic, RestoreTopic
from rivven.cluster.metadata.nodes import LEVELS, EnrolNode
from rivven.cluster.metadata.placement import RemoveNode, ReplaceNode
from rivven.features.erasure import eraser
from rivven.records.batch import Record, build_batch, parse_header
from rivven.records.control import Marker
from rivven.testing.files import CrashFiles
from tests.simulation.erasure.world import ErasingWorld, canary
from tests.unit.cluster.markers import write_marker

ERASABLE = {"erasure_enable": "true"}
COMPACTED = {**ERASABLE, "cleanup_policy": "compact,delete", "delete_retention_ms": 1000}
TIERED = {**ERASABLE, "remote_storage_enable": "true", "segment_bytes": 2000, "local_retention_bytes": 0}
OTHER, OWN, LARGE = (b"other", b"stays"), (b"own", canary(1)), (b"large", bytes(6000))


async def filled(world, name="t", **configs):
    topic_id = await world.topic(name=name, **configs)
    for pair in (OWN, OTHER):
        await world.produce(pair, name=name)
    return topic_id


async def completes(world, key, seconds=40):
    assert (await world.ended(key, seconds)).state == "complete"


async def a_compacted_topic_is_trimmed_past_a_match(world):
    """No client sees the match any more, so it gets no tombstone."""
    await filled(world, "c", **COMPACTED)
    key = await world.order(1, "c")
    await world.copy(1, name="c").delete_records(1)
    await world.write_tombstones(key)
    await completes(world, key)
    assert (await world.read(world.copy(2, name="c")))[1] == OTHER


async def a_compacted_topic_has_lost_all_its_closed_segments(world):
    await filled(world, "c", **COMPACTED)
    key = await world.order(2, "c")
    end = world.copy(1, name="c").high_watermark
    await world.whole()
    for node in (1, 2, 3):
        await world.copy(node, name="c").log.close_segments(end)
    await world.produce(OTHER, name="c")
    await world.copy(1, name="c").delete_records(end)
    await completes(world, key)


async def orders_come_faster_than_tombstones_expire(world):
    await world.topic(name="c", **COMPACTED | {"delete_retention_ms": 20_000})
    await world.produce(*((canary(person), b"value") for person in range(9)), name="c")
    for person in range(9):
        await world.write_tombstones(await world.order(person, "c"))
        await asyncio.sleep(3)
    await completes(world, next(iter(world.persons)), 0)


async def compaction_lags(world):
    await filled(world, "c", **COMPACTED, min_compaction_lag_ms=8000)
    await world.write_tombstones(key := await world.order(1, "c"))
    await completes(world, key, 60)


async def an_idle_log_asks_for_one_more_record(world):
    """A marker of the first order's transaction expires before the second order's tombstone."""
    await world.topic(name="c", **COMPACTED)
    leader, append = world.copy(1, name="c"), world.append
    for sequence, person in enumerate((1, 2)):
        records = [Record(0, world.now_ms(), canary(person), b"value", ())]
        built = build_batch(
            records, producer_id=7, producer_epoch=0, base_sequence=sequence, transactional=True
        )
        leader.append(memoryview(built), parse_header(built), world.now_ms())
        await write_marker(leader, 7, 0, Marker(True, 0), world.now_ms())
    # The search only waits for the last write, and makes none.
    world.append = lambda to, *pairs: to.log_end_offset - 1 if b"search" in pairs[0] else append(to, *pairs)
    await world.write_tombstones(key := await world.order(1, "c"))
    await completes(world, key)
    await world.write_tombstones(key := await world.order(2, "c"))
    await world.stays_open(key)
    assert "one more record" in world.problems(key)[1]
    await world.produce(OTHER, name="c")
    await completes(world, key)


async def retention_goes_on_in_the_bucket(world):
    """Each step of retention replaces the manifest's first page."""
    await filled(world, **TIERED)
    for _ in range(60):
        await world.produce(LARGE)
    await world.until(lambda: world.head() and world.head().end > 60)
    key = await world.order(1)
    for start in range(3, 30):
        await world.copy(1).delete_records(start)
        await asyncio.sleep(0.7)
    await completes(world, key, 0)


async def tiering_is_turned_off_and_on(world):
    await filled(world, **TIERED, remote_log_delete_on_disable="true")
    for value in ("false", "true"):
        for pair in (OWN, LARGE, LARGE):
            await world.produce(pair)
        await asyncio.sleep(2)
        key = await world.order(1)
        await world.until(lambda key=key: world.status(key).state == "running")
        world.switch_tiering(value)
        await completes(world, key, 120)


async def the_backup_is_turned_on_or_off(world):
    async def switch():
        world.backup = not world.backup
        for node in world.ids:
            await world.stop(node)
            await world.start(node)
            await world.whole()

    await filled(world, "c", **COMPACTED)
    await filled(world, **ERASABLE)
    await world.produce(OWN)
    await asyncio.sleep(2)
    await switch()
    await world.write_tombstones(key := await world.order(1, "t", "c"))
    if not world.backup:
        await world.stays_open(key)
        assert "turn the backup on again" in str(world.problems(key))
        await switch()
    await completes(world, key)


async def a_topic_is_kept_and_restored_under_another_name(world):
    topic_id = await filled(world, **ERASABLE)
    key = await world.order(1)
    world.decide(DeleteTopic(topic_id, grace_ms=3_600_000))
    await completes(world, key)
    world.decide(RestoreTopic(topic_id, world.image.topics_by_id[topic_id].kept.deleted_ms, "u"))
    await world.whole()
    assert [*(await world.read(world.copy(2, name="u"))).values()] == [OTHER, (b"search", b"search")]


async def a_compacted_topic_is_restored_under_another_name_before_its_tombstones(world):
    """Another topic takes the old name meanwhile, and must keep its record."""
    topic_id = await filled(world, "c", **COMPACTED)
    key = await world.order(1, "c")
    world.decide(DeleteTopic(topic_id, grace_ms=3_600_000))
    await world.stays_open(key)
    await world.topic(name="c", **COMPACTED)
    await world.produce((OWN[0], b"another person"), name="c")
    world.decide(RestoreTopic(topic_id, world.image.topics_by_id[topic_id].kept.deleted_ms, "d"))
    await world.whole()
    await world.stays_open(key, 5)
    await world.write_tombstones(key, "d")
    await completes(world, key)
    assert OTHER in (await world.read(world.copy(2, name="d"))).values()
    assert [*(await world.read(world.copy(2, name="c"))).values()] == [(OWN[0], b"another person")]


async def a_former_leader_returns_with_another_record_at_a_listed_offset(world):
    await world.topic(**ERASABLE)
    world.cut = {(2, 1), (3, 1)}
    world.append(world.copy(1), OTHER)
    await asyncio.sleep(0.1)
    world.kill(1, power=False)
    world.fence(1)
    world.cut = {(1, 2), (1, 3)}
    await world.produce(OWN)
    await world.stays_open(key := await world.order(1), 5)
    await world.start(1)
    await asyncio.sleep(2)
    world.cut = set()
    await completes(world, key)


async def nodes_are_replaced_and_removed(world):
    await filled(world, **ERASABLE, min_insync_replicas=1)
    key = await world.order(1)
    for node, command in (2, ReplaceNode(2)), (3, RemoveNode(3, force=True)):
        await world.stop(node)
        world.decide(command)
        world.disks[node] = CrashFiles()
    world.decide(EnrolNode(2, "a new key", "", LEVELS, approved=True, encrypts=True))
    await world.start(2)
    await completes(world, key)
    assert world.status(key).former_nodes == (2, 3)


@pytest.mark.parametrize("backup", [False, True], ids=["alone", "backed_up"])
@pytest.mark.parametrize(
    "story",
    [
        a_compacted_topic_is_trimmed_past_a_match,
        a_compacted_topic_has_lost_all_its_closed_segments,
        orders_come_faster_than_tombstones_expire,
        compaction_lags,
        an_idle_log_asks_for_one_more_record,
        retention_goes_on_in_the_bucket,
        tiering_is_turned_off_and_on,
        the_backup_is_turned_on_or_off,
        a_topic_is_kept_and_restored_under_another_name,
        a_compacted_topic_is_restored_under_another_name_before_its_tombstones,
        a_former_leader_returns_with_another_record_at_a_listed_offset,
        nodes_are_replaced_and_removed,
    ],
)
@pytest.mark.slow
def test_erasure_order_completes_in_each_scripted_cluster_scenario(story, backup, monkeypatch):
    monkeypatch.setattr(eraser, "TOGETHER_MS", 1000)
    ErasingWorld(size=4, backup=backup).prepare(monkeypatch).run(story)


@pytest.mark.slow
@pytest.mark.parametrize("queued", [True, False])
def test_steady_stream_of_erasure_orders_lets_the_first_one_finish(queued, monkeypatch):
    """Old objects stay for 6 seconds, and a new order is due every 4."""

    async def story(world):
        await filled(world, **ERASABLE)
        keys = []
        for person in range(1, 12):
            keys.append(world.submit(person, await world.plan(person, "t"), 12_000))
            await asyncio.sleep(4)
        assert (world.status(keys[0]).state == "complete") == queued

    monkeypatch.setattr(eraser, "SETTLE_SECONDS", 6)
    if not queued:
        monkeypatch.setattr("rivven.features.erasure.schedule.must_queue", lambda *_: False)
    ErasingWorld(size=4, backup=True).prepare(monkeypatch).run(story)


@pytest.mark.slow
@pytest.mark.parametrize("holds", [True, False])
def test_erasure_order_whose_wait_ended_during_an_outage_is_held_after_the_start(holds, monkeypatch):
    async def story(world):
        await filled(world, **ERASABLE)
        key = world.submit(1, await world.plan(1, "t"), 60_000)
        for node in world.ids:
            await world.stop(node)
        await asyncio.sleep(70)
        await world.start(*world.ids)
        await asyncio.sleep(15)
        assert (world.status(key).state == "waiting") == holds
        await completes(world, key)

    monkeypatch.setattr("rivven.features.erasure.schedule.HOLD_MS_MAX", 20_000 if holds else 0)
    ErasingWorld(size=3).prepare(monkeypatch).run(story)
