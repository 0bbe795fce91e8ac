"""A pass and the general path get the same seeded requests, and must leave the same files and state."""

import dataclasses
import errno
import random
from collections import Counter
from contextlib import ExitStack
from types import SimpleNamespace

import pytest

from rivven.config.settings import LONG_MAX
from rivven.config.topic_settings import TopicConfig
from rivven.errors import RivvenError
from rivven.log.bulk_append import NOT_APPENDED, AppendPass
from rivven.log.producers import Producers
from rivven.records.batch import parse_header
from rivven.testing.files import Fault
from rivven.testing.segment_keys import StaticSegmentKeys
from tests.seeds import seeds
from tests.unit.log.harness import LIMITS, NOW, ROOT, TOPIC, batch_of, broker
from tests.unit.log.logged import contents, directory_of, logging_broker, want_wal
from tests.unit.log.passing import append_generally, append_in_a_pass

PARTITIONS = 6
SEEDS = seeds(3)
SEQUENCE_MAX = 2**31 - 1
FLUSHING = [
    {},
    {},
    {"flush_messages": LONG_MAX, "flush_ms": LONG_MAX},
    {"flush_messages": 7, "flush_ms": LONG_MAX},
    {"flush_messages": LONG_MAX, "flush_ms": 500},
]


def random_config(chance):
    return TopicConfig(
        segment_bytes=chance.choice((6_000, 1 << 20)),
        segment_ms=chance.choice((20_000, LONG_MAX)),
        index_interval_bytes=chance.choice((0, 500)),
        encryption_enabled=chance.random() < 0.4,
        **chance.choice(FLUSHING),
    )


def random_batch(chance, log, now_ms):
    """Mostly the next batch of a producer, and at times a duplicate, a gap or another epoch."""
    values = [chance.randbytes(chance.choice((5, 300, 300, 2_000))) for _ in range(chance.randint(1, 2))]
    if chance.random() < 0.02:
        values = [bytes(70_000)]
    timestamp = -2 if chance.random() < 0.02 else now_ms + chance.randint(-50, 50)
    producer_id = chance.choice((-1, 7, 7, 8))
    entry = log.loaded and log.loaded.producers.get(producer_id)
    epoch, sequence = 1, chance.choice((0, SEQUENCE_MAX - 6))
    if entry:
        epoch, sequence = entry.epoch, (entry.batches[-1].last_sequence + 1) & SEQUENCE_MAX
        if chance.random() < 0.06:
            sequence = chance.choice((entry.batches[0].first_sequence, (sequence + 1) & SEQUENCE_MAX))
        elif chance.random() < 0.03:
            epoch, sequence = max(0, epoch + chance.choice((-1, 1))), chance.choice((0, sequence))
    return bytes(
        batch_of(*values, timestamp=timestamp, producer_id=producer_id, epoch=epoch, sequence=sequence)
    )


def state_of_segment(segment):
    positions = segment.end_position, segment.written_position, segment.unindexed_bytes
    index = None if segment.index is None else (segment.index.entries, segment.index.time_entries)
    uses_of_key = segment.seals if segment.seal else 0
    return positions, segment.max_timestamp, segment.max_timestamp_offset, index, uses_of_key


def state_of(log):
    ends = log.log_end_offset, log.written_end, log.durable_end, log.size_bytes, log.online
    if log.loaded is None:
        return ends
    segments = [*map(state_of_segment, log.loaded.segments)]
    end = log.written_end
    tail = log.tail_cache.read(end - 1, 1 << 20, end, True) if log.tail_cache else None
    return ends, segments, list(log.loaded.producers), log.loaded.touched, tail and b"".join(tail.buffers)


def codes(outcomes):
    return [each.code if isinstance(each, RivvenError) else ("offset", each) for each in outcomes]


