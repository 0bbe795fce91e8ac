"""Which resume point is saved, and when: never one that covers batches that a crash could take."""

import pytest

from rivven.config.topic_settings import TopicConfig
from rivven.log import resume_point, resume_saver
from rivven.log.resume_point import RESUME_NAME, SegmentPrefix
from tests.unit.log.harness import DIRECTORY, NOW, batch_of, broker

POINT = f"{DIRECTORY}/{RESUME_NAME}"
RELAXED = TopicConfig(flush_messages=1000, index_interval_bytes=1)


def write(b, count=2, size=resume_saver.UNSAVED_BYTES_MIN):
    """Each batch is worth a point, has entries in both indexes, and is not synced."""
    for _ in range(count):
        offset = b.log.log_end_offset
        b.commit(batch_of(bytes(size), timestamp=NOW + offset, producer_id=7, sequence=offset))


def sync(b):
    b.log.context.committer.mark_dirty(b.log.writer)
    b.settle()


def next_round(b):
    b.threads.advance(resume_saver.ROUND_SECONDS + 1)
    b.threads.advance(1)  # The pause after the visit.


def present(b):
    """What a point at the log's end must say."""
    active, end = b.log.usable().active, b.log.log_end_offset
    prefix = SegmentPrefix.of(active, end, has_epochs=b.log.leader_epoch > 0)
    return prefix, end, end - 1, active.index.entries, active.index.time_entries


def saved(b):
    if not b.files.exists(POINT):
        return None
    (prefix, index, state), _ = resume_point.load(b.files, DIRECTORY, 10)
    last_offset = state.producers.get(7).last_offset
    return prefix, state.offset, last_offset, index.entries, index.time_entries


@pytest.fixture
def b():
    """The active segment of its log begins at offset 3, and the checkpoint knows that."""
    with broker(config=RELAXED) as running:
        write(running, 3, size=1)
        running.log.writer.roll(NOW)
        running.settle()
        for _ in range(3):
            next_round(running)
        yield running


@pytest.mark.parametrize("beyond", [0, 1])
def test_busy_log_gets_the_point_of_an_earlier_round_once_all_its_batches_are_durable(b, beyond):
    write(b)
    sync(b)
    write(b, 1)
    first = present(b)
    next_round(b)
    write(b, 1)
    next_round(b)
    assert saved(b) is None and b.log.durable_end == first[0].next_offset - 1, (
        "a busy log is not synced for a point"
    )
    sync(b)
    write(b)
    second = present(b)
    next_round(b)
    assert (saved(b), present(b)) == (first, second)
    write(b, beyond)
    sync(b)
    write(b)
    next_round(b)
    assert saved(b) == second


def test_point_that_was_taken_earlier_does_not_replace_a_newer_one(b):
    write(b)
    next_round(b)
    write(b)
    sync(b)
    newest = present(b)
    next_round(b)
    assert (saved(b), resume_saver.unsaved_bytes(b.log)) == (newest, 0)
    write(b)
    next_round(b)
    assert saved(b) == newest


@pytest.mark.parametrize("change", ["roll", "truncation"])
def test_point_that_was_taken_before_a_roll_or_a_truncation_is_never_saved(b, change):
    write(b, 3)
    next_round(b)
    if change == "roll":
        b.log.writer.roll(NOW)
        b.settle()
    else:
        b.log.high_watermark = lambda: 0
        b.run(b.log.replica_writer.truncate_to(b.log.log_end_offset - 1))
    b.run(b.log.context.checkpoints.save(b.log))
    write(b, size=resume_saver.UNSAVED_BYTES_MIN + 5)
    sync(b)
    write(b, 1)
    taken_anew = present(b)
    next_round(b)
    assert saved(b) is None
    sync(b)
    write(b, 1)
    next_round(b)
    assert saved(b) == taken_anew


@pytest.mark.parametrize("epoch", [0, 1])
def test_point_says_whether_its_batches_may_have_a_leader_epoch(b, epoch):
    if epoch:
        b.log.begin_epoch(epoch, b.log.log_end_offset)
    write(b)
    sync(b)
    next_round(b)
    assert resume_point.load(b.files, DIRECTORY, 10)[0].prefix.has_epochs == bool(epoch)


def test_point_waits_until_the_leader_epochs_of_its_synced_batches_are_saved(b):
    write(b)
    b.log.begin_epoch(1, b.log.log_end_offset)
    write(b)
    sync(b)
    b.log.context.resume_saver._begin_round()  # Time stands still, so the epochs are not saved.
    b.settle()
    assert saved(b) is None and b.log.durable_end == b.log.log_end_offset
    for _ in range(2):
        next_round(b)
    assert saved(b) == present(b)


HINDRANCES = {
    "deleted": lambda log: log.delete(),
    "offline": lambda log: log.take_offline("it is damaged"),
    "truncating": lambda log: setattr(log, "truncating", True),
    "not loaded": lambda log: setattr(log, "loaded", None),
    "corrected timestamps": lambda log: setattr(log.usable().active, "wrong_timestamps", True),
}


@pytest.mark.parametrize("hindrance", HINDRANCES)
def test_no_point_is_saved_of_a_log_whose_state_must_not_outlast_a_crash(b, hindrance):
    write(b)
    sync(b)
    HINDRANCES[hindrance](b.log)
    next_round(b)
    assert saved(b) is None
    assert resume_saver.unsaved_bytes(b.log) == 0, "nor at a clean stop"


def test_no_point_takes_from_the_reserve_of_a_disk_that_is_nearly_full(b):
    write(b)
    sync(b)
    b.log.context.accepting = False
    next_round(b)
    assert saved(b) is None
    b.log.context.accepting = True
    next_round(b)
    assert saved(b) == present(b)


def test_point_that_waits_for_the_janitor_is_not_saved_once_the_broker_stops(b):
    write(b)
    sync(b)
    b.log.context.janitor.submit(b.directory.begin_stop)
    b.log.context.resume_saver._begin_round()
    b.settle()
    assert saved(b) is None and resume_saver.unsaved_bytes(b.log) == b.log.usable().active.end_position
