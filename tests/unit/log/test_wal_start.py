"""Each row of `log/wal_inspection`'s table: what a start finds, what it does, and where its hint leads."""

from __future__ import annotations

import errno
import itertools
import json
import random
from uuid import uuid4

import pytest

from rivven.config.topic_settings import TopicConfig
from rivven.log import framed_file, partition_notes
from rivven.log.checkpoint import CHECKPOINT_NAME
from rivven.log.identity import DirectoryRefused, DirectoryTooNew
from rivven.log.offline.repair import Repair
from rivven.log.offline.verify import verify
from rivven.log.partition_notes import PartitionNotes
from rivven.log.retention import delete_records_before
from rivven.log.wal import LAP_SECONDS
from rivven.log.wal_format import PAGE_BYTES, SALT_BYTES, WAL_MAGIC, WAL_VERSION, decode_header
from rivven.log.wal_inspection import inspect_wal
from rivven.testing.files import CrashFiles, Fault, PowerCut
from tests.unit.log.harness import DIRECTORY, ROOT, TOPIC, Broker, batch_of, broker
from tests.unit.log.logged import (
    ENDS,
    FILE_BYTES,
    WAL_PATHS,
    WITNESS,
    contents,
    counts_after_start,
    crashed,
    damage_frames,
    directory_of,
    flip,
    has_wal,
    logging_broker,
    want_wal,
)
from tests.unit.log.offline.repairing import repaired

PARTITIONS = f"{ROOT}/partitions"
SEGMENT = f"{DIRECTORY}/{0:020d}.log"
ALL = [5, 3]
"""The records of both partitions after `crashed`."""


def refusal(files: CrashFiles, said: str) -> str:
    """Returns the hint of a start that must be refused for this reason, and must change nothing."""
    before = contents(files)
    with pytest.raises(DirectoryRefused, match=said) as refused:
        Broker(files)
    assert contents(files) == before
    return refused.value.hint


def copy_of(files: CrashFiles, *paths: str) -> dict[str, bytes]:
    return {path: files.content(path) for path in paths}


def put_back(files: CrashFiles, copy: dict[str, bytes]) -> None:
    for path, content in copy.items():
        files.put(path, content)


def zero_last_frames(files: CrashFiles, count: int) -> None:
    first = inspect_wal(files, ROOT).frames[-count]
    files.put(first.path, files.content(first.path)[: first.position].ljust(FILE_BYTES, b"\0"))


def as_written_by_0_5_0(files: CrashFiles) -> CrashFiles:
    """That release wrote no ids and no witness."""
    for path in WAL_PATHS:
        content = files.content(path)
        header = framed_file.encode(WAL_MAGIC, 1, decode_header(path, content).salt)
        files.put(path, header.ljust(PAGE_BYTES, b"\0") + content[PAGE_BYTES:])
    files.put(ENDS, b"RVDE\0\2".ljust(64, b"\0") + files.content(ENDS)[64:])
    files.remove(WITNESS)
    return files


def ends_without_a_log(files: CrashFiles) -> None:
    files.put(ENDS, b"RVDE\0\1".ljust(64, b"\0") + files.content(ENDS)[64:])


# -- damaged frames and files --------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("harm", "said"),
    [
        (lambda files: damage_frames(files, 0), f"wal-0, position {PAGE_BYTES}: a frame is damaged"),
        (lambda files: damage_frames(files, 2, 3), f"wal-0, position {3 * PAGE_BYTES}: a frame is damaged"),
        (lambda files: flip(files, WAL_PATHS[0], 20), "wal-0: the file's CRC-32C does not match"),
        (lambda files: files.remove(WAL_PATHS[1]), "wal-1: the file is missing"),
        (lambda files: list(map(files.remove, WAL_PATHS)), "wal-0: the file is missing"),
        (lambda files: list(map(files.remove, [*WAL_PATHS, WITNESS])), "wal-0: the file is missing"),
        (lambda files: list(map(files.remove, [*WAL_PATHS, ENDS])), "wal-0: the file is missing"),
        (
            lambda files: files.put(WAL_PATHS[0], files.content(WAL_PATHS[0])[: 3 * PAGE_BYTES]),
            "wal-0: the file has only",
        ),
    ],
    ids=["first frame", "two frames", "header", "one file", "both", "with witness", "with ends", "cut short"],
)
def test_wal_damage_refuses_the_start_until_a_repair(harm, said: str) -> None:
    files = crashed()
    harm(files)
    assert "rivven log repair" in refusal(files, said)
    repaired(files)
    assert min(counts_after_start(files)) >= 1