class Twin:
    """One of the two directories. `told` has the acknowledgeable end that each log's listener heard last."""

    def __init__(self, stack, config):
        self.keys = StaticSegmentKeys(1)
        self.broker = stack.enter_context(logging_broker(config=config, keys=self.keys))
        self.logs = [self.broker.log, *map(self.broker.open, range(1, PARTITIONS))]
        self.told = {}
        for log in self.logs:
            log.progress_listener = lambda log: self.told.update({log.partition: log.acknowledgeable_end})

    def change(self, chance):
        """Something that happens between requests, while the threads are idle."""
        b, log, what = self.broker, chance.choice(self.logs), chance.randrange(12)
        if what == 0:
            want_wal(b)
        elif what == 1:
            config = random_config(chance)
            for each in self.logs:
                each.update_config(config)
        elif what == 2:
            self.keys.renew(TOPIC)
        elif what == 3:
            b.clock.ms += chance.choice((-30_000, 600, 30_000))
            b.threads.advance(0.6)
        elif what in (4, 5):
            error, written = chance.choice(((0, 9), (errno.EDQUOT, 0), (errno.EFBIG, 9), (errno.EFBIG, 0)))
            path = directory_of(log.partition) + "/"
            b.files.faults[:] = [
                Fault("write", error, log.loaded.active.data.path if log.loaded else path, written=written)
            ]
        elif what == 6:
            log.drop_decrypted()
        elif what == 7 and log.partition == PARTITIONS - 1:
            log.take_offline("for the test")
        elif (tail := log.open_tail()) is not None:
            tail.wanted = True
        b.settle()

    def effects(self):
        files = contents(self.broker.files, f"{ROOT}/partitions")
        return [*map(state_of, self.logs), self.told, files]


def discount_discarded_seals(monkeypatch):
    """A pass seals before it writes. So a batch that it leaves after a failed write uses the key twice, and
    is rightly counted twice. The first use is taken off here, so that the twins' counts must be equal.
    """
    leave_from = AppendPass._leave_from

    def leaving(self, usual, count):
        for each in usual[count:]:
            if each.segment.seal and each.place not in self.refusals:
                each.segment.seals -= 1
        return leave_from(self, usual, count)

    monkeypatch.setattr(AppendPass, "_leave_from", leaving)


@pytest.mark.parametrize("seed", [pytest.param(n, marks=[pytest.mark.medium] * (n > 0)) for n in SEEDS])
def test_append_pass_and_general_path_leave_equal_outcomes_files_and_state(seed, monkeypatch):
    discount_discarded_seals(monkeypatch)
    for module in ("bulk_append", "writer", "write_queue"):
        monkeypatch.setattr(f"rivven.log.{module}.new_nonces", lambda count: [bytes(12)] * count)
    chance, seen = random.Random(seed), Counter()
    with ExitStack() as stack:
        config = random_config(chance)
        fast, general = Twin(stack, config), Twin(stack, config)
        for step in range(120):
            numbers, now_ms = chance.sample(range(PARTITIONS), chance.randint(1, 4)), fast.broker.clock.ms
            batches = [random_batch(chance, fast.logs[number], now_ms) for number in numbers]
            views = [memoryview(bytearray(batch)) for batch in batches]
            outcomes, passed = append_in_a_pass([fast.logs[number] for number in numbers], views, now_ms)
            expected = [
                append_generally(general.logs[number], memoryview(bytearray(batch)), now_ms)
                for number, batch in zip(numbers, batches, strict=True)
            ]
            assert codes(outcomes) == codes(expected), step
            seen.update(passed=passed, all=len(batches))
            # The twins order their jobs differently. That would show with a fault or a relaxed sync.
            steady = fast.logs[0].config.flush_messages == 1 and not fast.broker.files.faults
            if chance.random() < 0.4 and steady:
                for twin in (fast, general):
                    twin.broker.threads.step()  # The next request may meet a running round.
                continue
            change = chance.random()
            for twin in (fast, general):
                twin.broker.settle()
            for found, wanted in zip(fast.effects(), general.effects(), strict=True):
                assert found == wanted, step
            for twin in (fast, general):
                twin.change(random.Random(change))
    assert seen["passed"] > seen["all"] // 8, seen


