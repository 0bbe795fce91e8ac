"""Chosen events for the replicas of a tiered partition. Each fails once its rule is switched off."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import NamedTuple

import msgspec
import pytest

from rivven.cluster.metadata.commands import AlterTopicConfigs, ConfigChange, DeleteTopic, RestoreTopic
from rivven.cluster.metadata.placement import ElectLeaders, PurgeReplicas, Reassign
from rivven.cluster.replication.messages import Part, Position, Restart, Skipped, encode
from rivven.cluster.retention import run_retention
from rivven.cluster.tiering import replica_bootstrap
from rivven.cluster.tiering.remote_log_view import RemotePart
from rivven.errors import StorageFailed
from rivven.log import remote_start
from rivven.log.aborted_transactions import decode_entries
from rivven.log.producer_replay import ProducerReplay
from rivven.log.producer_snapshots import encode_snapshot
from rivven.log.producers import Producers
from rivven.log.retention import delete_expired
from rivven.records.batch import Record, build_batch, parse_header
from rivven.remote.remote_log import RemoteLog
from tests.simulation.tiering.world import TieredWorld
from tests.unit.cluster.markers import write_marker
from tests.unit.log.transactional import ABORT

TIERED = {"remote_storage_enable": "true", "local_retention_bytes": 0, "segment_bytes": 4000}
IDEMPOTENT, TRANSACTIONAL = 7, 8


async def fill(world, count=10):
    """Three of these records fill a segment."""
    for _ in range(count):
        await world.produce((b"", bytes(1200)))


async def send(world, producer, **more):
    """The producer's first batch, once more if it was sent before."""
    record = Record(0, world.now_ms(), b"", b"first")
    batch = memoryview(build_batch([record], producer_id=producer, producer_epoch=0, base_sequence=0, **more))
    appended = world.leader().append(batch, parse_header(batch), world.now_ms())
    await world.leader().wait_committed(appended.last_offset)
    return appended


async def move(world, *replicas):
    """Give the partition these replicas, and let the first lead."""
    partition = world.image.topics["t"].topic_id, 0
    world.decide(Reassign(((partition, replicas),)))
    await world.until(lambda: world.row().replicas == replicas)
    await world.whole()
    world.decide(ElectLeaders((partition,)))
    await world.until(lambda: world.leader() is not None and world.row().leader == replicas[0])


async def on_disk_from(world, offset, *nodes):
    try:
        await world.until(lambda: all(world.copy(node).local_start_offset == offset for node in nodes))
    except AssertionError as timeout:
        raise AssertionError(f"not every disk begins at offset {offset}") from timeout


def local_starts(world):
    return [world.copy(node).local_start_offset for node in (1, 2, 3)]


async def a_new_replica_skips_the_remote_part_with_its_producers_and_epochs(world, tiered_at_first=True):
    """The leader still has every segment. Without `tiered_at_first`, it lacks the boundary's snapshot."""
    await world.topic(remote_storage_enable=str(tiered_at_first).lower(), segment_bytes=4000)
    first = await send(world, IDEMPOTENT)
    await move(world, 2, 1, 3)
    await fill(world, 4)
    opened = await send(world, TRANSACTIONAL, transactional=True)
    await fill(world, 3)
    await write_marker(world.leader(), TRANSACTIONAL, 0, ABORT, world.now_ms())
    await send(world, 9, transactional=True)  # It stays open, so nothing behind it is uploaded.
    await fill(world, 12)
    world.decide(AlterTopicConfigs("t", (ConfigChange("remote.storage.enable", 0, "true"),)))
    await world.until(lambda: world.head() and world.head().end > opened.base_offset)
    await move(world, 4, 2, 1)
    new, old = world.copy(4), world.copy(2)
    assert new.log_start_offset == 0 < opened.base_offset
    assert opened.base_offset < new.local_start_offset <= world.head().end, "the remote part was not skipped"
    assert new.log.usable().epochs.entries == old.log.usable().epochs.entries
    assert new.last_stable_offset == old.last_stable_offset == 10
    aborted = decode_entries(await new.log.aborted_entries(new.local_start_offset, new.log_end_offset))
    known = [(each.first_offset, each.producer_id) for each in aborted]
    assert known == [(opened.base_offset, TRANSACTIONAL)], "the transaction across the boundary is unknown"
    assert await send(world, IDEMPOTENT) == first._replace(duplicate=True)


async def a_boundary_from_before_tiering_has_its_producers_too(world):
    await a_new_replica_skips_the_remote_part_with_its_producers_and_epochs(world, tiered_at_first=False)


