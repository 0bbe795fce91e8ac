"""An offset belongs to the id of its topic: in its record, when a shard is loaded, and in a restore."""

from uuid import UUID

import pytest
from msgspec.structs import replace

from rivven.cluster.metadata.image import MetadataImage
from rivven.cluster.metadata.topics import TopicCreated
from rivven.features.tiered_storage.backup.group_positions import GroupPositions, RestoredPartition
from rivven.groups import stored_records
from rivven.groups.commands import CommitOffsets, MatchTopicIds, OffsetToCommit
from rivven.groups.events import OffsetRemoved
from rivven.groups.groups import GroupMachine
from rivven.groups.settings import GroupSettings
from rivven.records.batch import build_batch, parse_header
from rivven.records.control import Marker
from rivven.records.record import Record
from rivven.shards.transactional_records import ProducerEpoch, TransactionEnded
from tests.unit.moments import at

OLD, NEW = UUID(int=1), UUID(int=2)
PRODUCER = ProducerEpoch(7, 0)


class Shard:
    """Its events pass through their records. Without a `topic_id` it commits as older versions did."""

    def __init__(self):
        self.image = MetadataImage()
        self.machine = GroupMachine(GroupSettings(), lambda: self.image)

    def run(self, command, topic_id):
        self.image = MetadataImage()
        if topic_id:
            self.image.apply(TopicCreated("orders", topic_id, 1, {}, False))
        events = self.machine.decide(command, 1, at(1000)).events
        for event in events:
            self.machine.apply(stored_records.decode(stored_records.encode(event)))
        return events

    def commit(self, topic_id, offset=100, **more):
        return self.run(
            CommitOffsets("billing", (OffsetToCommit("orders", 0, offset, -1, ""),), **more), topic_id
        )

    def load(self, topic_id):
        return self.run(MatchTopicIds(("billing",)), topic_id)

    def finish(self):
        self.run(TransactionEnded(PRODUCER, Marker(True, 0)), None)
        return self.machine.offsets_of("billing").get("orders", {}).get(0)


@pytest.mark.parametrize("more", [{}, {"retention_ms": 5000}, {"producer": PRODUCER}])
def test_loading_group_offsets_drops_those_of_a_deleted_topic_with_the_same_name(more):
    shard = Shard()
    shard.commit(OLD, **more)
    assert shard.load(OLD) == ()
    assert shard.load(NEW) == (OffsetRemoved("billing", "orders", 0),)
    assert shard.finish() is None


@pytest.mark.parametrize("namesake", [False, True])
def test_loading_group_offsets_maps_them_to_the_topic_name_in_an_older_restored_metadata_snapshot(namesake):
    """The topic `bills` was restored as `orders` after the last snapshot of the metadata."""
    shard = Shard()
    [stored] = shard.commit(OLD)
    shard.image = MetadataImage()
    shard.image.apply(TopicCreated("bills", OLD, 1, {}, False))
    if namesake:
        shard.image.apply(TopicCreated("orders", NEW, 1, {}, False))
    for event in shard.machine.decide(MatchTopicIds(("billing",)), 1, at(1000)).events:
        shard.machine.apply(event)
    assert shard.machine.offsets_of("billing") == {"bills": {0: stored.committed}}


def test_group_offset_stored_by_an_older_version_gets_its_topic_id_once_and_keeps_its_timestamp():
    shard = Shard()
    [stored] = shard.commit(None, principal="User:ann")
    assert len(shard.load(OLD)) == 1 and shard.load(OLD) == ()
    assert shard.finish() == replace(stored.committed, topic_id=OLD)


@pytest.mark.parametrize("earlier, pending", [(None, None), (None, NEW), (OLD, NEW)])
def test_offsets_load_keeps_the_offset_of_an_open_transaction(earlier, pending):
    shard = Shard()
    shard.commit(earlier)
    shard.commit(pending, 5, producer=PRODUCER)
    assert shard.load(NEW) == () and shard.finish().offset == 5


@pytest.mark.parametrize("topic_id, offset", [(OLD, None), (NEW, 60), (None, 60)])
def test_topic_restore_removes_an_offset_of_another_topic_id_and_caps_the_others(topic_id, offset):
    [event] = Shard().commit(topic_id)
    headers = (("topic_id", topic_id.bytes),) if topic_id else ()
    orders = RestoredPartition("orders", NEW, 0, 60)
    offsets = GroupPositions(2000, lambda topic, _index: {"orders": orders, NEW: orders}.get(topic), {})
    records = [Record(0, 1000, *stored_records.encode(event), headers)]
    offsets.history.follow(parse_header(build_batch(records)), records)
    offsets.correct(3000)
    [record] = offsets.corrections.values()
    restored = stored_records.decode(stored_records.JournalRecord(record.key, record.value))
    assert (None if record.value is None else restored.committed.offset) == offset
    assert record.headers == headers
