"""Putting a compacted segment in place; `test_compactor` does it with the real compactor."""

from __future__ import annotations

import asyncio
from dataclasses import replace

from rivven.config.topic_settings import TopicConfig
from rivven.log.retention import delete_expired, delete_records_before
from rivven.testing.files import Fault
from rivven.testing.segment_keys import StaticSegmentKeys
from tests.unit.log.compaction.cleaned import CONFIG, _filled, _prepare
from tests.unit.log.harness import DIRECTORY, batch_of, broker


def test_compaction_takes_only_closed_durable_segments_below_the_saved_recovery_point() -> None:
    with broker(config=CONFIG) as b:
        for number in range(9):
            b.commit(batch_of(b"%d" % number * 50, producer_id=6, sequence=number))
        assert b.log.cleanable(b.clock.ms) is None, "no checkpoint yet"
        b.threads.advance(10)
        view = b.log.cleanable(b.clock.ms)
        assert view is not None
        segments = b.log.usable().segments
        assert [s.base_offset for s in view.segments] == [s.base_offset for s in segments[:-1]]
        assert view.segments[-1].end_offset == segments[-1].base_offset
        assert view.producer_last_offsets == {6: 8}
        b.log.update_config(TopicConfig(segment_bytes=300))
        assert b.log.cleanable(b.clock.ms) is None, "not compacted"


def test_partition_without_new_writes_is_compacted_after_a_clean_restart() -> None:
    with broker(config=CONFIG) as b:
        _filled(b)
        files = b.stop()
    with broker(files=files, config=CONFIG) as b:
        b.log.cleanable(b.clock.ms)
        b.threads.advance(10)
        assert b.log.cleanable(b.clock.ms) is not None


def test_compacted_segment_is_read_in_place_of_the_segments_it_replaced() -> None:
    with broker(config=CONFIG) as b:
        _filled(b)
        batches = b.read_all()
        old, prepared = _prepare(b, keep=[1, 3])
        assert b.run(b.log.replace_segments(old, prepared))
        expected = [batches[1], batches[3], *batches[4:]]
        assert b.read_all() == expected
        result = b.run(b.log.reader.read_from_disk(0, 1, 9, at_least_one=True))
        assert result.first_offset == 1, "an offset in a hole gives the batch that follows"
        assert b.log.size_bytes == sum(len(batch) for batch in expected)
        names = b.files.list(DIRECTORY)
        assert not [name for name in names if name.endswith((".swap", ".cleaned"))]
        assert "00000000000000000002.log" not in names
        b.commit(batch_of(b"more"))
        files = b.stop()
    with broker(files=files, config=CONFIG) as b:
        assert b.read_all()[: len(expected)] == expected
        files = b.stop(clean=False)
    with broker(files=files, config=CONFIG) as b:
        assert b.read_all()[: len(expected)] == expected, "holes are accepted below the recovery point"


def test_records_removed_by_compaction_are_not_served_from_memory() -> None:
    keys = StaticSegmentKeys()
    with broker(config=replace(CONFIG, encryption_enabled=True), keys=keys) as b:
        _filled(b)
        old, prepared = _prepare(b, keep=[1])
        before = b.log.reader.read(0, 1, 9, at_least_one=True)
        assert before is not None
        assert before.first_offset == 0, "the control: kept open in memory"
        assert b.run(b.log.replace_segments(old, prepared))
        assert b.run(b.log.reader.read_from_disk(0, 1, 9, at_least_one=True)).first_offset == 1
        after = b.log.reader.read(0, 1, 9, at_least_one=True)
        assert after is not None
        assert after.first_offset == 1


def test_reads_skip_segments_whose_records_were_all_removed_by_compaction() -> None:
    with broker(config=CONFIG) as b:
        _filled(b)
        batches = b.read_all()
        old, prepared = _prepare(b, keep=[], old=3)
        assert b.run(b.log.replace_segments(old, prepared))
        assert b.read_all() == batches[6:]
        assert b.log.log_start_offset == 0
        assert b.run(b.log.reader.read_from_disk(1, 1000, 9, at_least_one=True)).first_offset == 6


def test_segment_replacement_does_nothing_when_the_old_segments_were_deleted() -> None:
    with broker(config=CONFIG) as b:
        _filled(b)
        old, prepared = _prepare(b, keep=[1])
        b.run(delete_records_before(b.log, 5))
        before = b.read_all()
        assert not b.run(b.log.replace_segments(old, prepared))
        assert b.read_all() == before


def test_no_records_are_deleted_while_segments_are_being_replaced() -> None:
    with broker(config=CONFIG) as b:
        _filled(b)
        old, prepared = _prepare(b, keep=[1, 3])
        task = b.loop.create_task(b.log.replace_segments(old, prepared))
        b.run(delete_records_before(b.log, 5))
        while not task.done():
            b.run(delete_expired(b.log, b.clock.ms))
            b.threads.step()
        assert task.result()
        b.run(delete_expired(b.log, b.clock.ms))
        assert b.log.usable().segments[0].base_offset == 4
        assert len(b.read_all()) == 4


def test_deleting_a_partition_during_segment_replacement_fails_nothing_else() -> None:
    with broker(config=CONFIG) as b:
        _filled(b)
        other = b.open(1)
        old, prepared = _prepare(b, keep=[1])
        task = b.loop.create_task(b.log.replace_segments(old, prepared))
        b.run(b.directory.delete_partition(b.log.topic_id, 0))
        for _ in range(20):
            b.settle()
            b.run(other.writer.flush())
        assert task.done() and b.directory.online


def test_disk_failure_during_segment_replacement_takes_the_log_directory_offline() -> None:
    with broker(config=CONFIG) as b:
        _filled(b)
        batches = b.read_all()
        old, prepared = _prepare(b, keep=[1, 3])
        b.files.faults.append(Fault("remove"))
        assert not b.run(b.log.replace_segments(old, prepared))
        assert not b.directory.online
        files = b.stop(clean=False)
    with broker(files=files, config=CONFIG) as b:
        assert b.read_all() == [batches[1], batches[3], *batches[4:]], "the next start completes it"


def test_cancelled_compactor_leaves_no_half_replaced_segments() -> None:
    """The swap is decided on a thread: whoever asked for it may be gone, the log must take part in it."""
    for steps in range(12):
        with broker(config=CONFIG) as b:
            _filled(b)
            batches = b.read_all()
            old, prepared = _prepare(b, keep=[1, 3])
            task = b.loop.create_task(b.log.replace_segments(old, prepared))
            for _ in range(steps):
                b.loop.run_until_complete(asyncio.sleep(0))
                b.threads.step()
            task.cancel()
            files = b.stop()
        with broker(files=files, config=CONFIG) as b:
            assert b.directory.was_clean
            expected = [batches[1], batches[3], *batches[4:]] if steps else batches
            assert b.read_all() == expected


def test_segment_replacement_by_compaction_clears_the_tail_cache() -> None:
    with broker(config=CONFIG) as b:
        _filled(b)
        tail = b.log.open_tail()
        assert tail is not None
        for number, batch in enumerate(b.read_all()):
            tail.add(batch, number + 1)
        assert len(tail) == 9
        assert b.run(b.log.replace_segments(*_prepare(b, keep=[1, 3])))
        assert b.log.context.hot_memory.used_bytes == 0
        result = b.log.reader.read(4, 1, 9, at_least_one=True)
        assert result is not None and result.first_offset == 4