def test_damaged_wal_frame_from_the_last_second_is_treated_as_a_torn_write_and_logged(caplog) -> None:
    files = crashed()
    damage_frames(files, -1)
    report = verify(files, ROOT)
    assert not report.damaged and any("last frame is incomplete" in each.reason for each in report.findings)
    assert counts_after_start(files) == [4, 3]
    assert f"wal-0, position {6 * PAGE_BYTES}: the last frame" in caplog.text


@pytest.mark.parametrize(
    ("harm", "left"),
    [
        (lambda files: damage_frames(files, -1), [4, 3]),
        (lambda files: damage_frames(files, -1, -2), [3, 3]),
        (lambda files: zero_last_frames(files, 3), [3, 2]),
        (lambda files: zero_last_frames(files, 6), [1, 1]),
    ],
    ids=["one bit", "two frames", "three zeroed", "all zeroed"],
)
def test_damage_at_the_wal_end_refuses_the_start_if_it_was_synced_over_a_second_before_the_crash(
    harm, left: list[int]
) -> None:
    files = crashed(seconds_later=1)
    files.crash(random.Random(1))
    harm(files)
    assert "rivven log repair" in refusal(files, "but 6 was synced")
    assert verify(files, ROOT).damaged
    with Repair(files, ROOT) as repair:
        repair.losses(None)
        assert [doubt.first_offset for doubt in repair.doubts] == left
        repair.declare_lost()
    assert counts_after_start(files) == left


def test_lost_frames_of_the_older_wal_file_are_detected_although_the_newer_is_intact() -> None:
    with logging_broker() as b:
        b.commit(batch_of(b"synced"))
        want_wal(b)
        b.threads._workers.remove(b.log.context.wal._worker)  # No lap is retired.
        while not any(b.files.content(WAL_PATHS[1])[PAGE_BYTES:]):
            b.commit(batch_of(b"logged"))
        files = b.stop(clean=False)
    files.put(WAL_PATHS[0], files.content(WAL_PATHS[0])[:PAGE_BYTES].ljust(FILE_BYTES, b"\0"))
    refusal(files, f"wal-0, position {PAGE_BYTES}: frame 1 is missing")


def test_wal_header_that_got_only_its_new_salt_on_a_full_disk_is_no_loss() -> None:
    with logging_broker() as b:
        b.commit(batch_of(b"synced"))
        want_wal(b)
        b.commit(batch_of(b"first lap"))
        wal, salt_end = b.log.context.wal, len(framed_file.encode(WAL_MAGIC, WAL_VERSION, bytes(SALT_BYTES)))
        wal._lap_ticks = LAP_SECONDS
        wal._wake()
        b.files.faults.append(Fault("write", errno.ENOSPC, WAL_PATHS[0], written=salt_end))
        b.append(batch_of(b"second lap"))
        while b.files.faults or b.log.durable_end < 3:
            assert b.threads.step()
        files = b.stop(clean=False)
    with broker(files) as b:
        assert len(b.read_all()) == 3


def test_wal_of_a_newer_version_is_refused_as_newer() -> None:
    files = crashed()
    header = framed_file.encode(WAL_MAGIC, WAL_VERSION + 1, bytes(SALT_BYTES))
    files.put(WAL_PATHS[1], header.ljust(FILE_BYTES, b"\0"))
    before = contents(files)
    with pytest.raises(DirectoryTooNew, match="wal-1"):
        Broker(files)
    assert contents(files) == before


def test_start_removes_half_created_wal_files() -> None:
    with broker() as b:
        b.commit(batch_of(b"synced"))
        before, files = b.read_all(), b.stop()
    files.put(WAL_PATHS[0], bytes(FILE_BYTES))
    files.put(WAL_PATHS[1], b"")
    with broker(files) as b:
        assert b.read_all() == before and not has_wal(files)


