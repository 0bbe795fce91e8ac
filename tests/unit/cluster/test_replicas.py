"""What is hosted follows the committed metadata: created, grown, reconfigured, deleted, replaced."""

import logging
from collections.abc import Mapping
from dataclasses import replace
from uuid import UUID, uuid4

import pytest

from rivven.cluster.metadata.topic_names import soft_deleted_name
from rivven.config.broker_settings import topic_defaults
from rivven.errors import ErrorCode, RivvenError
from rivven.log.encryption.sealing import KeyUnavailable, Sealer, SegmentHeader
from rivven.testing.files import Fault
from tests.unit.cluster.data_plane import DataPlane, Image, View, append


async def test_replica_manager_finds_its_partitions_by_topic_name_and_index(plane: DataPlane) -> None:
    await plane.topic("t", 3)
    await plane.topic("inner", internal=True)
    replicas = plane.replicas
    assert [repr(partition) for partition in replicas.partitions_of("t")] == [
        f"Partition(t-{n})" for n in range(3)
    ]
    assert replicas.partition("t", 2) is replicas.partitions_of("t")[2]
    assert replicas.partition("t", 3) is replicas.partition("t", -1) is replicas.partition("u", 0) is None
    assert replicas.partitions_of("u") == []
    assert (replicas.is_internal("inner"), replicas.is_internal("t"), replicas.is_internal("u")) == (
        True,
        False,
        False,
    )
    assert len(replicas) == len(list(replicas)) == 4


async def test_hosted_partitions_follow_the_metadata_image(plane: DataPlane) -> None:
    first, second = View("first"), View("second", 2)
    await plane.run(plane.replicas.sync_with(Image({"first": first, "second": second})))
    kept = plane.replicas.partition("second", 1)
    version = plane.replicas.version
    grown = replace(second, partitions=3, version=2, configs={"retention.ms": "5"})
    await plane.run(plane.replicas.sync_with(Image({"second": grown})))
    assert plane.replicas.partition("first", 0) is None
    assert plane.replicas.partition("second", 1) is kept
    assert [partition.log.config.retention_ms for partition in plane.replicas.partitions_of("second")] == [
        5,
        5,
        5,
    ]
    assert plane.replicas.version > version, "caches must notice"


async def test_a_recreated_topic_starts_empty(plane: DataPlane) -> None:
    old = View("t")
    await plane.run(plane.replicas.sync_with(Image({"t": old})))
    before = plane.replicas.partition("t", 0)
    assert before is not None
    append(before, b"old")
    await plane.settle()
    await plane.run(plane.replicas.sync_with(Image({"t": replace(old, topic_id=uuid4())})))
    after = plane.replicas.partition("t", 0)
    assert after is not None
    assert after is not before
    assert (after.high_watermark, before.deleted) == (0, True)


async def test_soft_deleted_topic_is_hidden_at_once_and_has_no_retention(plane: DataPlane) -> None:
    old, replicas = await plane.topic("t", retention_ms="5"), plane.replicas
    partition, kept = (
        replicas.leader("t", 0),
        replace(old, name=soft_deleted_name("t", old.topic_id), version=2),
    )
    replicas.observe(Image({kept.name: kept, "t": (successor := View("t", version=3))}, version=1000))
    await plane.run(replicas.ensure(successor))  # It comes first, and must not take the other for deleted.
    assert replicas.leader(kept.name, 0, soft_deleted=True) is partition is not replicas.leader("t", 0)
    assert (partition.deleted, partition.log.config.retention_ms) == (False, -1)
    with pytest.raises(RivvenError):
        replicas.readable(kept.name, 0)
    replicas.observe(Image({"u": replace(old, name="u", version=4)}, version=1001))
    replicas.follow_name(old.topic_id)
    assert replicas.leader("u", 0).log.config.retention_ms == 5


async def test_new_broker_defaults_reach_topics_that_do_not_override_them(plane: DataPlane) -> None:
    plain = await plane.topic("plain")
    own = await plane.topic("own", retention_ms="7")
    image = Image({"plain": plain, "own": own})
    await plane.replicas.reconfigure_all(topic_defaults({"log.retention.ms": 99}), image)
    found = {replica.topic_name: replica.log.config.retention_ms for replica in plane.replicas}
    assert found == {"plain": 99, "own": 7}


async def test_stale_topic_metadata_does_not_undo_newer_settings_or_partitions(plane: DataPlane) -> None:
    """Or a topic that was switched off and on again could go on in plain."""
    first = await plane.topic("t")
    newest = replace(first, partitions=2, version=3, configs={"retention.ms": "3"})
    await plane.run(plane.replicas.ensure(newest))
    late = replace(first, version=2, configs={"retention.ms": "2"})
    await plane.run(plane.replicas.ensure(late))
    await plane.run(plane.replicas.sync_with(Image({"t": late})))
    assert [partition.log.config.retention_ms for partition in plane.replicas.partitions_of("t")] == [3, 3]


async def test_late_metadata_of_a_deleted_topic_does_not_replace_its_successor(plane: DataPlane) -> None:
    new = View("t", version=3)
    await plane.run(plane.replicas.ensure(new))
    await plane.run(plane.replicas.ensure(View("t", version=1)))
    assert [partition.topic_id for partition in plane.replicas] == [new.topic_id]


