"""No record stays more than a span beyond retention.ms, and no timestamps give each batch a segment."""

import random
from dataclasses import replace

import pytest

from rivven.config.topic_settings import TopicConfig
from rivven.log import retention
from rivven.log.retention import delete_expired
from rivven.log.retention_bound import CLOCK_AHEAD_MS
from rivven.log.segment import UNKNOWN_TIMESTAMP
from rivven.records.batch import parse_header, patch_offset_and_epoch
from tests.unit.log.harness import NOW, batch_of, broker

RETENTION, SEGMENT = 1_000_000, 20_000
CONFIG = TopicConfig(retention_ms=RETENTION, segment_ms=SEGMENT)


def produce(made, timestamp):
    made.commit(batch_of(b"v", timestamp=timestamp))


def copy(made, timestamp):
    """As a follower, a bridge and a restore do, here after a gap that compaction has left."""
    batch, end = batch_of(b"v", timestamp=timestamp), made.log.log_end_offset
    patch_offset_and_epoch(batch, end + 1, 0)
    made.run(made.log.replica_writer.append_replica(batch, end, made.clock.ms))
    made.settle()


def timestamps_left(made):
    made.run(delete_expired(made.log, made.clock.ms))
    return [parse_header(batch).max_timestamp for batch in made.read_all()]


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("append", [produce, copy])
def test_old_record_expires_although_new_ones_follow_it_at_once(append, restarts):
    old = NOW - RETENTION + 10
    with broker(config=CONFIG) as first:
        for timestamp in old, old + SEGMENT, old + SEGMENT + 1, NOW:
            append(first, timestamp)
        assert len(timestamps_left(first)) == 4
        files = first.stop(clean=not restarts)
    with broker(files, CONFIG) as made:
        made.clock.ms = old + RETENTION + SEGMENT + 1
        assert timestamps_left(made) == [old + SEGMENT + 1, NOW]


def test_gap_survives_a_crash_when_the_clock_has_caught_up_with_its_segment():
    config = replace(CONFIG, segment_ms=2 * CLOCK_AHEAD_MS)
    ahead = NOW + 2 * CLOCK_AHEAD_MS
    with broker(config=config) as first:
        for _ in range(2):
            produce(first, ahead)
        first.clock.ms += CLOCK_AHEAD_MS + 1
        copy(first, ahead + config.segment_ms + 1)
        files = first.stop(clean=False)
    with broker(files, config) as made:
        assert [parse_header(batch).base_offset for batch in made.read_all()] == [0, 1, 3]


def test_first_check_after_a_start_deletes_all_expired_segments_and_reads_few_others(monkeypatch):
    monkeypatch.setattr(retention, "SEGMENTS_PER_JOB", 2)
    timestamps = [NOW - RETENTION + number * 2 * SEGMENT for number in range(10)]
    with broker(config=CONFIG) as first:
        for timestamp in timestamps:
            produce(first, timestamp)
        files = first.stop(clean=True)
    with broker(files, CONFIG) as made:
        made.clock.ms = timestamps[5] + RETENTION
        made.run(delete_expired(made.log, made.clock.ms))
        assert made.log.log_start_offset == 5
        assert made.log.usable().segments[-2].max_timestamp == UNKNOWN_TIMESTAMP


@pytest.mark.parametrize("append", [produce, copy])
def test_record_that_arrives_expired_waits_for_no_other(append):
    with broker(config=CONFIG) as made:
        append(made, NOW - RETENTION - SEGMENT)
        append(made, NOW - RETENTION + 2)
        made.clock.ms += 1
        assert timestamps_left(made) == [NOW - RETENTION + 2]


@pytest.mark.parametrize("append", [produce, copy])
@pytest.mark.parametrize(
    ("timestamp_of", "config", "segments_max"),
    [
        pytest.param(lambda _: NOW - RETENTION // 2, CONFIG, 1, id="old"),
        pytest.param(lambda number: number * 10 * SEGMENT, CONFIG, 1, id="an expired history"),
        pytest.param(lambda number: number * 10 * SEGMENT, replace(CONFIG, retention_ms=-1), 1, id="kept"),
        pytest.param(lambda number: NOW - number * 10 * SEGMENT, CONFIG, 1, id="backwards"),
        pytest.param(lambda number: NOW if number % 2 else 5, CONFIG, 2, id="back and forth"),
        pytest.param(lambda number: NOW if number % 2 else -1, CONFIG, 2, id="sometimes none"),
        pytest.param(lambda number: NOW + number * CLOCK_AHEAD_MS, CONFIG, 3, id="running away"),
        pytest.param(lambda number: NOW - random.Random(number).randrange(RETENTION), CONFIG, 8, id="random"),
    ],
)
def test_old_or_jumping_timestamps_begin_few_segments(append, timestamp_of, config, segments_max):
    with broker(config=config) as made:
        for number in range(30):
            append(made, timestamp_of(number))
        assert len(made.log.usable().segments) <= segments_max


SHORT = replace(CONFIG, segment_ms=100)
SPAN = RETENTION // 100


@pytest.mark.parametrize("append", [produce, copy])
def test_history_with_a_short_segment_ms_is_split_at_a_hundredth_of_the_retention(append):
    old = NOW - RETENTION + 10
    timestamps = [old, old + 101, old + SPAN // 2, old + SPAN, old + SPAN + 1]
    with broker(config=SHORT) as made:
        for timestamp in timestamps:
            append(made, timestamp)
        assert len(made.log.usable().segments) == 2
        made.clock.ms = old + SPAN + RETENTION
        assert timestamps_left(made) == timestamps
        made.clock.ms += 1
        assert timestamps_left(made) == timestamps[-1:]


@pytest.mark.parametrize("append", [produce, copy])
def test_live_records_roll_at_a_short_segment_ms_and_expire_neither_late_nor_early(append):
    timestamps = [NOW + step for step in (0, 99, 100, 199, 200)]
    with broker(config=SHORT) as made:
        for made.clock.ms in timestamps:
            append(made, made.clock.ms)
        assert len(made.log.usable().segments) == 3
        made.clock.ms = NOW + 99 + RETENTION
        assert timestamps_left(made) == timestamps
        made.clock.ms += 1
        assert timestamps_left(made) == timestamps[2:]