def test_power_failure_at_any_step_of_a_wal_replay_loses_nothing() -> None:
    for operation in itertools.count(1):
        files = crashed(seconds_later=1)
        files.cut_power_at = files.operations + operation
        try:
            Broker(files).stop(clean=False)
            break
        except PowerCut:
            files.crash(random.Random(operation))
        assert counts_after_start(files) == ALL
    assert operation > 10


# -- segments that cannot be seen ----------------------------------------------------------------------------


@pytest.mark.parametrize("written_by", [lambda files: files, as_written_by_0_5_0], ids=["now", "0.5.0"])
@pytest.mark.parametrize("path", [PARTITIONS, DIRECTORY, SEGMENT], ids=["volume", "partition", "segment"])
def test_wal_frames_are_kept_while_their_segment_is_missing(path: str, written_by) -> None:
    files = written_by(crashed())
    files.rename(path, "/elsewhere")
    assert "mount its volume" in refusal(files, "is missing, although it was not deleted")
    files.rename("/elsewhere", path)
    assert counts_after_start(files) == ALL


def test_wal_replay_is_refused_and_keeps_its_frames_if_a_segment_was_replaced_by_an_older_copy() -> None:
    files = crashed()
    right = copy_of(files, SEGMENT)
    files.put(SEGMENT, b"")
    assert "put back the folder" in refusal(files, "lacks bytes that were synced")
    put_back(files, right)
    assert counts_after_start(files) == ALL


@pytest.mark.parametrize("code", [errno.EACCES, errno.EIO])
@pytest.mark.parametrize("folder", [PARTITIONS, directory_of(1)], ids=["volume", "partition"])
def test_wal_frames_are_kept_while_their_partition_folder_is_unreadable(folder: str, code: int) -> None:
    files = crashed()
    before = contents(files)
    files.unreadable[folder] = code
    with pytest.raises(DirectoryRefused, match="data directory"):
        Broker(files)
    with pytest.raises(OSError, match="partitions"):
        repaired(files)
    files.unreadable.clear()
    assert contents(files) == before and counts_after_start(files) == ALL


def test_wal_repair_discards_nothing_while_the_partitions_volume_is_unmounted() -> None:
    files = crashed()
    files.rename(PARTITIONS, "/volume")
    with pytest.raises(ValueError, match="is missing: mount its volume"):
        repaired(files)
    files.make_directory(PARTITIONS)
    with pytest.raises(ValueError, match="mount its volume"):
        repaired(files)
    for path in WAL_PATHS:  # The way out for a volume that is gone for good.
        files.remove(path)
    repaired(files)
    with broker(files) as b:
        assert not b.log.online


def test_wal_repair_discards_only_the_records_of_a_missing_partition() -> None:
    files = crashed()
    files.rename(DIRECTORY, "/gone")
    with pytest.raises(ValueError, match=f"repair {ROOT} first"):
        repaired(files, directory_of(1))
    repaired(files)
    with broker(files) as b:
        assert not b.log.online and len(b.read_all(b.open(1))) == 3
        b.stop()
    files.make_directory(DIRECTORY)
    repaired(files, DIRECTORY)
    with broker(files) as b:
        assert b.log.online and b.log.log_end_offset == 5, "no offset is given out twice"


def test_cluster_member_resyncs_a_replica_whose_wal_frames_lack_their_segment() -> None:
    files = crashed(member=True)
    files.remove(SEGMENT)
    with Repair(files, ROOT) as repair:
        repair.losses(None)
        assert list(repair.fenced) == [DIRECTORY]


def test_wal_replay_skips_the_frames_of_a_deleted_partition() -> None:
    files = crashed()
    files.rename(DIRECTORY, f"{DIRECTORY}.deleted")
    with broker(files) as b:
        assert (
            len(b.read_all(b.open(1))) == 3
            and b.directory.context.durable_ends.get((TOPIC, 0)).durable_end == 1
        )


@pytest.mark.parametrize("renamed_file_kept", [True, False])
def test_wal_replay_skips_the_frames_of_a_segment_deleted_by_retention(renamed_file_kept: bool) -> None:
    with logging_broker(config=TopicConfig(segment_bytes=400)) as b:
        b.commit(batch_of(b"synced"))
        want_wal(b)
        b.threads._workers.remove(b.log.context.wal._worker)  # The frames are not forgotten.
        for _ in range(6):
            b.commit(batch_of(b"logged" * 10))
        b.run(delete_records_before(b.log, 5))
        b.settle()
        left, files = b.read_all(), b.stop(clean=False)
    assert not files.exists(SEGMENT) and inspect_wal(files, ROOT).frames[0].number == 1
    if not renamed_file_kept:
        files.remove(f"{SEGMENT}.deleted")
    with broker(files) as b:
        assert b.read_all() == left


