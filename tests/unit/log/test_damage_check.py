"""What a disk changes by itself is found, in logs that are used and in those that are not."""

from __future__ import annotations

import errno
from collections.abc import Sequence
from typing import Any

import pytest

from rivven.config.topic_settings import TopicConfig
from rivven.log import damage_check
from rivven.log.checkpoint import CHECKPOINT_NAME
from rivven.log.compaction import swap
from rivven.log.compaction.swap import PreparedSegment, cleaned_path
from rivven.log.damage_check import SMALL_LOG_BYTES, LogChecker
from rivven.log.encryption.sealing import SEGMENT_HEADER_BYTES
from rivven.log.epoch_file import EPOCHS_NAME
from rivven.log.offline.repair import Repair
from rivven.log.offline.verify import verify
from rivven.log.retention import delete_records_before
from rivven.records.batch import patch_offset_and_epoch
from rivven.testing.files import CrashFiles
from rivven.testing.segment_keys import StaticSegmentKeys
from tests.effort import sample
from tests.unit.log.harness import DIRECTORY, NOW, ROOT, Broker, batch_of, broker, checker_of, noted_up_to
from tests.unit.log.offline.repairing import offsets_in, repaired, segments

PLAIN = TopicConfig(segment_bytes=600)
SEALED = TopicConfig(segment_bytes=900, encryption_enabled=True)
KINDS = [(PLAIN, None), (SEALED, StaticSegmentKeys())]


@pytest.fixture(params=[SMALL_LOG_BYTES, 0], ids=["thread", "worker"])
def small_log_bytes(request, monkeypatch):
    monkeypatch.setattr(damage_check, "SMALL_LOG_BYTES", request.param)
    return request.param


def check(b: Broker) -> LogChecker:
    checker = checker_of(b.log, b.files)
    b.run(checker.check_all())
    return checker


@pytest.mark.parametrize(("config", "keys"), KINDS, ids=["plain", "sealed"])
@pytest.mark.parametrize("used", [True, False])
@pytest.mark.usefixtures("small_log_bytes")
def test_damage_check_takes_a_partition_with_a_flipped_bit_offline(
    config: TopicConfig, keys: Any, used: bool
) -> None:
    for number in range(4):
        with broker(config=config, keys=keys) as b:
            b.commit(*(batch_of(b"x" * 50) for _ in range(20)))
            files = b.stop()
        with broker(files=files, config=config, keys=keys) as b:
            if used:
                b.log.usable()
            totals = check(b).totals
            names = sorted(name for name in files.list(DIRECTORY) if name.endswith(".log"))
            headers = 0 if keys is None else SEGMENT_HEADER_BYTES * len(names)
            assert b.log.online and totals.bytes_read == b.log.size_bytes - headers
            assert (b.log.loaded is None) is not used, "a check loads nothing"
            path = f"{DIRECTORY}/{names[number - 1]}"
            content = bytearray(files.content(path))
            content[-5] ^= 1
            files.put(path, bytes(content))
            assert check(b).totals.damaged == 1
            assert f"{path}, position " in str(b.log.offline_reason)
            files = b.stop()
        with Repair(files, DIRECTORY) as repair:
            assert len(repair.losses(None)) == 1
            repair.declare_lost()
        with broker(files=files, config=config, keys=keys) as b:
            check(b)
            assert b.log.online, "what is given up is not found again"


def test_damage_check_uses_a_worker_process_only_for_large_logs(small_log_bytes, monkeypatch) -> None:
    with broker() as b:
        checker, jobs = checker_of(b.log, b.files), []
        run = checker._workers.run
        monkeypatch.setattr(checker._workers, "run", lambda *job: jobs.append(job) or run(*job))
        for value in b"x", bytes(SMALL_LOG_BYTES):
            b.commit(batch_of(value))
            b.run(checker.check_all())
            assert bool(jobs) is (b.log.size_bytes > small_log_bytes)


def test_damage_check_reports_nothing_for_a_deleted_partition() -> None:
    with broker(config=PLAIN) as b:
        b.commit(*(batch_of(b"x" * 50) for _ in range(20)))
        b.run(b.directory.delete_partition(*b.log.key))
        assert check(b).totals.damaged == 0
        assert b.directory.online