@pytest.mark.parametrize("seed", range(5))
def test_producer_entry_for_a_usual_batch_agrees_with_checking_and_recording_it(seed):
    chance, fast, general, advanced = random.Random(seed), Producers(2), Producers(2), 0
    log = SimpleNamespace(loaded=SimpleNamespace(producers=general))
    for base in range(0, 600, 2):
        header = parse_header(random_batch(chance, log, NOW))
        if header.producer_id < 0:
            continue
        sequence = header.producer_id, header.producer_epoch, header.base_sequence
        entry = fast.entry_after(
            *sequence, base, header.last_offset_delta, header.max_timestamp, NOW + base, 0
        )
        try:
            is_new = general.check(header) is None
        except RivvenError:
            is_new = False
        assert is_new or entry is None
        if is_new:
            general.record(header, base, -1, NOW + base)
        if entry is not None:
            fast.renew(header.producer_id, entry)
            advanced += 1
        elif is_new:
            fast.record(header, base, -1, NOW + base)
        assert list(fast) == list(general)
    assert advanced > 100


def next_pass(b, logs, sequence, ended=None, epoch_start=0):
    batches = [batch_of(b"value", producer_id=7, sequence=sequence) for _ in logs]
    usual = AppendPass(logs[0].context, logs[0].config, NOW)
    owners = [SimpleNamespace(log=log, leads=True, epoch_start=epoch_start) for log in logs]
    usual.append(owners, batches, [parse_header(batch) for batch in batches], ended)
    return usual


def with_two_batches_each(b):
    """Logs whose next batch is usual: their producer is known, and so are the bounds of their segments."""
    logs = [b.log, b.open(1), b.open(2)]
    for log in logs:
        log.progress_listener = lambda _log: None
        for sequence in range(2):
            b.append(batch_of(b"value", producer_id=7, sequence=sequence), log)
    b.settle()
    return logs


def test_pass_with_copies_in_the_write_ahead_log_is_the_only_member_for_its_logs():
    with logging_broker() as b:
        logs, ended = with_two_batches_each(b), []
        want_wal(b)
        usual = next_pass(b, logs, 2, ended.append)
        assert set(b.directory.committer._dirty) == {usual, logs[0].context.wal}
        assert ([log.durable_end for log in logs], ended) == ([2, 2, 2], [])
        b.settle()
        assert ([log.durable_end for log in logs], ended) == ([3, 3, 3], [True])


@pytest.mark.parametrize("logged", [False, True])
def test_pass_whose_round_fails_raises_no_durable_end_and_reports_the_failure(logged):
    with logging_broker() as b:
        logs, ended = with_two_batches_each(b), []
        if logged:
            want_wal(b)
        b.files.faults.append(Fault("sync"))
        assert next_pass(b, logs, 2, ended.append).bases == [2, 2, 2]
        b.settle()
        assert ([log.durable_end for log in logs], ended) == ([2, 2, 2], [False])


def test_pass_reports_a_log_that_went_offline_during_its_round():
    with logging_broker() as b:
        logs, ended = with_two_batches_each(b), []
        next_pass(b, logs, 2, ended.append)
        logs[1].take_offline("for the test")
        b.settle()
        assert ended == [False]


def test_pass_writes_nothing_more_after_a_write_has_failed_the_directory():
    with logging_broker() as b:
        logs = with_two_batches_each(b)
        b.files.faults.append(Fault("write", path=directory_of(1)))
        usual = next_pass(b, logs, 2)
        assert (usual.bases, list(usual.refusals)) == ([2, NOT_APPENDED, NOT_APPENDED], [1])
        assert logs[1].loaded.producers.get(7).batches[-1].last_sequence == 1


def test_pass_leaves_the_first_batch_of_a_producer_under_a_new_leader_to_the_general_path():
    with broker() as b:
        logs = with_two_batches_each(b)
        assert next_pass(b, logs, 2, epoch_start=2).bases == [NOT_APPENDED] * 3
        logs[0].leading_epoch = logs[0].leader_epoch + 1
        assert next_pass(b, logs, 2).bases == [NOT_APPENDED, 2, 2]


