"""A start after a crash reads only what follows the resume point, and is as exact as one that reads all."""

import errno
import logging
import random
import struct
from dataclasses import replace
from itertools import product

import pytest

from rivven.config.topic_settings import TopicConfig
from rivven.errors import StorageFailed
from rivven.log import framed_file, recovery, resume_point, resume_saver
from rivven.log.context import LogLimits
from rivven.log.encryption.sealing import FRAME_OVERHEAD_BYTES
from rivven.log.offline.verify import verify
from rivven.log.producer_replay import ProducerReplay
from rivven.log.resume_point import RESUME_NAME, UNFINISHED_NAME
from rivven.remote.piece_buffers import PieceBuffers
from rivven.remote.upload_source import read_next_piece
from rivven.testing.files import Fault, PowerCut
from rivven.testing.segment_keys import StaticSegmentKeys
from tests.unit.log.harness import DIRECTORY, NOW, ROOT, batch_of, broker, checker_of
from tests.unit.log.resuming import BATCHES, SEGMENT, SIZE, fill, idle, killed
from tests.unit.log.transactional import ABORT, COMMIT, data, ending, read_committed

POINT = f"{DIRECTORY}/{RESUME_NAME}"


@pytest.fixture
def work(monkeypatch):
    """The offsets of the batches that recoveries have checked, and have replayed for the producers."""
    checked, replayed = [], []
    fault, replay = recovery.offset_fault, ProducerReplay._replay_batch

    def checking(notes, header, **more):
        checked.append(header.base_offset)
        return fault(notes, header, **more)

    def replaying(self, segment, position, header, high_watermark):
        replayed.append(header.base_offset)
        replay(self, segment, position, header, high_watermark)

    monkeypatch.setattr(recovery, "offset_fault", checking)
    monkeypatch.setattr(ProducerReplay, "_replay_batch", replaying)
    return checked, replayed


@pytest.mark.parametrize("sealed", [False, True])
def test_start_reads_only_the_recent_batches_and_knows_the_sequences(work, sealed):
    setup = {"config": TopicConfig(encryption_enabled=sealed), "keys": StaticSegmentKeys(1, 1)}
    with broker(killed(recent=2, **setup), **setup) as b:
        assert b.append(batch_of(bytes(1000), producer_id=7, sequence=BATCHES - 2)).duplicate
        assert work == ([BATCHES, BATCHES + 1], [BATCHES, BATCHES + 1])
        assert len(b.read_all()) == BATCHES + 2


def test_idle_log_with_relaxed_flushing_gets_a_resume_point(work):
    with broker(killed(config=TopicConfig(flush_messages=1000))) as b:
        assert b.log.log_end_offset == BATCHES and work == ([], [])


def test_torn_tail_after_the_resume_point_is_cut():
    files = killed()
    whole = files.content(SEGMENT)
    files.put(SEGMENT, whole + whole[:500])
    with broker(files) as b:
        assert (b.log.log_end_offset, b.log.leader_epoch) == (BATCHES, 1)
        assert files.content(SEGMENT) == whole


def test_open_and_aborted_transactions_come_back_from_the_resume_point(work):
    with broker() as b:
        b.commit(data(8, b"aborted"), ending(8, ABORT), data(8, b"committed"), ending(8, COMMIT))
        b.commit(data(9, b"open"))
        fill(b)
        idle(b)
    with broker(b.files) as b:
        assert b.log.stable_end(b.log.log_end_offset) == 4
        assert b.run(read_committed(b.log, 1 << 20)) == {2: b"committed"}
        assert work == ([], [])


@pytest.mark.parametrize("at", [7, 10, 16, 26, 500], ids=["offset", "length", "magic", "delta", "record"])
@pytest.mark.parametrize("rolled", [False, True], ids=["active", "closed"])
def test_background_check_finds_damage_in_skipped_batches(at, rolled):
    files = killed()
    content = bytearray(files.content(SEGMENT))
    content[20 * SIZE + at] ^= 0x40
    files.put(SEGMENT, content)
    assert verify(files, ROOT).damaged
    with broker(files) as b:
        if rolled:
            b.log.writer.roll(NOW)
        fill(b, BATCHES, 1)
        assert b.log.online
        b.run(checker_of(b.log, files).check_all())
        assert f"{SEGMENT}, position {20 * SIZE}" in b.log.offline_reason


