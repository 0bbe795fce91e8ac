"""A leader's uploads, retention and sweeps, and what it does when the bucket or another leader interferes."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from itertools import pairwise

import pytest

from rivven.errors import StorageFailed
from rivven.features.tiered_storage.backup.missing_ends import without_missing_end
from rivven.log.aborted_transactions import Aborted
from rivven.log.encryption.frame_runs import decrypt_frame_at
from rivven.log.encryption.sealing import Seal, parse_frame
from rivven.log.retention import delete_records_before
from rivven.log.segment import segment_path
from rivven.records.batch import parse_header
from rivven.remote.bucket import Altered, BucketError, Conflict, Missing, NoVerdict
from rivven.remote.manifest_reader import ManifestReader
from rivven.remote.manifest_writer import Fenced
from rivven.remote.probe import BucketProbe
from rivven.remote.remote_log import LogDiverged, RemoteLog
from rivven.remote.store import CHANGES_MAX, ForeignPrefix, NotWritable, RemoteStore
from rivven.testing.segment_keys import StaticSegmentKeys
from tests.unit.log.harness import NOW, TOPIC, batch_of, broker
from tests.unit.log.transactional import ABORT, COMMIT, data, ending
from tests.unit.remote.tiers import FOLDER, HEAD, tiers

DAY = 24 * 3600
BATCH_BYTES = 371


@pytest.fixture
def t():
    with tiers() as made:
        yield made


def test_segment_data_is_uploaded_when_it_fills_a_bucket_object_or_the_segment_closes(t):
    t.write(2)
    assert not t.remote.due() and t.remote.due(flush=True)
    t.write(11)
    t.upload(flush=False)
    assert [piece.end_offset for piece in t.pieces()] == [2, 4, 6, 8, 10, 12]
    t.upload()
    assert t.uploaded() == t.broker.read_all() and t.remote.size_bytes == 13 * BATCH_BYTES
    assert len(t.remote.head.pages) == 2 and not t.unlisted()


def test_batch_larger_than_the_bucket_object_size_is_uploaded_unsplit(t):
    t.write(2, size=5000)
    t.upload()
    assert t.uploaded() == t.broker.read_all()


def test_only_synced_batches_below_the_last_stable_offset_are_uploaded_with_their_aborted_ranges(t):
    t.broker.commit(data(7, b"no"), data(8, b"open"), data(7, b"never"), ending(7, ABORT))
    t.upload()
    assert t.remote.end == 1
    t.broker.commit(ending(8, COMMIT))
    t.broker.append(data(-1, b"not synced"))
    t.upload()
    first, second = t.pieces()[:2]
    assert second.end_offset == 5
    assert {t.run(t.remote.footer(piece)).aborted for piece in (first, second)} == {(Aborted(0, 3, 7),)}


def test_backup_syncs_records_that_relaxed_flushing_left_unsynced():
    with tiers(flush_messages=1000) as t:
        t.write(2)
        assert t.log.durable_end == 0
        t.upload()
        assert t.remote.end == t.log.durable_end == 2


def test_remote_log_start_offset_is_saved_only_after_the_local_log_is_synced_up_to_it():
    with tiers(flush_messages=1000) as t:
        t.write(2)
        t.run(t.remote.advance_start(2))
        assert t.remote.start == t.log.durable_end == 2


def test_encrypted_frames_are_uploaded_unchanged_and_decrypt_at_their_positions():
    with tiers(keys=StaticSegmentKeys(), encryption_enabled=True) as t:
        t.write(8)
        t.upload()
        opened = []
        for piece in t.pieces():
            stored, at = t.run(t.remote.download(piece))[0], 0
            while at < piece.size:
                size, seal = parse_frame(stored, at)[1], Seal(piece.sealed, t.keys.sealer(piece.sealed))
                opened.append(b"".join(decrypt_frame_at(seal, piece.position + at, stored[at : at + size])))
                at += size
        assert opened == t.broker.read_all()
        assert not any(bytes(100) in content for content in t.bucket.objects.values())


def test_damaged_batch_is_not_uploaded_to_the_bucket(t):
    t.write(2)
    path = t.log.usable().active.data.path
    t.broker.files.open(path, "write").write([b"!"], BATCH_BYTES + 100)
    with pytest.raises(StorageFailed, match="offset 1 is damaged"):
        t.upload()
    assert t.remote.end == 0 and not t.log.online


def test_segment_deleted_while_it_is_read_is_not_uploaded(t):
    t.write(8)
    task = t.broker.loop.create_task(t.remote.upload())
    t.broker.loop.run_until_complete(asyncio.sleep(0))
    t.log.forget(t.log.usable(), t.log.usable().segments[:1])
    assert t.run(asyncio.wait_for(task, None)) is False and not t.unlisted()


@pytest.mark.parametrize("seed", range(3))
def test_lost_bucket_answers_and_late_writes_leave_neither_gap_nor_overlap(t, seed):
    t.bucket._random.seed(seed)
    t.bucket.lose = t.bucket.delay = 0.2
    t.write(20)
    while t.remote.end < 20:
        with suppress(BucketError):
            t.upload()
    t.bucket.lose = t.bucket.delay = 0
    t.bucket.settle()
    assert t.uploaded() == t.broker.read_all()
    assert all(one.end_offset == other.base_offset for one, other in pairwise(t.pieces()))
    assert t.unlisted()
    t.wait(DAY)
    assert t.unlisted()
    t.wait(600)
    assert not t.unlisted() and not t.faults


def test_former_leader_changes_nothing_in_the_bucket_and_does_not_adopt_the_newer_manifest(t):
    t.write(4)
    t.upload()
    later = t.lead(epoch=1)
    t.write(4)
    t.upload(later)
    before = t.bucket.objects[HEAD]
    for attempt in (t.remote.upload(True), t.remote.advance_start(2), t.remote.sweep()):
        with pytest.raises(Fenced):
            t.run(attempt)
    with pytest.raises(Fenced):
        t.lead(epoch=0)
    assert t.bucket.objects[HEAD] == before and t.remote.end == 4 and not t.remote.doomed and not t.faults


def test_former_leaders_bucket_cleanup_deletes_nothing_that_the_new_leader_uploaded(t):
    t.write(2)
    t.upload(t.lead(epoch=1))
    with pytest.raises(Fenced):
        t.run(t.remote.sweep())
    assert not t.remote.doomed


def test_second_bucket_writer_in_the_same_leader_epoch_is_reported(t):
    t.lead()
    with pytest.raises(Fenced):
        t.run(t.remote.rewrite_head())
    assert t.reasons() == {"conflict"}


def test_bucket_that_refuses_every_conditional_write_is_reported(t, monkeypatch):
    async def refuse(*_, **__):
        raise Conflict("412")

    with monkeypatch.context() as patched, pytest.raises(Conflict):
        patched.setattr(t.bucket, "put", refuse)
        t.run((remote := RemoteLog(t.store, t.log, 1, lambda: 0, t.keys)).take_over())
    assert t.reasons() == {"conflict"}
    t.run(remote.take_over())
    assert not t.faults


def test_bucket_alert_clears_after_a_while_if_the_failed_operation_does_not_recur(t):
    t.bucket.down = True
    with pytest.raises(NoVerdict):
        t.run(t.store.delete(["any"]))
    t.bucket.down = False
    for expected in ({"unreachable"}, set()):
        t.clock.ms += 600_000
        t.run(t.store.claim("ours", 0))
        assert t.reasons() == expected


def test_restore_from_the_bucket_fences_the_old_cluster_whatever_its_epoch(t):
    old = t.lead(epoch=9)
    restored = t.new_store(generation=1)
    t.run(ManifestReader(restored, TOPIC, 0, t.keys).raise_generation(1))
    with pytest.raises(Fenced):
        t.run(old.rewrite_head())
    assert t.reasons() == {"foreign_prefix"} and t.lead(store=restored).head.generation == 1
    with pytest.raises(ForeignPrefix, match="restored from this one"):
        t.run(t.store.claim("ours", 0))
    assert not t.store.writable


@pytest.mark.parametrize("mark", [b'{"cluster_id":"theirs","generation":0}', b"", b"\xff", b"[" * 4000])
def test_nothing_is_written_or_deleted_under_another_clusters_bucket_prefix(t, mark):
    t.bucket.objects = {"owner": mark}
    t.bucket.calls.clear()
    store = RemoteStore(t.bucket, t.store.faults, t.clock, lambda: True)
    with pytest.raises(ForeignPrefix, match="nothing is written or deleted there"):
        t.run(store.claim("ours", 0))
    with pytest.raises(NotWritable):
        t.lead(store=store)
    with pytest.raises(NotWritable):
        t.run(store.delete(["owner"]))
    probe = BucketProbe(t.bucket, "bucket", store.faults, t.clock, bytes)
    probe.check_owner = lambda: store.check_owner("ours", 0)
    assert not t.run(probe.probe_once())
    assert t.reasons() == {"foreign_prefix"} and set(t.bucket.calls) == {"get", "list"}


def test_missing_or_outdated_bucket_manifest_is_not_overwritten_once_local_records_are_deleted(t):
    empty = t.bucket.objects[HEAD]
    t.write(8)
    t.upload()
    t.delete_locally(6)
    t.bucket.objects[HEAD] = empty
    with pytest.raises(Missing, match="ends at offset 0, but the local log begins at 6"):
        t.lead(epoch=1)
    with pytest.raises(Altered, match="earlier version"):
        t.run(t.remote.rewrite_head())
    del t.bucket.objects[HEAD]
    with pytest.raises(Missing, match="vanished"):
        t.run(t.remote.rewrite_head())
    with pytest.raises(Missing, match="is missing, but the local log begins at 6"):
        t.lead(epoch=1)
    assert HEAD not in t.bucket.objects and t.faults[HEAD][0] == "missing_object"
    remote = RemoteLog(t.store, t.log, 1, lambda: t.start, t.keys)
    t.run(remote.advance_start(6))  # Deleting the records is the way out.
    t.upload(remote)
    assert (remote.start, remote.end) == (6, 8) and not t.faults


@pytest.mark.parametrize("local_start", [0, 6])
def test_manifest_that_vanishes_before_its_takeover_is_begun_anew_only_if_the_disk_has_all(t, local_start):
    t.write(8)
    t.upload()
    if local_start:
        t.delete_locally(local_start)
    remote = RemoteLog(t.store, t.log, 1, lambda: t.start, t.keys)
    assert t.run(remote.load())
    del t.bucket.objects[HEAD]
    if local_start:
        with pytest.raises(Missing):
            t.run(remote.take_over())
        assert HEAD not in t.bucket.objects and t.faults[HEAD][0] == "missing_object"
    else:
        t.run(remote.take_over())
        assert remote.found_no_head and remote.end == 0
        t.upload(remote)
        assert (remote.start, remote.end) == (0, 8) and not t.faults


def test_log_shorter_than_its_remote_copy_is_not_uploaded_even_after_it_has_grown(t):
    t.write(4)
    t.upload()
    with tiers() as older:
        older.bucket.objects = t.bucket.objects
        older.write(3)
        remote = RemoteLog(older.store, older.log, 0, lambda: 0, older.keys)
        older.write(5, size=10)
        with pytest.raises(LogDiverged):
            older.upload(remote)
        assert not remote.fits() and older.reasons() == {"diverged"}


@pytest.mark.parametrize(("size", "later_ms"), [(300, 1), (299, 0)])
def test_log_that_diverges_from_the_bucket_in_the_same_epoch_is_not_uploaded_after_a_restart(
    t, size, later_ms
):
    t.write(4)
    t.upload()
    with tiers() as copy:
        copy.bucket.objects = t.bucket.objects
        copy.write(3)
        copy.clock.ms += later_ms
        copy.write(5, size)
        with pytest.raises(LogDiverged):
            copy.upload(copy.lead())
        assert copy.reasons() == {"diverged"}
    assert t.lead().fits()


def test_new_remote_log_start_is_saved_first_and_objects_are_deleted_ten_minutes_later(t):
    t.write(20)
    t.upload()
    everything, objects = t.uploaded(), set(t.bucket.objects)
    t.run(t.remote.advance_start(9))
    assert t.lead().start == 9 and t.uploaded() == everything[8:]
    t.wait(599)
    assert objects <= set(t.bucket.objects)
    t.bucket.down = True
    with pytest.raises(NoVerdict):
        t.wait(1)
    t.bucket.down = False
    t.wait(0)
    assert not t.unlisted() and not t.faults


def test_log_start_beyond_the_remote_end_advances_the_remote_end(t):
    t.write(4)
    t.upload()
    t.write(4)
    t.start = 7
    t.delete_locally(7)
    t.upload()
    assert (t.remote.start, t.remote.end) == (7, 8) and t.uploaded() == t.broker.read_all()


def test_tiered_retention_by_size_counts_each_committed_byte_once():
    with tiers(retention_bytes=10 * BATCH_BYTES) as t:
        t.write(9)
        t.upload()
        t.write(2)
        t.run(t.remote.expire())
        assert t.remote.start == 0
        t.write(1)
        t.log.high_watermark = lambda: 11
        t.run(t.remote.expire())
        assert t.remote.start == 0
        t.log.high_watermark = lambda: 12
        t.run(t.remote.expire())
        assert t.remote.start == 2


def test_backup_without_tiering_follows_the_retention_of_its_local_log():
    with tiers(remote_storage_enable=False, retention_bytes=0) as t:
        t.write(4)
        t.upload()
        t.run(t.remote.expire())
        assert t.remote.start == 0
        t.start = 3
        t.delete_locally(3)
        t.run(t.remote.expire())
        assert t.remote.start == 3


def test_remote_time_retention_deletes_entire_objects_and_idle_partitions_make_no_bucket_calls(monkeypatch):
    monkeypatch.setattr("rivven.remote.store.REMEMBERED_BYTES_MAX", 0)
    with tiers(retention_ms=100 * DAY * 1000) as t:
        for _ in range(10):
            t.write(2)
            t.upload()
            t.wait(DAY)
        t.run(t.remote.expire())
        assert [piece.base_offset for piece in t.pieces(0, NOW + 7 * DAY * 1000)] == [14, 16, 18]
        t.bucket.calls.clear()
        for _ in range(91):
            t.run(t.remote.expire())
            t.upload()
            t.wait(DAY)
        assert not t.bucket.calls
        t.run(t.remote.expire())
        assert t.remote.start == 2


def test_lost_manifest_page_is_reported_and_deleting_its_records_resolves_it(t):
    t.write(14)
    t.upload()
    key = t.remote.key(t.remote.head.pages[0])
    del t.bucket.objects[key]
    remote = t.lead(store=(store := t.new_store()))
    before = set(t.bucket.objects)
    for attempt in (remote.piece_at(0), remote.sweep(), remote.advance_start(2)):
        with pytest.raises(Missing):
            t.run(attempt)
    assert store.faults.open[key][0] == "missing_object" and not remote.doomed
    assert set(t.bucket.objects) == before
    t.run(remote.advance_start(6))
    t.wait(DAY, remote)
    t.wait(600, remote)
    assert not store.faults.open and not t.unlisted(remote)


def test_daily_bucket_check_reports_a_lost_object_that_no_consumer_reads(t):
    t.write(2)
    t.upload()
    content = t.bucket.objects.pop(key := t.remote.key(t.pieces()[0]))
    t.wait(DAY)
    assert t.faults[key][0] == "missing_object"
    t.bucket.objects[key] = content
    t.wait(DAY)
    assert not t.faults


def test_bucket_upload_leaves_out_the_byte_ranges_that_log_repair_marked_as_lost(t):
    t.write(8)
    holes = (BATCH_BYTES, 2 * BATCH_BYTES), (5 * BATCH_BYTES, 6 * BATCH_BYTES)
    t.log.usable().segments[0].skip_ranges(holes)
    t.upload()
    assert [piece.end_offset for piece in t.pieces()] == [1, 4, 6, 8]
    assert [parse_header(batch).base_offset for batch in t.uploaded()] == [0, 2, 3, 4, 6, 7]


def test_producer_state_outlives_tiered_segments_even_if_a_crash_lost_a_snapshot(t):
    first = batch_of(bytes(2000), producer_id=7)
    t.broker.commit(first, batch_of(bytes(2000)))
    files = t.broker.stop(clean=False)
    files.remove(segment_path(t.log.path, 1, "snapshot"))
    with broker(files, t.log.config) as again:
        again.run(delete_records_before(again.log, 1))
        again.settle()
    with broker(files, t.log.config) as again:
        assert again.log.usable().producers.check(parse_header(first)).base_offset == 0


def test_every_altered_byte_of_a_bucket_object_is_detected(t):
    t.write(2, size=1)
    t.upload()
    (piece,) = t.pieces()
    key = t.remote.key(piece)
    whole = t.bucket.objects[key]
    flipped = (whole[:at] + bytes([whole[at] ^ 1]) + whole[at + 1 :] for at in range(len(whole)))
    for altered in (*flipped, whole[:-1], whole + b"\0", b""):
        t.bucket.objects[key] = altered
        with pytest.raises(Altered):
            t.run(t.remote.download(piece))
    assert t.faults[key][0] == "altered_object"


def test_bucket_objects_are_replaced_atomically_with_one_manifest_write(t):
    for _ in range(10):
        t.write(1)
        t.upload()
    counter = t.remote.head.counter
    assert t.run(t.remote.replace_from_log())
    assert len(t.pieces()) == 5 and t.remote.head.counter == counter + 1

    async def same(piece, stored):
        return stored, piece.header, piece.position

    old = t.pieces()[1]
    new = t.run(t.remote.reseal(lambda piece: piece == old, same))
    assert t.pieces()[1] == new != old and t.run(t.remote.reseal(lambda piece: piece == old, same)) is None
    t.wait(600)
    assert t.uploaded() == t.broker.read_all() and not t.unlisted()
    assert all(key.startswith(FOLDER) for key in t.bucket.objects.keys() - {"owner"})


def test_concurrent_bucket_calls_are_limited_across_partitions(t):
    logs = [t.broker.open(index) for index in range(1, 2 * CHANGES_MAX)]
    remotes = [RemoteLog(t.store, log, 0, lambda: 0, t.keys) for log in logs]

    async def take_all():
        t.bucket.flowing.clear()
        t.bucket.calls.clear()
        taking = asyncio.gather(*(remote.take_over() for remote in remotes))
        for _ in range(20):
            await asyncio.sleep(0)
        assert t.bucket.calls.total() == CHANGES_MAX
        t.bucket.flowing.set()
        await taking

    t.run(take_all())
    assert all(remote.taken for remote in remotes)


def test_store_without_a_probe_claims_no_prefix(t):
    t.bucket.objects = {}
    with pytest.raises(NotWritable):
        t.run(RemoteStore(t.bucket, t.store.faults, t.clock).claim("ours", 0))
    assert not t.bucket.objects


@pytest.mark.parametrize("is_repair", [False, True])
def test_restore_cannot_shorten_what_was_uploaded_again_after_compaction(t, is_repair):
    def end_without(pieces):
        stored = t.bucket.objects.keys() - set(map(t.remote.key, pieces))
        return t.run(without_missing_end(t.remote, stored)).end

    t.write(4)
    t.upload()
    assert t.run(
        t.remote.upload_again(t.pieces(), compacted=True) if is_repair else t.remote.replace_from_log()
    )
    rewritten_end = t.remote.end
    t.write(1)
    t.upload()
    assert end_without(t.pieces()[-1:]) == rewritten_end < t.remote.end
    assert end_without(t.pieces()[-2:]) == t.remote.end


@pytest.mark.parametrize("is_swept", [False, True])
def test_head_that_is_read_while_its_topic_is_deleted_leaves_no_fault(t, monkeypatch, is_swept):
    get = t.bucket.get

    async def verify_without_key(_stored):
        raise Altered("the manifest is signed with a key that the topic does not have")

    async def get_during_deletion(*arguments):
        t.remote.close()
        monkeypatch.setattr(t.keys, "verify", verify_without_key)
        if is_swept:
            await t.bucket.delete([HEAD])
        return await get(*arguments)

    monkeypatch.setattr(t.bucket, "get", get_during_deletion)
    with pytest.raises(Fenced):
        t.run(t.remote.load())
    assert not t.faults


def test_complete_listing_is_the_only_request_for_the_sizes_of_a_partitions_objects(t):
    t.write(4)
    remote = RemoteLog(t.store, t.log, 0, lambda: 0, t.keys)
    t.upload(remote)
    t.bucket.calls.clear()
    sizes = t.run(remote.stored_sizes())
    assert t.bucket.calls == {"list": 1}
    assert sizes == {
        key: len(data) for key, data in t.bucket.objects.items() if key.startswith(remote.folder)
    }