def test_new_partition_with_a_missing_folder_goes_offline_and_is_not_recreated() -> None:
    with broker() as b:
        b.commit(batch_of(b"acknowledged"))
        files = b.stop(clean=False)
    files.rename(DIRECTORY, "/elsewhere")
    with broker(files) as b:
        assert not b.log.online and not files.exists(DIRECTORY)


# -- the small files beside the log --------------------------------------------------------------------------


def test_removed_synced_offsets_file_does_not_prevent_the_wal_replay() -> None:
    files = crashed()
    files.remove(ENDS)
    assert counts_after_start(files) == ALL


@pytest.mark.parametrize("written_by", [lambda files: files, as_written_by_0_5_0], ids=["now", "0.5.0"])
def test_outdated_synced_offsets_file_refuses_the_start_and_removing_it_loses_nothing(written_by) -> None:
    files = written_by(crashed())
    ends_without_a_log(files)
    assert "remove it" in refusal(files, "durable-ends: the file does not name the write-ahead log")
    files.remove(ENDS)
    assert counts_after_start(files) == ALL


def test_flipped_bit_in_the_synced_offsets_header_never_loses_a_record() -> None:
    for position, bit in itertools.product((0, 4, 5, 6, 21, 40), (1, 2)):
        files = crashed()
        content = bytearray(files.content(ENDS))
        content[position] ^= bit
        files.put(ENDS, bytes(content))
        try:
            Broker(files).stop(clean=False)
        except DirectoryRefused as refused:
            assert "remove" in refused.hint
            files.remove(ENDS)
        assert counts_after_start(files) == ALL


@pytest.mark.parametrize("harm", [CrashFiles.remove, lambda files, path: flip(files, path, 30)])
def test_wal_whose_identity_file_is_missing_or_damaged_is_replayed_only_by_log_repair(harm) -> None:
    files = crashed()
    harm(files, WITNESS)
    assert "rivven log repair" in refusal(files, "log-witness: the file is missing or damaged")
    assert repaired(files) == [] and counts_after_start(files) == ALL


def test_stale_checkpoint_of_a_clean_stop_does_not_skip_log_recovery() -> None:
    with logging_broker() as b:
        b.commit(batch_of(b"before the backup"))
        backup = copy_of(b.stop(), f"{ROOT}/{CHECKPOINT_NAME}")
    with logging_broker(b.files) as b:
        want_wal(b)
        b.commit(batch_of(b"logged"))
        files = b.stop(clean=False)
    put_back(files, backup)
    with broker(files) as b:
        assert len(b.read_all()) == 2


# -- logs from elsewhere -------------------------------------------------------------------------------------


@pytest.mark.parametrize("paths", [WAL_PATHS[:1], WAL_PATHS, [*WAL_PATHS, WITNESS, ENDS]], ids=len)
def test_wal_of_another_data_directory_is_refused_although_its_frames_would_fit(paths: list[str]) -> None:
    other = CrashFiles()
    with broker(other):
        identity = json.loads(other.content(f"{ROOT}/identity.json")) | {"directory_id": str(uuid4())}
    other.put(f"{ROOT}/identity.json", json.dumps(identity).encode())
    files = crashed()
    own = copy_of(files, *paths)
    put_back(files, copy_of(crashed(files=other, seed=2), *paths))
    assert "put back" in refusal(files, "wal-0: the file belongs to another data directory")
    assert not inspect_wal(files, ROOT).frames, "no repair replays it"
    put_back(files, own)
    assert counts_after_start(files) == ALL