def test_skipped_batches_are_read_on_the_loop_like_those_of_a_closed_segment():
    with broker(killed()) as b:
        found = b.log.reader.read(20, 2 * SIZE, BATCHES, at_least_one=True)
        assert b"".join(found.buffers) == b.files.content(SEGMENT)[20 * SIZE : 22 * SIZE]


@pytest.mark.parametrize("clean", [True, False], ids=["stopped", "killed"])
def test_list_of_skipped_batches_that_the_last_release_kept_is_removed(clean):
    with broker() as b:
        fill(b)
        idle(b)
        if clean:
            b.stop()
    former = f"{DIRECTORY}/skipped-batches.tmp"
    b.files.put(former, framed_file.encode(b"RVSB", 1, struct.pack(">qqI", 0, BATCHES * SIZE, 0)))
    assert not verify(b.files, ROOT).damaged
    with broker(b.files) as b:
        assert len(b.read_all()) == BATCHES
        assert not b.files.exists(former) and b.files.exists(POINT)


def test_kill_soon_after_a_roll_does_not_read_the_closed_segment_again(work):
    def wait(seconds):
        for _ in range(seconds):
            b.threads.advance(1)

    config = TopicConfig(segment_bytes=(BATCHES + 2) * SIZE + 10)
    with broker(config=config) as b:
        fill(b)
        wait(60)
        fill(b, BATCHES, 1)
        wait(10)  # The checkpoint has just been written, and the saver's round comes before the next one.
        fill(b, BATCHES + 1)
        wait(3)
    with broker(b.files, config) as b:
        assert b.log.log_end_offset == 2 * BATCHES + 1
        assert min(work[0]) == BATCHES


READERS = {
    "fetch": lambda log: log.reader.read_from_disk(21, 1, BATCHES, at_least_one=True),
    "lookup by time": lambda log: log.reader.offset_for_timestamp(0, BATCHES),
    "upload": lambda log: read_next_piece(log, 21, BATCHES, 1, PieceBuffers()),
}
DAMAGES = {"raised": (7, 0x40), "lowered": (7, 1), "delta": (26, 0x40), "record": (500, 1)}


@pytest.mark.parametrize(
    ("reader", "sealed", "damage"),
    [
        *product(READERS, [True], DAMAGES),
        *product(["upload"], [False], DAMAGES),
        *product(["lookup by time"], [False], ["raised", "lowered", "delta"]),
    ],
)
def test_encrypted_reads_uploads_and_searches_report_a_damaged_skipped_batch(reader, sealed, damage):
    at, bit = DAMAGES[damage]
    setup = {"config": TopicConfig(encryption_enabled=sealed), "keys": StaticSegmentKeys(1, 1)}
    files = killed(**setup)
    content = bytearray(files.content(SEGMENT))
    size, header_at = (SIZE + FRAME_OVERHEAD_BYTES, 16) if sealed else (SIZE, 0)
    content[-(BATCHES - 21) * size + header_at + at] ^= bit
    files.put(SEGMENT, content)
    with broker(files, **setup) as b:
        b.log.advance_start(21)
        with pytest.raises(StorageFailed):
            b.run(READERS[reader](b.log))
        assert not b.log.online


def test_segment_that_is_shorter_than_its_resume_point_is_reported_at_the_start():
    files = killed()
    files.put(SEGMENT, files.content(SEGMENT)[:-SIZE])
    with broker(files) as b:
        assert "records are missing" in b.log.offline_reason


@pytest.mark.parametrize("wrong", ["damaged", "of another segment"])
def test_wrong_resume_point_is_ignored(work, wrong):
    files = killed()
    with broker() as other:
        other.commit(*(batch_of(b"y" * 1000) for _ in range(BATCHES)))
        idle(other)
    files.put(POINT, files.content(POINT)[:-1] if wrong == "damaged" else other.files.content(POINT))
    with broker(files) as b:
        assert b.log.usable().producers.get(7).last_offset == BATCHES - 1
        assert set(work[0]) == set(range(BATCHES))


