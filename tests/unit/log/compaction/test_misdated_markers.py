"""A marker keeps its time when delete.retention.ms changes, and one that 0.9.0 misdated is corrected."""

import pytest

from rivven.config.topic_settings import TopicConfig
from rivven.log.compaction.batch import CleaningRules, clean_marker
from rivven.log.compaction.key_map import KeyMap
from rivven.log.compaction.plan import plan_cleaning
from rivven.log.retention import delete_expired
from rivven.records.batch import (
    BatchHeader,
    crc_matches,
    parse_header,
    patch_max_timestamp,
    patch_offset_and_epoch,
    read_records,
)
from rivven.records.control import Marker, build_marker
from tests.unit.log.harness import NOW, batch_of, broker

HOUR, MONTH = 3_600_000, 30 * 86_400_000


def cleaned(marker, delete_retention_ms, *, needed=False):
    rules = CleaningRules(KeyMap(1 << 10, b"s"), 10, NOW + 1, delete_retention_ms)
    return clean_marker(memoryview(marker), parse_header(marker), rules, needed).batch or marker


def times_of(marker):
    header = parse_header(marker)
    assert crc_matches(marker, 0, header)
    [record] = read_records(marker, 0, header)
    return header.max_timestamp, record.timestamp


def lowered_marker():
    return cleaned(cleaned(build_marker(7, 0, Marker(True, 0), NOW), MONTH), HOUR)


def misdated_marker():
    """What 0.9.0 made of `lowered_marker`."""
    marker = lowered_marker()
    patch_max_timestamp(marker, NOW + 1 + MONTH)
    return marker


def test_marker_keeps_its_time_when_its_delete_horizon_is_set_again():
    marker = lowered_marker()
    assert parse_header(marker).delete_horizon_ms == NOW + 1 + HOUR
    assert times_of(marker) == (NOW, NOW)


@pytest.mark.parametrize(("delete_retention_ms", "needed"), [(HOUR, False), (HOUR, True), (1, False)])
def test_compaction_gives_a_misdated_marker_its_time_back(delete_retention_ms, needed):
    assert times_of(cleaned(misdated_marker(), delete_retention_ms, needed=needed)) == (NOW, NOW)


@pytest.mark.parametrize("stored_by", ["this version", "0.9.0", "0.9.0, killed"])
def test_misdated_marker_holds_up_neither_compaction_nor_retention(monkeypatch, stored_by):
    policy = frozenset({"compact", "delete"})
    config = TopicConfig(
        cleanup_policy=policy, min_compaction_lag_ms=1000, retention_ms=HOUR, index_interval_bytes=0
    )
    with monkeypatch.context() as patch, broker(config=config) as first:
        if stored_by != "this version":  # Its time index has the wrong time too.
            patch.setattr(BatchHeader, "trusted_timestamp", property(lambda header: header.max_timestamp))
        first.commit(batch_of(b"old"), batch_of(b"new"))
        marker = misdated_marker()
        patch_offset_and_epoch(marker, 2, 0)
        first.run(first.log.replica_writer.append_replica(memoryview(marker), 2, NOW))
        first.run(first.log.close_segments(3))
        assert (first.log.usable().segments[-2].max_timestamp == NOW) == (stored_by == "this version")
        files = first.stop(clean=stored_by != "0.9.0, killed")
    with broker(files, config) as made:
        made.clock.ms += 2 * HOUR
        made.run(made.log.close_segments(3))
        made.run(made.log.load_cleaning_timestamps())
        assert plan_cleaning(made.log.cleanable(made.clock.ms), 0, made.clock.ms).end_offset == 3
        made.run(delete_expired(made.log, made.clock.ms))
        assert made.log.log_start_offset == 3