async def followers_delete_what_is_uploaded_and_nothing_else(world):
    await world.topic(**TIERED)
    await fill(world)
    await on_disk_from(world, 9, 1, 2, 3)
    world.bucket.down = True
    await fill(world)
    await move(world, 2, 1, 3)
    await asyncio.sleep(2)
    assert local_starts(world) == [9] * 3, "records were deleted before their upload"
    world.bucket.down = False
    await on_disk_from(world, 18, 1, 2, 3)


async def a_full_disk_deletes_nothing_that_is_not_uploaded(world):
    await world.topic(**TIERED, retention_bytes=0)
    world.bucket.down = True
    await fill(world)
    for node in (1, 2, 3):
        process = world.up[node]
        process.directory._context.accepting = False
        process.tasks.spawn(run_retention(process.replicas, process.directory, world, 300), "retention")
        await delete_expired(world.copy(node).log, world.now_ms())
    await asyncio.sleep(3)
    assert local_starts(world) == [0] * 3, "records were deleted before their upload"


async def every_replica_knows_the_start_without_the_bucket(world):
    await world.topic(**TIERED)
    await fill(world)
    await on_disk_from(world, 9, 1, 2, 3)
    assert await world.leader().delete_records(2) == 2
    async with asyncio.timeout(5):
        await world.leader().wait_log_start(2)
    world.bucket.down = True
    for node in (1, 2, 3):
        world.kill(node)
    await world.start(1, 2, 3)
    await world.whole()
    starts = [world.copy(node).log_start_offset for node in (1, 2, 3)]
    assert starts == [2] * 3, "the log's start was forgotten"
    with pytest.raises(StorageFailed):
        await world.leader().delete_records(10)
    assert world.leader().local_start_offset == 9


async def overthrow(world, behind):
    """Node `behind` is the only one left, and is elected while the bucket is down."""
    world.bucket.down = True
    for node in set(world.up) - {behind}:
        world.kill(node)
        world.fence(node)
    await world.start(behind)
    world.decide(ElectLeaders(((world.image.topics["t"].topic_id, 0),), unclean=True))
    await asyncio.sleep(2)
    assert world.row().leader == behind
    assert world.leader() is None, "it leads before it has seen the bucket"
    world.bucket.down = False
    await world.until(world.leader, 20)
    copy = world.leader()
    assert copy.log_start_offset == 0
    assert copy.local_start_offset == world.head().end, "the leader does not begin at the remote end"
    assert copy.log_end_offset == world.head().end
    await fill(world, 4)
    await world.start(1, 2, 3)
    await world.whole()
    await world.until(lambda: world.head().end >= copy.log_end_offset - 3)


async def an_unclean_leader_with_a_shorter_log_begins_at_the_remote_end(world):
    await world.topic(**TIERED, min_insync_replicas=1)
    await fill(world, 2)
    await world.stop(3)
    await fill(world, 8)
    await world.until(lambda: world.head().end == 9)
    await overthrow(world, 3)


async def an_unclean_leader_with_another_history_begins_at_the_remote_end(world):
    await world.topic(**TIERED, min_insync_replicas=1)
    await fill(world, 2)
    world.cut = {(2, 1), (3, 1)}
    await asyncio.sleep(3)  # The fetches that were parked have ended.
    for _ in range(20):
        world.append(world.copy(1), (b"", b"never committed"))
    await world.copy(1).log.writer.flush()
    await world.stop(1)
    world.cut = set()
    await fill(world, 8)
    await world.until(lambda: world.head().end == 9)
    await overthrow(world, 1)


async def a_vanished_head_stops_uploads_until_its_records_are_deleted(world):
    await world.topic(**TIERED)
    await fill(world)
    await on_disk_from(world, 9, 1, 2, 3)
    world.bucket.objects = {}
    await move(world, 2, 1, 3)
    await fill(world)
    await asyncio.sleep(2)
    assert any("the manifest's head is missing" in alarm for alarm in world.alarms), "no alarm for the head"
    assert (world.leader().log_start_offset, world.leader().local_start_offset) == (0, 9)
    assert await world.leader().delete_records(9) == 9
    await world.until(lambda: world.leader().local_start_offset == 18, 30)
    assert not world.up[2].store.faults.open