@pytest.mark.parametrize(("end", "stays"), [(BATCHES - 1, False), (BATCHES, True)])
def test_truncation_removes_a_resume_point_beyond_it(end, stays):
    with broker() as b:
        fill(b)
        idle(b)
        fill(b, BATCHES, 2)
        b.log.high_watermark = lambda: 0
        b.run(b.log.replica_writer.truncate_to(end))
        assert b.files.exists(POINT) == stays
        assert b.log.usable().producers.get(7).last_offset == end - 1


def test_power_cut_in_a_truncation_leaves_no_point_that_hides_its_torn_page():
    end = BATCHES // 2
    with broker() as b:
        fill(b)
        idle(b)
        b.log.high_watermark = lambda: 0
        b.files.faults.append(Fault("truncate", errno.EIO, SEGMENT))
        with pytest.raises(StorageFailed):
            b.run(b.log.replica_writer.truncate_to(end))
    b.files.crash(random.Random(0))
    # The zeros after the new end have reached the disk, but the new size has not.
    content = bytearray(b.files.content(SEGMENT))
    content[end * SIZE : end * SIZE + 100] = bytes(100)
    b.files.put(SEGMENT, content)
    with broker(b.files) as b:
        assert b.log.log_end_offset == len(b.read_all()) == end


def test_long_truncation_durably_removes_the_point_before_it_saves_its_progress(monkeypatch):
    monkeypatch.setattr("rivven.log.recovery_progress.STEP_BYTES", 10 * SIZE)
    with broker() as b:
        fill(b)
        idle(b)
        b.log.high_watermark = lambda: 0
        save, found = resume_point.save, []

        def saving(*arguments):
            found.append(b.files.exists(POINT))
            return save(*arguments)

        monkeypatch.setattr(resume_point, "save", saving)
        b.run(b.log.replica_writer.truncate_to(BATCHES - 1))
        assert found[:2] == [False, True]  # A save does not sync the directory, so it must not replace it.


def test_point_of_a_deleted_log_is_not_saved_in_the_directory_of_its_successor():
    with broker() as b:
        fill(b)
        log = b.log
        saver = log.context.resume_saver
        taken = saver._durable_point(log, log.writer)
        point = taken.with_index()
        log.delete()  # The files stay, and stand for those of a new replica.
        saver._save(log, taken.segment, point)
        assert not b.files.exists(POINT)


def test_point_that_was_taken_before_a_failed_write_is_never_saved():
    with broker() as b:
        fill(b)
        saver, log = b.log.context.resume_saver, b.log
        b.append(batch_of(bytes(100_000), producer_id=8))  # It waits for the writer thread.
        assert saver._durable_point(log, log.writer) is None
        b.files.faults.append(Fault("write", errno.ENOSPC, SEGMENT))
        b.settle()
        fill(b, BATCHES, 1)
        b.append(batch_of(b"not yet durable"))
        assert saver._durable_point(log, log.writer) is None


@pytest.mark.parametrize("step", ["_keep_progress", "_replay_batch"])
def test_interrupted_recovery_logs_its_progress_and_keeps_it(work, monkeypatch, caplog, step):
    monkeypatch.setattr("rivven.log.recovery_progress.STEP_BYTES", 10 * SIZE)
    files, owner = killed(saved=False), ProducerReplay if step == "_replay_batch" else recovery._Recovery
    original, done = getattr(owner, step), work[step == "_replay_batch"]

    def interrupted(*arguments, **more):
        original(*arguments, **more)
        if len(done) >= 30:
            raise PowerCut

    with monkeypatch.context() as patch, caplog.at_level(logging.INFO), broker(files) as b:
        patch.setattr(owner, step, interrupted)
        with pytest.raises(PowerCut):
            b.open(0)
    assert "recovery has checked" in caplog.text
    done.clear()
    with broker(files) as b:
        assert b.log.usable().producers.get(7).last_offset == BATCHES - 1
        assert min(done) >= 20


