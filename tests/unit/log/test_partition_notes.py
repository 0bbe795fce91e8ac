"""What a partition tells beside its segments: where it starts, which gaps are none, what is given up."""

from __future__ import annotations

import dataclasses

import pytest

from rivven.config.topic_settings import TopicConfig
from rivven.log.checkpoint import CHECKPOINT_NAME, ENDS_NAME
from rivven.log.compaction.swap import PreparedSegment, cleaned_path, store_first_dirty_offset
from rivven.log.framed_file import FramedFileDamaged
from rivven.log.offline.verify import verify
from rivven.log.partition_notes import NO_SEGMENT, NOTES_NAME, LostRange, PartitionNotes, decode, encode, load
from rivven.log.retention import delete_records_before
from rivven.testing.files import CrashFiles
from tests.unit.log.harness import DIRECTORY, NOW, ROOT, Broker, batch_of, broker

NOTES = f"{DIRECTORY}/{NOTES_NAME}"
ROLLING = TopicConfig(segment_bytes=250)


def _segments(files: CrashFiles) -> list[str]:
    return sorted(name for name in files.list(DIRECTORY) if name.endswith(".log"))


def test_partition_metadata_file_round_trips_and_is_refused_when_truncated() -> None:
    notes = PartitionNotes(
        7, 3, {0: 50, 100: 200}, (LostRange(0, 10, 20, 30, 40, 99), LostRange(NO_SEGMENT, 0, 0, 60, 70))
    )
    payload = encode(notes)
    assert decode("x", payload) == notes
    for length in range(len(payload)):
        with pytest.raises(FramedFileDamaged):
            decode("x", payload[:length])


def test_partition_metadata_accepts_only_offset_gaps_from_compaction_repair_or_older_versions() -> None:
    notes = PartitionNotes(0, 10, {20: 40}, (LostRange(NO_SEGMENT, 0, 0, 40, 60),))
    assert notes.allows_gap_between(0, 5, 10), "older than the notes"
    assert not notes.allows_gap_between(10, 15, 20)
    assert notes.allows_gap_between(20, 25, 40) and notes.allows_gap_between(20, 25, 60)
    assert not notes.allows_gap_between(20, 25, 61)
    assert notes.with_compacted_range(0, 60).reaches == {0: 60}, "one segment took the place of all"
    later = notes.with_log_start(60, first_segment=60)
    assert (later.reaches, later.lost_ranges, later.log_start_offset) == ({}, (), 60)


def test_log_start_survives_the_loss_of_the_checkpoint() -> None:
    with broker(config=ROLLING) as b:
        b.commit(*(batch_of(b"%d" % number) for number in range(9)))
        b.run(delete_records_before(b.log, 4))
        b.threads.advance(10)
        files = b.stop(clean=False)
    files.remove(f"{ROOT}/{CHECKPOINT_NAME}")
    for _ in range(2):
        with broker(files=files, config=ROLLING) as b:
            assert b.log.online and (b.log.log_start_offset, b.log.log_end_offset) == (4, 9)
            b.stop(clean=False)


@pytest.mark.parametrize("lost", [(CHECKPOINT_NAME,), (CHECKPOINT_NAME, ENDS_NAME)])
def test_lost_log_checkpoint_loses_no_record(lost: tuple[str, ...]) -> None:
    with broker(config=ROLLING) as b:
        b.commit(*(batch_of(b"%d" % number) for number in range(9)))
        files = b.stop(clean=False)
    for name in lost:
        files.remove(f"{ROOT}/{name}")
    damaged = f"{DIRECTORY}/{_segments(files)[1]}"
    whole = files.content(damaged)
    with broker(files=files, config=ROLLING) as b:
        assert len(b.read_all()) == 9
        b.stop(clean=False)
    for name in lost:
        files.remove(f"{ROOT}/{name}")
    files.put(damaged, whole[:-1] + b"?")
    with broker(files=files, config=ROLLING) as b:
        assert not b.log.online and damaged in str(b.log.offline_reason)
    assert len(_segments(files)) > 2, "nothing is cut"


