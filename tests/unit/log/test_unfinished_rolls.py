"""A clean stop does not work through the rolls that the janitor has not finished, and loses nothing by it."""

import random
from dataclasses import replace

import pytest

from rivven.config.topic_settings import TopicConfig
from rivven.log.clean_shutdown import ROLLS_INDEXED_MAX
from rivven.log.producer_snapshots import snapshot_offsets
from rivven.log.retention import delete_expired
from rivven.log.segment_index import index_paths
from rivven.testing.files import PowerCut
from tests.unit.log.harness import DIRECTORY, NOW, batch_of, broker

CONFIG = TopicConfig(retention_ms=1_000_000)
ROLLS = ROLLS_INDEXED_MAX + 4


def numbered(number):
    return batch_of(b"v", timestamp=NOW + number, producer_id=7, sequence=number)


def queue_rolls(made, count):
    """Commits one batch for each segment, while the janitor does not get to its jobs."""
    jobs, held = made.log.context.janitor.jobs, []
    for number in range(count):
        made.append(numbered(number))
        made.log.writer.roll(NOW)
        while jobs or made.threads.step():
            held += jobs
            jobs.clear()
    jobs.extend(held)
    assert len(made.log.usable().finishing) == count


def test_disk_operations_of_a_stop_do_not_grow_with_the_queue():
    def operations(count):
        with broker(config=CONFIG) as made:
            queue_rolls(made, count)
            before = made.files.operations
            return made.stop().operations - before

    # Each segment's own file may have to be synced.
    assert operations(ROLLS + 20) <= operations(ROLLS) + 20


def test_start_after_such_a_stop_is_clean_and_has_records_producers_and_timestamps():
    with broker(config=CONFIG) as first:
        queue_rolls(first, ROLLS)
        files = first.stop()
    files.crash(random.Random(0))
    with broker(files, CONFIG) as made:
        assert made.directory.was_clean
        made.commit(numbered(ROLLS - 1))  # A retry.
        assert made.log.log_end_offset == ROLLS
        made.clock.ms = NOW + CONFIG.retention_ms + ROLLS - 2
        made.run(delete_expired(made.log, made.clock.ms))
        assert (made.log.log_start_offset, len(made.read_all())) == (ROLLS - 2, 2)


def test_stop_replaces_an_outdated_index_file_anywhere_in_the_queue():
    with broker(config=CONFIG) as made:
        queue_rolls(made, ROLLS)
        segment = made.log.usable().finishing[-1].segment
        offsets, times = index_paths(segment)
        made.files.put(times, b"outdated")
        files = made.stop()
    assert files.content(offsets) == segment.index.encode_offsets()
    assert files.content(times) == segment.index.encode_times()


def test_tiered_log_gets_a_producer_snapshot_for_each_segment():
    with broker(config=replace(CONFIG, remote_storage_enable=True)) as made:
        queue_rolls(made, ROLLS)
        assert snapshot_offsets(made.stop().list(DIRECTORY)) == list(range(1, ROLLS + 1))


@pytest.mark.medium
def test_power_cut_at_any_step_of_such_a_stop_loses_nothing():
    for step in range(1, 1000):
        with broker(config=CONFIG) as first:
            queue_rolls(first, ROLLS)
            files = first.files
            files.cut_power_at = files.operations + step
            try:
                first.stop()
            except PowerCut:
                first.kill()
            else:
                break
        files.crash(random.Random(step))
        with broker(files, CONFIG) as made:
            made.commit(numbered(ROLLS - 1))
            assert len(made.read_all()) == ROLLS
    assert 1 < step < 999