async def test_metadata_change_updates_replicas_only_of_its_own_topics_and_of_earlier_failed_ones(
    plane: DataPlane,
) -> None:
    named, broken, other = View("named"), View("broken"), View("other")
    image = Image({"named": named, "broken": broken, "other": other})
    plane.files.faults.append(Fault("make_directory", path=str(broken.topic_id)))
    await plane.run(plane.replicas.sync_with(image, [broken.topic_id]))
    await plane.run(plane.replicas.ensure(View("deleted meanwhile")))
    await plane.run(plane.replicas.sync_with(image, [named.topic_id]))
    assert {partition.topic_name for partition in plane.replicas} == {"named", "broken"}


async def test_topic_that_cannot_be_created_on_disk_does_not_affect_other_topics(
    plane: DataPlane, caplog: pytest.LogCaptureFixture
) -> None:
    broken, fine = View("broken"), View("fine")
    plane.files.faults.append(Fault("make_directory", path=str(broken.topic_id)))
    with pytest.raises(RivvenError) as caught:
        await plane.run(plane.replicas.ensure(broken))
    assert caught.value.code is ErrorCode.KAFKA_STORAGE_ERROR
    plane.files.faults.append(Fault("make_directory", path=str(broken.topic_id)))
    with caplog.at_level(logging.ERROR):
        await plane.run(plane.replicas.sync_with(Image({"broken": broken, "fine": fine})))
    assert "broken" in caplog.text
    assert plane.replicas.partition("broken", 0) is None


# -- keys ----------------------------------------------------------------------------------------------------


class RecordedKeys:
    """Implements `TopicKeys` without any key: what was asked, in order, and what stood on the disk then."""

    def __init__(self) -> None:
        self.asked: list[tuple[str, object]] = []
        self.plane: DataPlane

    async def prepare(self, topics: Mapping[UUID, str | None]) -> None:
        self.asked.append(("prepare", dict(topics)))
        hosted = {replica.topic_id for replica in self.plane.replicas}
        self.asked += [("was hosted", topic_id) for topic_id in topics if topic_id in hosted]

    async def forget(self, topic_id: UUID) -> None:
        names = self.plane.files.list("/data/partitions")
        assert not any(name.startswith(str(topic_id)) and "deleted" not in name for name in names)
        self.asked.append(("forget", topic_id))

    def create(self, topic_id: UUID, partition: int) -> tuple[SegmentHeader, Sealer]:
        raise KeyUnavailable("there is none")

    def sealer(self, header: SegmentHeader) -> Sealer:
        raise KeyUnavailable("there is none")


@pytest.fixture
def keyed() -> tuple[DataPlane, RecordedKeys]:
    keys = RecordedKeys()
    plane = DataPlane(keys)
    keys.plane = plane
    return plane, keys


async def test_topic_keys_are_prepared_before_partitions_open_and_all_at_once_at_start(
    keyed: tuple[DataPlane, RecordedKeys],
) -> None:
    plane, keys = keyed
    plain, sealed = View("plain"), View("sealed", 2, {"encryption.enabled": "true"})
    own = View("own", configs={"encryption.enabled": "true", "encryption.key": "theirs"})
    image = Image({item.name: item for item in (plain, sealed, own)})
    await plane.run(plane.replicas.sync_with(image))
    wanted = {plain.topic_id: None, sealed.topic_id: "", own.topic_id: "theirs"}
    assert keys.asked == [("prepare", wanted)]
    await plane.run(plane.replicas.sync_with(image))
    assert len(keys.asked) == 1, "nothing changed"


async def test_keys_of_a_newly_encrypted_topic_are_prepared_before_its_logs_are_reconfigured(
    keyed: tuple[DataPlane, RecordedKeys],
) -> None:
    plane, keys = keyed
    topic = await plane.topic("t")
    keys.asked.clear()
    changed = replace(topic, version=2, configs={"encryption.enabled": "true"})
    await plane.run(plane.replicas.ensure(changed))
    assert keys.asked == [("prepare", {topic.topic_id: ""}), ("was hosted", topic.topic_id)]


async def test_topic_keys_are_destroyed_once_the_partitions_are_deleted(
    keyed: tuple[DataPlane, RecordedKeys],
) -> None:
    plane, keys = keyed
    topic = await plane.topic("t", 3)
    await plane.run(plane.replicas.sync_with(Image({})))
    assert keys.asked[-1] == ("forget", topic.topic_id)


async def test_keys_of_partitions_that_could_not_be_removed_are_kept_for_the_next_start(
    keyed: tuple[DataPlane, RecordedKeys], caplog: pytest.LogCaptureFixture
) -> None:
    plane, keys = keyed
    topic = await plane.topic("t")
    plane.files.faults.append(Fault("rename", path=str(topic.topic_id)))
    with caplog.at_level(logging.ERROR):
        await plane.run(plane.replicas.sync_with(Image({})))
    assert "cannot delete t-0" in caplog.text
    assert ("forget", topic.topic_id) not in keys.asked