def test_recovered_partition_is_not_read_again_after_another_crash(work, monkeypatch):
    monkeypatch.setattr("rivven.log.recovery_progress.WORTH_SAVING_BYTES", SIZE)
    files = killed(saved=False)
    for _ in range(2):
        with broker(files) as b:
            assert b.log.log_end_offset == BATCHES
    assert work[1] == list(range(BATCHES))


def test_long_start_logs_how_many_partitions_are_recovered(caplog):
    with caplog.at_level(logging.INFO), broker(killed()) as b:
        b.clock.ms += 6000
        b.open(0)
    assert "1 of 1 partitions are recovered" in caplog.text


def test_resume_point_of_a_clean_stop_serves_the_next_crash(work, monkeypatch):
    monkeypatch.setattr("rivven.log.clean_shutdown.RESUME_BYTES_MIN", SIZE)
    with broker() as b:
        fill(b)
        b.stop()
    with broker(b.files) as b:
        b.log.usable()
    with broker(b.files) as b:
        assert b.log.log_end_offset == BATCHES and work == ([], [])


def test_full_disk_leaves_the_old_resume_point_and_the_log_online():
    with broker() as b:
        fill(b)
        idle(b)
        old = b.files.content(POINT)
        fill(b, BATCHES)
        b.files.faults.append(Fault("write", errno.ENOSPC, UNFINISHED_NAME, times=100))
        idle(b)
        assert b.log.online and b.files.content(POINT) == old
        assert UNFINISHED_NAME not in b.files.list(DIRECTORY)
        b.files.faults.clear()
        idle(b)
        assert b.files.content(POINT) != old


def test_points_are_saved_one_at_a_time_and_idle_logs_cost_nothing():
    with broker(config=replace(TopicConfig(), index_interval_bytes=100)) as b:
        logs = [b.open(number) for number in range(3)]
        for log in logs:
            b.append(batch_of(bytes(resume_saver.UNSAVED_BYTES_MIN)), log)
        b.settle()
        counts = []
        for _ in range(8):
            b.threads.advance(11)
            counts.append(sum(b.files.exists(f"{log.path}/{RESUME_NAME}") for log in logs))
        assert counts[:4] == [0, 1, 2, 3]
        operations = b.files.operations
        idle(b)
        assert b.files.operations == operations and not b.log.context.resume_saver._active


def with_a_long_index(b):
    b.commit(*(batch_of(b"", timestamp=NOW + n) for n in range(3300)))


def with_many_producers(b):
    for sequence in range(5):
        b.commit(*(batch_of(b"", producer_id=100 + n, sequence=sequence) for n in range(330)))


def with_many_aborted_transactions(b):
    for _ in range(2700):
        b.append(data(8, b""))
        b.append(ending(8, ABORT))
    b.settle()
    b.log.stable_end(b.log.log_end_offset)  # It forgets the markers that are committed.


@pytest.mark.parametrize("grown", [with_a_long_index, with_many_producers, with_many_aborted_transactions])
def test_point_is_saved_only_once_the_unsaved_bytes_exceed_its_own_size(grown):
    config = TopicConfig(index_interval_bytes=1 if grown is with_a_long_index else 4096)
    with broker(config=config, limits=LogLimits()) as b:
        grown(b)
        idle(b)
        old = b.files.content(POINT)
        fewer = len(old) * 3 // 4
        assert fewer > resume_saver.UNSAVED_BYTES_MIN
        b.commit(batch_of(bytes(fewer)))
        idle(b)
        assert b.files.content(POINT) == old
        b.commit(batch_of(bytes(len(old) // 2)))
        idle(b)
        assert b.files.content(POINT) != old


@pytest.mark.parametrize(("more", "saved"), [(-1, False), (0, True)])
def test_small_partition_gets_its_point_at_the_minimum(more, saved):
    size = resume_saver.UNSAVED_BYTES_MIN + more
    overhead = len(batch_of(bytes(size))) - size
    with broker() as b:
        b.commit(batch_of(bytes(size - overhead)))
        idle(b)
        assert len(b.files.content(SEGMENT)) == size
        assert b.files.exists(POINT) == saved