def test_partition_with_an_unknown_log_start_stays_offline_until_a_repair() -> None:
    with broker() as b:
        b.commit(batch_of(b"x"))
        files = b.stop()
    files.remove(f"{ROOT}/{CHECKPOINT_NAME}")
    files.remove(NOTES)
    for _ in range(2):
        with broker(files=files) as b:
            assert not b.log.online and "rivven log repair" in str(b.log.offline_reason)
            b.stop()


def test_partition_written_by_an_older_version_gets_a_metadata_file_with_its_log_start() -> None:
    with broker() as b:
        b.commit(batch_of(b"x"), batch_of(b"y"))
        b.run(delete_records_before(b.log, 1))
        files = b.stop()
    files.remove(NOTES)
    with broker(files=files) as b:
        assert b.directory.was_clean and len(b.read_all()) == 1
        b.settle()
        assert load(files, DIRECTORY) == PartitionNotes(1)


@pytest.mark.parametrize("clean", [True, False])
@pytest.mark.parametrize("missing", [0, 1, 2])
def test_missing_segment_takes_its_partition_offline(missing: int, clean: bool) -> None:
    """Also where the recovery point is behind all of them: consumers used to pass over it in silence."""
    with broker(config=ROLLING) as b:
        b.commit(*(batch_of(b"x" * 40) for _ in range(9)))
        b.threads.advance(10)
        files = b.stop(clean=clean)
    names = _segments(files)
    assert len(names) > 3
    files.remove(f"{DIRECTORY}/{names[missing]}")
    with broker(files=files, config=ROLLING) as b:
        if clean:
            with pytest.raises(Exception, match="offline"):
                b.log.usable()
        assert not b.log.online


def _compacted(b: Broker) -> None:
    """Put a segment without its last two records in place of the first two."""
    kept = b.read_all()[:1]
    path = cleaned_path(DIRECTORY, 0, "ab")
    content = b"".join(bytes(batch) for batch in kept)
    b.files.put(path, content)
    segments = b.log.usable().segments
    prepared = PreparedSegment(0, segments[2].base_offset, len(content), NOW, path)
    assert b.run(b.log.replace_segments([segment.base_offset for segment in segments[:2]], prepared))


def test_compaction_gap_is_accepted_but_a_missing_segment_after_it_is_detected() -> None:
    config = dataclasses.replace(ROLLING, cleanup_policy=("compact",))
    with broker(config=config) as b:
        b.commit(*(batch_of(b"x" * 40) for _ in range(9)))
        b.threads.advance(10)
        _compacted(b)
        files = b.stop(clean=False)
    with broker(files=files, config=config) as b:
        assert b.log.online and len(b.read_all()) == 6
        b.threads.advance(10)
        files = b.stop(clean=False)
    files.remove(f"{DIRECTORY}/{_segments(files)[1]}")
    with broker(files=files, config=config) as b:
        assert not b.log.online


def test_log_end_after_a_compacted_segment_survives_a_torn_write_and_a_second_crash() -> None:
    config = dataclasses.replace(ROLLING, cleanup_policy=("compact",))
    with broker(config=config) as b:
        b.commit(*(batch_of(b"x" * 40) for _ in range(4)))
        b.log.writer.roll(NOW)
        b.threads.advance(10)
        _compacted(b)
        files = b.stop(clean=False)
    files.put(f"{DIRECTORY}/{_segments(files)[-1]}", bytes(100))
    for _ in range(2):
        with broker(files=files, config=config) as b:
            assert b.log.online and b.log.log_end_offset == 4
            files = b.stop(clean=False)
        assert not verify(files, ROOT).damaged


def test_offset_gaps_left_by_older_versions_are_accepted() -> None:
    config = dataclasses.replace(ROLLING, cleanup_policy=("compact",))
    with broker(config=config) as b:
        b.commit(*(batch_of(b"x" * 40) for _ in range(9)))
        b.threads.advance(10)
        _compacted(b)
        files = b.stop(clean=False)
    files.remove(NOTES)
    store_first_dirty_offset(files, DIRECTORY, 4)  # as every pass ends
    report = verify(files, DIRECTORY)
    assert not report.damaged and "are missing" in report.findings[0].reason, "accepted, and listed"
    with broker(files=files, config=config) as b:
        assert b.log.online and len(b.read_all()) == 6
