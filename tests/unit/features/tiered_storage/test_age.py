"""How old a backup is said to be: by one node, and from the labels in the bucket."""

from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from rivven.features.tiered_storage.backup.backlog import (
    STEPS_MAX,
    UploadBacklog,
    UploadProgress,
    upload_progress,
)
from rivven.features.tiered_storage.backup.object_format import (
    Contents,
    SnapshotLabel,
    StoreLabel,
    WriterHeartbeat,
)


def look(backlog, now_ms, end, uploaded, in_sync=True):
    return backlog.sample([UploadProgress("orders", end, uploaded, in_sync)], now_ms, 7)


def test_backup_age_is_that_of_the_oldest_record_awaiting_upload():
    backlog = UploadBacklog()
    assert look(backlog, 100, end=5, uploaded=5) == 100
    assert look(backlog, 200, end=8, uploaded=5) == 100
    assert look(backlog, 300, end=9, uploaded=5) == 100
    assert look(backlog, 400, end=9, uploaded=7) == 100
    assert look(backlog, 500, end=9, uploaded=8) == 200
    assert look(backlog, 600, end=9, uploaded=9) == 600


def test_records_not_uploaded_before_a_restart_keep_the_previous_backup_age():
    assert look(UploadBacklog(), 100, end=5, uploaded=0) == 7


def test_backup_age_counts_a_replicas_records_only_once_it_is_in_sync_and_not_from_their_arrival():
    backlog = UploadBacklog()
    look(backlog, 100, end=0, uploaded=0)
    assert look(backlog, 200, end=5, uploaded=0, in_sync=False) == 200
    assert look(backlog, 300, end=5, uploaded=0) == 7


@pytest.mark.parametrize(
    ("may_have_joined", "cluster_ms", "complete_ms"), [(True, 40, 40), (True, 0, 7), (False, 40, 100)]
)
def test_new_replica_dates_records_by_the_other_nodes_unless_its_partition_is_new_too(
    may_have_joined, cluster_ms, complete_ms
):
    backlog, progress = UploadBacklog(), UploadProgress("orders", 5, 0, True, may_have_joined=may_have_joined)
    backlog.sample([], 100, 7, cluster_ms=cluster_ms)
    assert backlog.sample([progress], 200, 7, cluster_ms=190) == complete_ms
    assert backlog.sample([progress._replace(end=8, uploaded=5)], 300, 7) == 200


def test_node_without_a_lease_does_not_trust_that_it_is_in_sync():
    backlog = UploadBacklog()
    look(backlog, 100, end=0, uploaded=0)
    backlog.sample([UploadProgress("orders", 0, 0, True)], 200, 7, leased=False)
    assert look(backlog, 300, end=5, uploaded=0) == 100


def test_follower_that_takes_over_dates_records_from_their_arrival_and_not_from_its_election():
    backlog, part = UploadBacklog(), SimpleNamespace(log=None, start=0, end=5)
    log = SimpleNamespace(key="orders", config=SimpleNamespace(remote_storage_enable=False))

    def sample(now_ms, end, high_watermark):
        partition = SimpleNamespace(log=log, row=None, log_end_offset=end, high_watermark=high_watermark)
        return backlog.sample([upload_progress(partition, part, in_sync=True)], now_ms, 7)

    assert sample(100, end=5, high_watermark=5) == 100
    assert sample(200, end=8, high_watermark=5) == 100  # The leader has acknowledged them, and has died.
    assert sample(300, end=8, high_watermark=8) == 100


def test_truncated_records_do_not_keep_the_backup_old():
    backlog = UploadBacklog()
    look(backlog, 100, end=0, uploaded=0)
    assert look(backlog, 200, end=900, uploaded=0) == 100
    assert look(backlog, 300, end=5, uploaded=0) == 100
    assert look(backlog, 400, end=6, uploaded=5) == 300


def test_backup_age_tracking_stays_bounded_in_a_long_outage_and_never_understates_the_age():
    backlog = UploadBacklog()
    for number in range(3 * STEPS_MAX):
        look(backlog, 100 + number, end=number, uploaded=0)
    assert look(backlog, 1000, end=3 * STEPS_MAX, uploaded=2 * STEPS_MAX) == 100 + STEPS_MAX - 1


def contents(*beats, stores=(1, 2, 3)):
    def label(kind, node, taken_ms=0, **fields):
        return kind(cluster_id="c", generation=0, node=node, taken_ms=taken_ms, **fields)

    empty = {"member": 0, "bootstrap": "", "keks": (), "remote_keys": (), "uploaded": {}}
    return Contents(
        {"metadata": label(SnapshotLabel, 1, index=1)},
        {node: label(StoreLabel, node, **empty) for node in stores},
        {
            node: label(WriterHeartbeat, node, ms, period_ms=1, complete_ms=ms, awaited=awaited)
            for node, ms, awaited in beats
        },
        {},
    )


def test_unresponsive_node_raises_the_backup_age_while_the_others_wait_for_it():
    assert contents((1, 900, (1, 2)), (2, 100, (1, 2))).complete_ms == 100
    assert contents((1, 900, (1,)), (2, 100, (1, 2))).complete_ms == 900


def test_backup_is_incomplete_without_the_heartbeat_or_key_store_of_a_running_node():
    assert contents((1, 900, (1, 2))).complete_ms == 0
    assert contents((1, 900, (1, 2)), (2, 900, (1, 2)), stores=(1,)).complete_ms == 0


def test_stopped_followers_backlog_counts_until_the_last_leaders_have_stopped_too():
    found = contents((1, 100, (1, 2)), (2, 900, (1, 2)))
    found.heartbeats[1] = replace(found.heartbeats[1], stopped=True, led_complete_ms=800)
    assert found.complete_ms == 100
    found.heartbeats[2] = replace(found.heartbeats[2], stopped=True, led_complete_ms=900)
    assert found.complete_ms == 800
    found.heartbeats[2] = replace(
        found.heartbeats[2], complete_ms=90, led_complete_ms=90
    )  # An upload failed.
    assert found.complete_ms == 90