def test_pass_that_keeps_stalling_the_event_loop_leaves_its_later_batches_to_the_writer_thread(monkeypatch):
    with broker(config=dataclasses.replace(TopicConfig(), flush_messages=LONG_MAX)) as b:
        logs, blocked = with_two_batches_each(b), iter(range(100))
        kind = type(b.files.open(logs[0].loaded.active.data.path, "read"))

        def stalling(file, buffers, position, write=kind.write):
            b.clock.ms += 30
            return write(file, buffers, position)

        monkeypatch.setattr(kind, "write", stalling)
        monkeypatch.setattr("rivven.log.context.times_blocked", blocked.__next__)
        assert next_pass(b, logs, 2).bases == [2, NOT_APPENDED, NOT_APPENDED]


def test_batches_written_before_an_unexpected_error_in_a_pass_still_become_durable():
    with logging_broker() as b:
        logs = with_two_batches_each(b)
        want_wal(b)
        logs[1].tail_cache = SimpleNamespace(add=lambda *_: 1 / 0, clear=list)
        with pytest.raises(ZeroDivisionError):
            next_pass(b, logs, 2)
        b.settle()
        assert [(log.written_end, log.durable_end) for log in logs] == [(3, 3)] * 3


def test_listener_that_fails_after_a_round_keeps_no_other_log_of_its_pass_waiting():
    with logging_broker() as b:
        logs, ended = with_two_batches_each(b), []
        want_wal(b)
        logs[0].progress_listener = lambda _log: 1 / 0
        next_pass(b, logs, 2, ended.append)
        b.settle()
        assert ([log.durable_end for log in logs], ended) == ([3, 3, 3], [False])
        logs[0].progress_listener = None


@pytest.mark.parametrize("flush_messages", [1, LONG_MAX])
def test_listener_that_appends_to_a_later_log_of_the_pass_finds_its_batch_there(flush_messages):
    with logging_broker(config=TopicConfig(flush_messages=flush_messages)) as b:
        logs, bases = with_two_batches_each(b), []
        want_wal(b)
        logs[0].written_listener = lambda: bases.append(b.append(batch_of(b"later"), logs[2]).base_offset)
        assert (next_pass(b, logs, 2).bases, bases) == ([2, 2, 2], [3])
        logs[0].written_listener = None
        b.settle()
        assert (logs[2].written_end, len(b.read_all(logs[2]))) == (4, 4)


def test_pass_of_many_batches_holds_the_copies_of_only_a_few_at_once(monkeypatch):
    held, write = [], AppendPass._write
    monkeypatch.setattr("rivven.log.bulk_append.BATCHES_AT_ONCE", 2)
    monkeypatch.setattr(
        AppendPass, "_write", lambda self, usual: held.append(len(usual)) or write(self, usual)
    )
    with broker() as b:
        logs = with_two_batches_each(b)
        assert (next_pass(b, logs, 2).bases, held) == ([2, 2, 2], [2, 1])
        b.settle()
        assert [log.durable_end for log in logs] == [3, 3, 3]


def test_pass_over_more_logs_than_files_may_be_open_refuses_no_batch():
    with broker(limits=dataclasses.replace(LIMITS, open_files=2)) as b:
        logs = [b.open(partition) for partition in range(12)]
        for sequence in range(2):
            for log in logs:
                b.append(batch_of(b"value", producer_id=7, sequence=sequence), log)
        b.settle()
        b.files.open_files_max = b.files.open_files + 5
        assert next_pass(b, logs, 2).bases == [2] * 12


@pytest.mark.parametrize(("size", "written_during_the_round"), [(100, False), (16_000, True)])
def test_large_batch_is_written_while_its_file_is_synced_and_a_small_one_waits(
    size, written_during_the_round
):
    with broker() as b:
        b.append(batch_of(b"first"))
        context = b.log.context
        b.threads._workers.remove(context.committer.worker)  # The round begins, and does not end.
        b.settle()
        assert b.log.writer.syncing
        b.append(batch_of(bytes(size)))
        b.settle()
        assert (b.log.written_end == 2, b.log.durable_end) == (written_during_the_round, 0)
        b.threads._workers.append(context.committer.worker)
        b.settle()
        assert b.log.durable_end == 2
