"""How the history in the heartbeats dates a copy of the backup."""

import asyncio
from types import SimpleNamespace
from uuid import UUID

import pytest
from msgspec import msgpack

from rivven.features.tiered_storage.backup.object_format import Contents, SnapshotLabel, WriterHeartbeat
from rivven.features.tiered_storage.backup.upload_history import (
    VERSIONS_KEPT,
    Histories,
    PartitionHistory,
    UploadHistory,
    Version,
    add_version,
)
from rivven.remote.manifest import ManifestHead

ORDERS = UUID(int=1), 0
CONTENTS = Contents(
    {"": SnapshotLabel(cluster_id="c", generation=0, node=1, taken_ms=50, index=1)}, {}, {}, {}
)
LED = [Version(2, 10, 100), Version(3, 20, 200), Version(4, 20, 300)]


def limit_ms(*nodes, **head):
    histories = [UploadHistory(partitions={ORDERS: PartitionHistory(versions)}) for versions in nodes]
    return Histories(histories, True).limit_ms(CONTENTS, {ORDERS: ManifestHead("", **head)})


@pytest.mark.parametrize(
    ("counter", "end", "wanted"), [(5, 30, None), (4, 20, None), (3, 20, 200), (4, 15, 100), (1, 5, 0)]
)
def test_manifest_is_as_old_as_the_newest_version_that_it_has(counter, end, wanted):
    assert limit_ms(LED, counter=counter, end=end) == wanted


def test_interrupted_restores_do_not_make_a_manifest_newer():
    assert limit_ms(LED, generation=2, counter=5, end=20) == 200


def test_follower_can_show_that_a_manifest_is_old_and_its_leader_dates_it():
    assert limit_ms(LED, [Version(0, 30)], counter=4, end=20) == 300


def test_old_metadata_dates_the_copy():
    history = UploadHistory(metadata=[Version(50, 0, 70), Version(80, 0, 90)])
    assert Histories([history], True).limit_ms(CONTENTS, {}) == 70


def test_thinned_history_is_never_too_late_and_errs_in_proportion_to_the_age():
    versions, count = [], 1_000
    for number in range(1, count + 1):
        add_version(versions, Version(number, number, number * 1_000))
    assert len(versions) == VERSIONS_KEPT
    for age in range(1, count):
        stated_age = count - limit_ms(versions, counter=count - age, end=count - age) // 1_000
        assert age <= stated_age <= 3 * age


def test_backup_is_older_than_its_heartbeats_only_if_its_time_is_earlier():
    beat = WriterHeartbeat(
        cluster_id="c", generation=0, node=1, taken_ms=70, period_ms=1, complete_ms=70, awaited=()
    )
    contents = CONTENTS._replace(stores={"": SimpleNamespace(node=1, generation=0)}, heartbeats={"": beat})
    limits = (None, 0, 69, 70, 71)
    assert [each for each in limits if contents._replace(limit_ms=each).is_older_than_heartbeats] == [0, 69]


async def test_history_of_busy_partitions_has_a_bounded_size_and_lets_other_tasks_run():
    log, history = SimpleNamespace(taken=True), UploadHistory()
    remote = SimpleNamespace(era=0, log=log)
    partitions = [SimpleNamespace(topic_id=ORDERS[0], index=at, row=None, remote=remote) for at in range(100)]
    for number in range(1 << 40, (1 << 40) + 2 * VERSIONS_KEPT):
        log.head = ManifestHead("", counter=number, start=number, end=number)
        other = asyncio.Event()
        asyncio.get_running_loop().call_soon(other.set)
        await history.record(partitions, {ORDERS[0]}, 0, number)
        assert other.is_set()
    assert len(msgpack.encode(history)) < 512 * len(partitions)
    await history.record((), (), 0, number)
    assert not history.partitions


@pytest.mark.parametrize(("serial", "listed", "wanted"), [(50, True, 300), (400, False, 0)])
async def test_deleted_topic_limits_the_time_of_a_snapshot_that_lists_it(serial, listed, wanted):
    history = UploadHistory(300, [Version(50, 0, 300)], {ORDERS: PartitionHistory(list(LED))})
    await history.record((), (), serial, 500, lists_deleted_topics=listed)
    heads = {ORDERS: ManifestHead("", counter=4, end=20)}
    assert Histories([history], True).limit_ms(CONTENTS, heads) == wanted


async def test_topic_that_was_never_recorded_limits_the_time_to_its_creation():
    history = UploadHistory(300, [Version(40, 0, 300)])
    history.note_deletion(ORDERS[0], 300)
    await history.record((), (), 50, 500, lists_deleted_topics=True)
    assert Histories([history], True).limit_ms(CONTENTS, {ORDERS: ManifestHead("")}) == 300
