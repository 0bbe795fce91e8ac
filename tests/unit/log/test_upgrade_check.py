"""What earlier brokers stored with wrong times, or unreadable, is found once and remembered."""

from __future__ import annotations

import dataclasses
import logging

import pytest

from rivven.config.topic_settings import TopicConfig
from rivven.log.corrected_timestamps import times_path
from rivven.log.partition_notes import LostRange, PartitionNotes
from rivven.log.retention import delete_expired, delete_records_before
from rivven.log.upgrade_check import EXAMINATION_NAME, Examiner, load_examination
from rivven.records.batch import assemble_batch, parse_header
from rivven.records.stored_timestamps import with_true_timestamps
from rivven.testing.segment_keys import StaticSegmentKeys
from tests.unit.log.harness import NOW, ROOT, Broker, batch_of, broker
from tests.unit.log.wrong_times import Inline, claiming

DAY = 86_400_000
SMALL = TopicConfig(segment_bytes=2000, index_interval_bytes=100, retention_ms=DAY)


def examiner_of(
    made: Broker, workers: Inline | None = None, keys: StaticSegmentKeys | None = None
) -> Examiner:
    return Examiner(
        ROOT,
        threads=made.threads,
        logs=lambda: list(made.directory),
        workers=workers or Inline(made),
        files=made.files,
        keys=keys,
        claims=set(),
        clock=made.clock,
    )


def examined(made: Broker) -> Examiner:
    examiner = examiner_of(made)
    made.run(examiner.run())
    return examiner


@pytest.mark.parametrize("claimed", [-1, 0, NOW + 3_000_000])
def test_retention_and_time_lookups_use_record_timestamps_once_old_segments_are_scanned(claimed: int) -> None:
    with broker(config=SMALL) as made:
        for number in range(40):
            stamp = NOW - 3 * DAY + number * 1000
            made.commit(claiming(claimed, b"v" * 100, b"v", timestamp=stamp))
        assert len(made.log.segments_view()) > 3
        examiner = examiner_of(made)
        assert examiner.is_pending(made.log)
        made.run(examiner.run())
        assert not examiner.is_pending(made.log)
        files = made.stop()
    with broker(files, config=SMALL) as made:
        for number in range(0, 40, 7):
            at = NOW - 3 * DAY + number * 1000
            assert made.run(made.log.reader.offset_for_timestamp(at, 80)) == (2 * number, at, 0)
        assert made.run(made.log.reader.offset_for_timestamp(NOW, 80)) is None
        assert made.run(made.log.reader.max_timestamp(80)) == (79, NOW - 3 * DAY + 39_001, 0)
        made.run(delete_expired(made.log, NOW))
        assert made.log.log_start_offset == 80
        made.settle()
        made.clock.ms += 100 * DAY
        made.threads.run_until_idle()
        assert not [
            name for name in made.files.list(made.log.path) if ".times" in name and "deleted" not in name
        ]


def test_post_upgrade_segment_scan_reads_correct_segments_once_and_writes_no_corrections() -> None:
    with broker(config=SMALL) as made:
        made.commit(*(batch_of(b"v" * 100) for _ in range(40)))
        workers = Inline(made)
        made.run(examiner_of(made, workers).run())
        assert workers.read == len(made.log.segments_view())
        assert not [name for name in made.files.list(made.log.path) if name.endswith(".times")]
        again = Inline(made)
        made.run(examiner_of(made, again).run())
        assert again.read == 0


def test_post_upgrade_segment_scan_has_nothing_to_examine_in_a_new_data_directory() -> None:
    with broker() as made:
        examined(made)
        made.commit(batch_of(b"v"))
        assert not examiner_of(made).is_pending(made.log)


