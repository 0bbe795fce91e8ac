"""A log under a clock that is ahead or behind, and after that clock is mended."""

from contextlib import contextmanager

import pytest

from rivven.config.topic_settings import TopicConfig
from rivven.log.context import LogLimits
from rivven.log.retention import delete_expired
from rivven.records.batch import parse_header
from tests.unit.clock import ManualClock, WanderingClock
from tests.unit.log.harness import NOW, Broker, batch_of

DAY = 86_400_000


class DoubtedClock(WanderingClock):
    def expiry_ms(self):
        return min(self.now_ms(), self.world.now_ms())


@contextmanager
def doubted(files=None, clock=None, thread_write_bytes=20_000, **settings):
    limits = LogLimits(producer_expiration_ms=DAY, thread_write_bytes=thread_write_bytes)
    b = Broker(files, TopicConfig(**settings), limits, clock or DoubtedClock(ManualClock(NOW)))
    try:
        yield b
    finally:
        b.loop.close()


def append(b, **fields):
    batch = batch_of(bytes(300), **fields)
    b.log.writer.append(batch, parse_header(batch), b.clock.now_ms())
    b.settle()


def after(b, ms):
    """Returns the log start after a pass of retention."""
    b.clock.world.ms += ms
    b.run(delete_expired(b.log, b.clock.expiry_ms()))
    return b.log.log_start_offset


def test_retention_by_size_continues_while_the_clock_is_in_doubt():
    with doubted(retention_ms=1, retention_bytes=400, segment_bytes=400) as b:
        for _ in range(3):
            append(b, timestamp=5)
        b.run(delete_expired(b.log, 0))
        assert b.log.log_start_offset == 1


@pytest.mark.parametrize("thread_write_bytes", [1, 20_000])
@pytest.mark.parametrize("wrong_ms", [-8 * DAY, 8 * DAY])
def test_segment_without_timestamps_is_not_dated_by_a_wrong_machine_clock(wrong_ms, thread_write_bytes):
    with doubted(thread_write_bytes=thread_write_bytes, retention_ms=DAY) as first:
        first.files.now_ms = lambda: first.clock.now_ms() + wrong_ms
        append(first, timestamp=-1)
        with doubted(first.stop(), first.clock, retention_ms=DAY) as b:
            assert (after(b, DAY), after(b, 1)) == (0, 1)


def test_segment_created_under_a_clock_that_was_ahead_still_rolls_after_segment_ms():
    with doubted(segment_ms=1000) as b:
        b.clock.leap(8 * DAY)
        append(b)
        append(b)
        b.clock.mend()
        for step_ms, segments in ((0, 1), (999, 1), (1, 2)):
            b.clock.world.ms += step_ms
            append(b)
            assert len(b.log.usable().segments) == segments


@pytest.mark.parametrize("wrong_ms", [8 * DAY, -8 * DAY])
@pytest.mark.parametrize("restart", [False, True])
def test_producer_state_written_under_a_wrong_clock_expires_after_its_normal_time(wrong_ms, restart):
    with doubted() as first:
        append(first, producer_id=1)
        after(first, 0)
        first.clock.leap(wrong_ms)
        append(first, producer_id=2)
        after(first, 0)
        assert len(first.log.usable().producers) == 2
        first.clock.mend()
        with doubted(first.stop() if restart else None, first.clock) as second:
            b = second if restart else first
            for step_ms, left in ((0, 2), (DAY, 2), (1, 0)):
                b.log.usable()
                after(b, step_ms)
                assert len(b.log.usable().producers) == left


def test_truncation_at_recovery_under_a_wrong_clock_does_not_age_a_segment():
    with doubted(retention_ms=DAY) as first:
        append(first, timestamp=-1)
        files, path = first.files, first.log.usable().active.data.path
        files.open(path, "write").write([b"torn"], files.size(path))
        files.restart()
        first.clock.leap(-8 * DAY)
        with doubted(files, first.clock, retention_ms=DAY) as b:
            assert b.log.log_end_offset == 1
            b.clock.mend()
            assert (after(b, DAY), after(b, 1)) == (0, 1)