async def the_last_copy_stays_once_the_head_is_missed(world):
    await world.topic(remote_storage_enable="true", segment_bytes=4000)
    await fill(world)
    await world.until(lambda: all(world.copy(node).remote.end == 9 for node in (1, 2, 3)))
    world.bucket.objects = {}
    await fill(world)
    await world.until(lambda: world.alarms)
    await asyncio.sleep(0.5)
    world.decide(AlterTopicConfigs("t", (ConfigChange("local.retention.bytes", 0, "0"),)))
    await asyncio.sleep(3)
    assert local_starts(world) == [0] * 3, "the last copy was deleted"


async def the_last_copy_stays_once_its_piece_is_missed(world):
    await world.topic(remote_storage_enable="true", segment_bytes=4000)
    await fill(world)
    await world.until(lambda: all(world.copy(node).remote.end == 9 for node in (1, 2, 3)))
    remote = world.leader().remote.log
    dict.pop(world.objects, remote.key(await remote.piece_at(3)))
    await remote.sweep()
    await asyncio.sleep(2)
    world.decide(AlterTopicConfigs("t", (ConfigChange("local.retention.bytes", 0, "0"),)))
    await asyncio.sleep(3)
    assert local_starts(world) == [3] * 3, "the last copy was deleted"
    await world.leader().delete_records(6)
    await on_disk_from(world, 9, 1, 2, 3)


async def a_replica_that_began_later_keeps_what_its_leader_has_uploaded_anew(world):
    await world.topic(remote_storage_enable="true", remote_log_delete_on_disable="true", segment_bytes=4000)
    await fill(world)
    await world.until(lambda: world.head() and world.head().end == 9)
    await move(world, 1, 2, 4)
    world.switch_tiering("false")
    await world.until(lambda: world.copy(4).log_start_offset == 9)
    world.switch_tiering("true")
    await world.until(lambda: world.head() and world.head().end == 9)
    await asyncio.sleep(2)
    await move(world, 4, 1, 2)
    await asyncio.sleep(2)
    assert world.head().start == world.leader().log_start_offset == 0, "uploaded records were given up"


async def _no_producers(_log, _boundary):
    return encode_snapshot(Producers(1))


class Rule(NamedTuple):
    """A scenario, the patch that switches its rule off, and how the scenario's failure then begins."""

    scenario: Callable
    owner: object
    attribute: str
    replacement: object
    failure: str


NOTHING = lambda *_, **__: None  # noqa: E731
RULES = [
    Rule(
        a_new_replica_skips_the_remote_part_with_its_producers_and_epochs,
        RemotePart,
        "bootstrap_offset",
        NOTHING,
        "the remote part was not skipped",
    ),
    Rule(
        a_new_replica_skips_the_remote_part_with_its_producers_and_epochs,
        replica_bootstrap,
        "producer_snapshot_at",
        _no_producers,
        "the transaction across the boundary is unknown",
    ),
    Rule(
        a_boundary_from_before_tiering_has_its_producers_too,
        ProducerReplay,
        "run",
        NOTHING,
        "the transaction across the boundary is unknown",
    ),
    Rule(
        followers_delete_what_is_uploaded_and_nothing_else,
        RemotePart,
        "learn_end",
        NOTHING,
        "not every disk begins at offset 9",
    ),
    Rule(
        followers_delete_what_is_uploaded_and_nothing_else,
        RemotePart,
        "end",
        property(lambda _: 1 << 40),
        "records were deleted before their upload",
    ),
    Rule(
        a_full_disk_deletes_nothing_that_is_not_uploaded,
        RemotePart,
        "trusted_end",
        property(lambda _: 1 << 40),
        "records were deleted before their upload",
    ),
    Rule(
        every_replica_knows_the_start_without_the_bucket,
        remote_start,
        "save",
        NOTHING,
        "the log's start was forgotten",
    ),
    Rule(
        an_unclean_leader_with_a_shorter_log_begins_at_the_remote_end,
        RemotePart,
        "must_check",
        NOTHING,
        "it leads before it has seen the bucket",
    ),
    Rule(
        an_unclean_leader_with_another_history_begins_at_the_remote_end,
        RemoteLog,
        "fits",
        lambda _: True,
        "the leader does not begin at the remote end",
    ),
    Rule(
        a_vanished_head_stops_uploads_until_its_records_are_deleted,
        RemoteLog,
        "_check",
        NOTHING,
        "no alarm for the head",
    ),
    Rule(
        the_last_copy_stays_once_the_head_is_missed,
        RemotePart,
        "trusted_end",
        RemotePart.end,
        "the last copy was deleted",
    ),
    Rule(
        the_last_copy_stays_once_its_piece_is_missed,
        RemoteLog,
        "first_missing_offset",
        NOTHING,
        "the last copy was deleted",
    ),
    Rule(
        a_replica_that_began_later_keeps_what_its_leader_has_uploaded_anew,
        RemotePart,
        "lacks",
        NOTHING,
        "uploaded records were given up",
    ),
]


