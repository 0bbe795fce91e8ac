"""Retention of segments and pieces that are empty, lack timestamps, or have one in the future."""

from contextlib import nullcontext

import pytest

from rivven.config.settings import LONG_MAX
from rivven.config.topic_settings import TopicConfig
from rivven.log.compaction import swap
from rivven.log.retention import delete_expired, retained_start
from rivven.log.segment import segment_path
from rivven.testing.segment_keys import StaticSegmentKeys
from tests.unit.log.harness import DIRECTORY, NOW, batch_of, broker
from tests.unit.remote.tiers import tiers

FUTURE = NOW + 10**10
TIERED = {"remote_storage_enable": True, "local_retention_ms": 1000, "retention_ms": -1}


def write(b, *timestamps):
    """One segment for each timestamp."""
    for timestamp in timestamps:
        b.commit(batch_of(bytes(300), timestamp=timestamp))
        b.log.writer.roll(b.clock.ms)
    b.settle()


def rewrite(b, base, end, content=b""):
    """Replace segments as compaction does, when nothing with a timestamp is left."""
    path = swap.cleaned_path(DIRECTORY, base, "0")
    b.files.open(path, "new").write([content], 0)
    b.run(b.log.replace_segments([base], swap.PreparedSegment(base, end, len(content), -1, path)))
    b.settle()


def start_at(b, now_ms, remote_end=None):
    b.run(delete_expired(b.log, now_ms, remote_end))
    return b.log.log_start_offset


@pytest.mark.parametrize("sealed", [False, True])
@pytest.mark.parametrize("restart", [False, True])
def test_retention_dates_records_without_a_timestamp_by_their_file(sealed, restart):
    config, keys = TopicConfig(retention_ms=1000, encryption_enabled=sealed), StaticSegmentKeys()
    with broker(config=config, keys=keys) as first:
        write(first, -1)
        first.clock.ms += 500
        first.commit(batch_of(b"active", timestamp=-1))
        with broker(first.stop(), config, keys=keys) if restart else nullcontext(first) as b:
            assert [start_at(b, NOW + later) for later in (1000, 1001, 1500, 1501)] == [0, 1, 1, 2]


def test_rewriting_a_segment_without_timestamps_does_not_delay_its_retention():
    with broker(config=TopicConfig(retention_ms=1000)) as b:
        write(b, -1)
        b.clock.ms += 900
        rewrite(b, 0, 1, b.files.content(segment_path(DIRECTORY, 0)))
        assert [start_at(b, NOW + later) for later in (1000, 1001)] == [0, 1]


@pytest.mark.parametrize("limit", [{"retention_ms": 1000}, {"retention_ms": -1, "retention_bytes": 400}])
def test_retention_deletes_a_segment_emptied_by_compaction_only_together_with_the_next_one(limit):
    with broker(config=TopicConfig(**limit)) as b:
        write(b, NOW - 500, NOW - 500)
        rewrite(b, 0, 1)
        assert start_at(b, NOW) == 0
        write(b, NOW, NOW)
        assert start_at(b, NOW + 501) == 2


@pytest.mark.parametrize("restart", [False, True])
def test_future_timestamp_keeps_a_local_segment_only_until_it_is_uploaded(restart):
    config = TopicConfig(**TIERED)
    with broker(config=config) as first:
        write(first, FUTURE, FUTURE)
        with broker(first.stop(), config) if restart else nullcontext(first) as b:
            assert start_at(b, NOW + 1000, remote_end=2) == 0
            assert b.run(retained_start(b.log, NOW + 1001, LONG_MAX)) == 0
            assert [start_at(b, NOW + 1001, remote_end) for remote_end in (0, 1, 2)] == [0, 1, 2]


def test_retention_keeps_an_untiered_segment_with_a_future_timestamp():
    with broker(config=TopicConfig(retention_ms=1000)) as b:
        write(b, FUTURE)
        assert start_at(b, NOW + 5000) == 0


def test_retention_by_age_waits_for_unfinished_jobs_as_long_again():
    with broker(config=TopicConfig(retention_ms=1000)) as b:
        write(b, NOW, NOW, NOW)
        b.log.first_unfinished_job = 1
        assert [start_at(b, NOW + age_ms) for age_ms in (1000, 1001, 2000, 2001)] == [0, 1, 1, 3]


def test_retention_by_size_does_not_wait_for_jobs():
    with broker(config=TopicConfig(retention_bytes=1)) as b:
        write(b, NOW, NOW, NOW)
        b.log.first_unfinished_job = 0
        assert start_at(b, NOW) == 2


def test_remote_retention_waits_for_unfinished_jobs_as_long_again():
    with tiers(retention_ms=1000) as t:
        write(t.broker, NOW, NOW, NOW)
        t.upload()
        t.broker.log.first_unfinished_job = 1
        starts = []
        for step_ms in 1001, 999, 1:
            t.clock.ms += step_ms
            t.run(t.remote.expire())
            starts.append(t.remote.start)
        assert starts == [1, 1, 3]


def test_remote_retention_ages_objects_without_timestamps_by_upload_time_and_keeps_future_ones():
    with tiers(retention_ms=1000) as t:
        write(t.broker, -1, NOW, FUTURE)
        t.upload()
        t.clock.ms += 1000
        t.run(t.remote.expire())
        t.bucket.calls.clear()
        t.run(t.remote.expire())
        assert t.remote.start == 0 and not t.bucket.calls
        t.clock.ms += 1
        t.run(t.remote.expire())
        assert t.remote.start == 2


def test_remote_retention_deletes_an_empty_object_only_together_with_the_next_one():
    with tiers(retention_ms=1000) as t:
        write(t.broker, NOW - 500, NOW - 500)
        rewrite(t.broker, 0, 1)
        t.upload()
        t.run(t.remote.expire())
        assert t.remote.start == 0 and t.pieces()[0].size == 0
        t.clock.ms += 501
        t.run(t.remote.expire())
        assert t.remote.start == 2