SIZE = len(batch_of(b"x" * 100))
PER_SEGMENT = 600 // SIZE
RISING = (0, 0, 1, 1, 1, 3, 4, 5)
OFFSET_END, EPOCH_END = 8, 16


def follow(b: Broker, epochs: Sequence[int], gap: int = 0) -> None:
    for epoch in epochs:
        batch, end = batch_of(b"x" * 100), b.log.log_end_offset
        patch_offset_and_epoch(batch, end + gap, epoch)
        b.run(b.log.replica_writer.append_replica(batch, end, NOW))
    b.run(b.log.context.epoch_saver.flush())
    b.settle()


def written(epochs: Sequence[int], *, gap: int = 0, clean: bool = True) -> CrashFiles:
    with broker(config=PLAIN) as b:
        follow(b, epochs, gap)
        return b.stop(clean=clean)


def flip(files: CrashFiles, number: int, field_end: int, bit: int) -> tuple[str, int]:
    """Flip a bit in a field of a batch, and return the batch's file and position."""
    path, position = segments(files)[number // PER_SEGMENT], number % PER_SEGMENT * SIZE
    content = bytearray(files.content(path))
    content[position + field_end - 1 - bit // 8] ^= 1 << bit % 8
    files.put(path, bytes(content))
    return path, position


def sound(files: CrashFiles) -> list[int]:
    """The offsets of a log in which verification, repair and the background check find nothing."""
    assert [finding for finding in verify(files, ROOT).findings if finding.damage] == []
    assert repaired(files) == []
    with broker(files=files, config=PLAIN) as b:
        check(b)
        offsets = offsets_in(b)
        check(b)
        assert b.log.online, b.log.offline_reason
        b.stop()
    return offsets


def offline_reason(files: CrashFiles) -> str:
    with broker(files=files, config=PLAIN) as b:
        check(b)
        assert b.log.offline_reason is not None
        return b.log.offline_reason


@pytest.mark.medium
@pytest.mark.parametrize("clean", [True, False])
@pytest.mark.parametrize("epochs", [(0,) * 8, RISING], ids=["no epoch file", "rising"])
@pytest.mark.parametrize("field_end", [OFFSET_END, EPOCH_END], ids=["offset", "epoch"])
def test_flipped_bit_outside_the_batch_crc_is_found_and_repair_loses_only_that_batch(
    field_end: int, epochs: Sequence[int], clean: bool
) -> None:
    for number in sample(range(8)):
        for bit in (0, 2, 31):
            files = written(epochs, clean=clean)
            path, position = flip(files, number, field_end, bit)
            for target in (ROOT, DIRECTORY, path):
                first = next(finding for finding in verify(files, target).findings if finding.damage)
                assert (first.path, first.position) == (path, position)
            assert f"{path}, position {position}: " in offline_reason(files)
            assert len(repaired(files)) == 1
            assert sound(files) == [n for n in range(8) if n != number]


@pytest.mark.parametrize(
    ("number", "bit", "lost"), [(0, 20, {2}), (2, 4, {8}), (7, 20, {23}), (0, 2, {2, 5}), (4, 3, {14})]
)
@pytest.mark.parametrize("clean", [True, False])
def test_flipped_offset_in_a_log_with_gaps_is_detected_and_repaired(
    number: int, bit: int, lost: set[int], clean: bool
) -> None:
    files = written(RISING, gap=2, clean=clean)
    offsets = range(2, 24, 3)
    path, _ = flip(files, number, OFFSET_END, bit)
    assert verify(files, ROOT).damaged and path in offline_reason(files)
    repaired(files)
    assert sound(files) == [offset for offset in offsets if offset not in lost]


@pytest.mark.parametrize("clean", [True, False])
@pytest.mark.parametrize("checkpoint", [True, False])
@pytest.mark.parametrize("epochs", [RISING, (0, 2, 2), (7, 7)])
def test_lost_leader_epoch_file_is_rebuilt_and_not_reported_as_damage(
    epochs: Sequence[int], checkpoint: bool, clean: bool
) -> None:
    files = written(epochs, clean=clean)
    files.remove(f"{DIRECTORY}/{EPOCHS_NAME}")
    if not checkpoint:
        files.remove(f"{ROOT}/{CHECKPOINT_NAME}")
    offsets = sound(files)
    with broker(files=files, config=PLAIN) as b:
        assert tuple(map(b.log.epoch_for_offset, offsets)) == epochs


@pytest.mark.parametrize("checkpoint", [True, False])
def test_leader_epoch_file_lost_just_after_a_recovery_truncation_is_not_reported_as_damage(
    checkpoint: bool,
) -> None:
    files = written((0, 0), clean=False)
    files.put(segments(files)[0], files.content(segments(files)[0]) + b"torn")
    with broker(files=files, config=PLAIN) as b:
        b.commit(batch_of(b"x"))
        assert b.log.leader_epoch == 1
    files.remove(f"{DIRECTORY}/{EPOCHS_NAME}")
    if not checkpoint:
        files.remove(f"{ROOT}/{CHECKPOINT_NAME}")
    assert sound(files) == [0, 1, 2]


@pytest.mark.parametrize("number", range(8))
def test_flipped_leader_epoch_of_a_batch_does_not_enter_the_rebuilt_epoch_file(number: int) -> None:
    files = written(RISING)
    files.remove(f"{DIRECTORY}/{EPOCHS_NAME}")
    path, position = flip(files, number, EPOCH_END, 9)
    assert f"{path}, position {position}: leader epoch" in offline_reason(files)
    assert [loss.part.first_offset for loss in repaired(files)] == [number]


def test_leader_epochs_missing_from_files_of_an_earlier_version_are_not_reported_as_damage() -> None:
    files = written((0,) * 8)
    for number in (PER_SEGMENT - 1, PER_SEGMENT):
        flip(files, number, EPOCH_END, 0)
    assert sound(files) == list(range(8))


def test_truncation_during_the_damage_check_is_not_reported_as_damage() -> None:
    with broker(config=PLAIN) as b:
        follow(b, RISING, gap=2)
        b.log.high_watermark = lambda: 0

        async def truncate(_seconds: float) -> None:
            await b.log.replica_writer.truncate_to(12)

        b.run(checker_of(b.log, b.files, truncate).check_all())
        follow(b, (2, 9))
        assert check(b).totals.damaged == 0
        files = b.stop()
    assert sound(files) == [2, 5, 8, 11, 12, 13]


def test_repaired_range_below_the_log_start_is_not_reported_as_damage_again() -> None:
    files = written(RISING)
    flip(files, 3, SIZE, 0)
    repaired(files)
    with broker(files=files, config=PLAIN) as b:
        b.run(delete_records_before(b.log, 5))
        assert check(b).totals.damaged == 0
        b.stop()
    assert sound(files) == [5, 6, 7]


def test_recorded_offset_gaps_stay_valid_when_a_compaction_segment_swap_fails(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def full(*_: object) -> None:
        raise OSError(errno.ENOSPC, "full")

    monkeypatch.setattr(swap, "commit", full)
    with broker(config=PLAIN) as b:
        follow(b, RISING, gap=2)
        copy = cleaned_path(DIRECTORY, 0, "ab")
        b.files.put(copy, b"")
        assert not b.run(b.log.replace_segments([0, 9], PreparedSegment(0, 18, 0, -1, copy)))
        assert b.log.usable().notes.reaches[0] == 18
    assert len(sound(b.files)) == 8


def test_damaged_header_of_an_encrypted_segment_is_reported() -> None:
    config, keys = KINDS[1]
    with broker(config=config, keys=keys) as b:
        b.commit(*(batch_of(b"x" * 50) for _ in range(20)))
        files = b.stop()
    path, _ = flip(files, 0, 70, 0)
    with broker(files=files, config=config, keys=keys) as b:
        check(b)
        assert f"{path}, position 0: " in str(b.log.offline_reason)


@pytest.mark.parametrize("start", [1, 3], ids=["in a gap", "in a batch"])
def test_log_start_inside_a_batch_is_not_mistaken_for_the_end_of_a_batch(start: int) -> None:
    with broker(config=PLAIN) as b:
        batch = batch_of(b"a", b"b", b"c")
        patch_offset_and_epoch(batch, 2, 0)
        b.run(b.log.replica_writer.append_replica(batch, 0, NOW))
        b.settle()
        b.run(delete_records_before(b.log, start))
    assert sound(noted_up_to(b.files, 0)) == [2]