@pytest.mark.parametrize(
    ("paths", "clean", "said"),
    [
        (WAL_PATHS, False, "wal-0: the file is not of the write-ahead log that log-witness names"),
        (WAL_PATHS, True, "log-witness: the file is missing"),
        ([*WAL_PATHS, WITNESS], False, "one of them is from another moment"),
        ([*WAL_PATHS, WITNESS], True, "one of them is from another moment"),
    ],
)
def test_wal_of_an_earlier_broker_run_is_refused(paths: list[str], clean: bool, said: str) -> None:
    files = crashed()
    earlier = copy_of(files, *paths)
    with logging_broker(files, seed=2) as b:
        want_wal(b)
        b.commit(batch_of(b"of the later run"))
        b.stop(clean=clean)
    put_back(files, earlier)
    refusal(files, said)


@pytest.mark.parametrize(
    ("seconds", "said"), [(1, "but 2 was synced"), (LAP_SECONDS, "the frames up to 2 have been retired")]
)
def test_older_copy_of_the_current_wal_is_refused(seconds: int, said: str) -> None:
    with logging_broker() as b:
        b.commit(batch_of(b"synced"))
        want_wal(b)
        b.commit(batch_of(b"in the copy"))
        earlier = copy_of(b.files, *WAL_PATHS)
        b.commit(batch_of(b"after the copy"))
        for _ in range(seconds):
            b.threads.advance(1)
        files = b.stop(clean=False)
    put_back(files, earlier)
    refusal(files, said)


def test_older_copy_of_the_current_wal_is_refused_even_with_its_matching_identity_file() -> None:
    with logging_broker() as b:
        b.commit(batch_of(b"synced"))
        want_wal(b)
        b.commit(batch_of(b"in the copy"))
        earlier = copy_of(b.files, *WAL_PATHS, WITNESS)
        b.commit(batch_of(b"after the copy"))
        b.threads.advance(1)
        files = b.stop(clean=False)
    put_back(files, earlier)
    refusal(files, "but 2 was synced")


def test_older_copy_of_the_current_wal_does_not_undo_a_truncation() -> None:
    with logging_broker() as b:
        b.directory.become_replicated()
        b.commit(batch_of(b"synced"))
        want_wal(b)
        b.commit(batch_of(b"cut off"))
        earlier = copy_of(b.files, *WAL_PATHS, WITNESS)
        b.log.high_watermark = lambda: 0
        b.run(b.log.replica_writer.truncate_to(1))
        b.commit(batch_of(b"too large for the log".ljust(70_000)))
        batches, files = b.read_all(), b.stop(clean=False)
    put_back(files, earlier)
    with broker(files) as b:
        assert b.read_all() == batches


def test_log_repair_reports_possible_loss_when_the_wal_of_the_last_run_is_missing() -> None:
    files = crashed()
    earlier = copy_of(files, *WAL_PATHS, WITNESS)
    with logging_broker(files, seed=2) as b:
        want_wal(b)
        b.commit(batch_of(b"of the later run"))
        b.stop(clean=False)
    put_back(files, earlier)
    with Repair(files, ROOT) as repair:
        repair.losses(None)
        assert [doubt.path for doubt in repair.doubts] == [directory_of(0), directory_of(1)]


@pytest.mark.parametrize("written_by", [lambda files: files, as_written_by_0_5_0], ids=["now", "0.5.0"])
def test_wal_frames_from_before_a_compaction_are_never_replayed(written_by) -> None:
    files = written_by(crashed())
    partition_notes.save(files, DIRECTORY, PartitionNotes().with_compacted_range(0, 5))
    refusal(files, "was rewritten")
    assert not inspect_wal(files, ROOT).frames


def test_log_repair_does_not_replay_wal_frames_that_would_overwrite_other_records() -> None:
    with broker() as b:
        b.commit(batch_of(b"another record at the position of the logged ones" * 9))
        before, files = b.read_all(), b.stop()
    put_back(files, copy_of(crashed(), *WAL_PATHS))
    refusal(files, "do not fit the segments")
    repaired(files)
    with broker(files) as b:
        assert b.read_all() == before and not has_wal(files)


# -- logs of 0.5.0 -------------------------------------------------------------------------------------------


def test_wal_written_by_0_5_0_is_replayed() -> None:
    assert counts_after_start(as_written_by_0_5_0(crashed())) == ALL


def test_wal_half_removed_by_0_5_0_is_removed_because_the_segments_have_its_records() -> None:
    files = as_written_by_0_5_0(crashed(power_lost=False))
    ends_without_a_log(files)
    files.remove(WAL_PATHS[1])
    assert counts_after_start(files) == ALL