@pytest.mark.medium
@pytest.mark.parametrize("scenario", dict.fromkeys(rule.scenario for rule in RULES))
def test_tiered_replica_scenarios_pass_with_all_safety_rules_enabled(scenario):
    TieredWorld().run(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("rule", RULES, ids=lambda rule: rule.attribute)
def test_tiered_replica_scenario_fails_with_its_safety_rule_disabled(rule, monkeypatch):
    monkeypatch.setattr(rule.owner, rule.attribute, rule.replacement)
    with pytest.raises(AssertionError, match=f"^{rule.failure}"):
        TieredWorld().run(rule.scenario)


@pytest.mark.slow
@pytest.mark.parametrize("first", [1, *(pytest.param(at, marks=pytest.mark.nightly) for at in range(2, 9))])
def test_new_replica_skipping_to_the_remote_end_survives_a_power_cut_at_each_step(first):
    async def scenario(world):
        await world.topic(**TIERED)
        sent = await send(world, IDEMPOTENT)
        await fill(world)
        await world.until(lambda: world.leader().local_start_offset > 0)
        world.up[4].power_left = operations
        world.decide(Reassign((((world.image.topics["t"].topic_id, 0), (4, 1, 2)),)))
        await asyncio.sleep(2)
        if 4 in world.up:
            world.kill(4)
        await world.start(4)
        await move(world, 4, 1, 2)
        assert world.leader().log_start_offset == 0 < world.leader().local_start_offset
        assert await send(world, IDEMPOTENT) == sent._replace(duplicate=True)

    for operations in range(first, 80, 8):
        TieredWorld(operations).run(scenario)


@pytest.mark.medium
def test_tiered_topic_without_a_cleanup_policy_frees_local_disk_but_keeps_all_records():
    async def scenario(world):
        await world.topic(**TIERED, cleanup_policy="", retention_bytes=0)
        await fill(world)
        await world.until(lambda: all(world.copy(node).local_start_offset >= 9 for node in (1, 2, 3)))
        await asyncio.sleep(2)
        assert world.leader().log_start_offset == 0

    async def never_uploaded(world):
        await world.topic(**TIERED, cleanup_policy="", retention_bytes=0, remote_log_copy_disable="true")
        await fill(world)
        await asyncio.sleep(2)
        assert world.leader().log_start_offset == 0

    TieredWorld().run(scenario)
    TieredWorld().run(never_uploaded)


def test_older_node_ignores_the_tiering_fields_of_replication_messages():
    def earlier(kind, added):
        fields = [(name, object, None) for name in kind.__struct_fields__[:-added]]
        return msgspec.defstruct("Earlier", fields, array_like=True)

    for message, added in (
        (Position(b"p", 1, 2, 3, 4, 5, 6, remote_end=7), 1),
        (Part(b"p", 1, 2, 3, 4, remote_end=5, era=6), 2),
        (Restart(1, [], 2, Skipped(0, 0, b"")), 1),
    ):
        read = msgspec.msgpack.decode(encode(message), type=earlier(type(message), added))
        back = msgspec.msgpack.decode(encode(read), type=type(message))
        assert msgspec.structs.astuple(back)[:-added] == msgspec.structs.astuple(message)[:-added]
        assert not any(msgspec.structs.astuple(back)[-added:])


@pytest.mark.medium
def test_purging_one_replica_of_a_soft_deleted_topic_deletes_nothing_from_the_bucket():
    async def scenario(world):
        topic_id = await world.topic(**TIERED)
        await fill(world)
        await on_disk_from(world, 9, 1, 2, 3)
        objects = set(world.objects)
        world.decide(DeleteTopic(topic_id, grace_ms=10**9))
        deleted_ms = world.image.topics_by_id[topic_id].kept.deleted_ms
        assert world.decide(PurgeReplicas(topic_id, deleted_ms, 1)) == [0]
        await world.until(lambda: not world.disks[1].list("/data/partitions"))
        await asyncio.sleep(5)
        world.decide(RestoreTopic(topic_id, deleted_ms, "t"))
        await world.whole()
        await move(world, 1, 2, 3)
        copy = world.copy(1)
        assert (copy.log_start_offset, copy.local_start_offset, copy.high_watermark) == (0, 9, 10)
        assert objects and objects <= set(world.objects) and not world.alarms

    TieredWorld().run(scenario)