def test_post_upgrade_segment_scan_logs_and_counts_an_unreadable_batch(
    caplog: pytest.LogCaptureFixture,
) -> None:
    with broker() as made:
        good, bad = batch_of(b"a"), batch_of(b"b", b"c")
        made.commit(good, memoryview(assemble_batch(parse_header(bad)._replace(attributes=1), b"not gzip")))
        with caplog.at_level(logging.ERROR):
            examiner = examined(made)
        [line] = [record.getMessage() for record in caplog.records]
        assert (
            f"{made.log.segments_view()[0].path}, position {len(good)}: nobody can read offsets 1 to 2"
            in line
        )
        assert examiner.unreadable() == 1
        found = load_examination(made.files, ROOT)
        assert found is not None
        [place] = found.unreadable
        assert place == (made.log.key, 0, len(good), 1, 2)
        assert examiner_of(made).unreadable() == 1, "it is still there at the next start"
        loaded = made.log.usable()
        lost_ranges = LostRange(0, len(good), made.log.size_bytes, 1, 3)
        loaded.notes = dataclasses.replace(loaded.notes, lost_ranges=(lost_ranges,))
        assert examiner.unreadable() == 0
        loaded.notes = PartitionNotes()
        assert examiner.unreadable() == 1
        made.run(delete_records_before(made.log, 3))
        assert examiner.unreadable() == 0


def test_post_upgrade_segment_scan_decrypts_encrypted_segments() -> None:
    keys = StaticSegmentKeys()
    config = TopicConfig(encryption_enabled=True, retention_ms=DAY)
    with broker(config=config, keys=keys) as made:
        made.commit(claiming(-1, b"v", timestamp=NOW - 3 * DAY))
        examiner = examiner_of(made, keys=keys)
        made.run(examiner.run())
        assert not examiner.is_pending(made.log)
        assert made.files.exists(times_path(made.log.segments_view()[0].path))
        made.run(delete_expired(made.log, NOW))
        assert made.log.log_start_offset == 1


def test_post_upgrade_segment_scan_reads_a_damaged_segment_only_once_per_start() -> None:
    with broker() as made:
        made.commit(batch_of(b"v" * 100))
        path = made.log.segments_view()[0].path
        made.files.open(path, "write").write((b"x",), 100)
        workers = Inline(made)
        examiner = examiner_of(made, workers)
        made.run(examiner.run())
        assert workers.read == 1
        assert examiner.is_pending(made.log), "the next start looks again"


def test_post_upgrade_segment_scan_starts_over_when_its_state_file_is_damaged() -> None:
    with broker() as made:
        made.commit(batch_of(b"v"))
        examined(made)
        file = made.files.open(f"{ROOT}/{EXAMINATION_NAME}", "write")
        file.write((b"\xff",), 20)
        assert load_examination(made.files, ROOT) is None
        assert examiner_of(made).is_pending(made.log)


def test_min_compaction_lag_protects_young_records_after_a_restart() -> None:
    """The times of closed segments are not in memory then."""
    config = TopicConfig(cleanup_policy=frozenset({"compact"}), segment_bytes=500, min_compaction_lag_ms=DAY)
    with broker(config=config) as made:
        made.commit(*(batch_of(b"v" * 100) for _ in range(10)))
        files = made.stop()
    with broker(files, config=config) as made:
        made.commit(batch_of(b"v"))
        made.threads.advance(10)  # a checkpoint: only what is below a saved recovery point can be cleaned
        assert made.log.cleanable(NOW) is None, "not before their times are known"
        assert made.run(made.log.load_cleaning_timestamps())
        view = made.log.cleanable(NOW)
        assert view is not None
        assert {segment.max_timestamp for segment in view.segments} == {NOW}
        assert {segment.first_timestamp for segment in view.segments} == {NOW}


def test_timestamp_correction_leaves_a_damaged_batch_unchanged() -> None:
    wrong = bytes(claiming(-1, b"value"))
    damaged = wrong.replace(b"value", b"vague")
    assert with_true_timestamps(damaged + wrong) == damaged + bytes(batch_of(b"value"))
