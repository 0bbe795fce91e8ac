"""Transactions in one log: chosen histories that the simulation meets rarely or never."""

from __future__ import annotations

import tracemalloc
from dataclasses import replace

import pytest

from rivven.config.topic_settings import TopicConfig
from rivven.log.context import LogLimits
from rivven.log.offline.dump import dump_segment
from rivven.log.offline.verify import verify
from rivven.log.retention import delete_expired, delete_records_before
from rivven.records.batch import parse_header
from rivven.testing.files import CrashFiles
from tests.simulation.log.life import Life
from tests.unit.log.compacting import COMPACTED, compact
from tests.unit.log.encryption.reencryption_keys import ReencryptionTestKeys
from tests.unit.log.harness import DIRECTORY, NOW, ROOT, Broker, batch_of, broker
from tests.unit.log.offline.repairing import SEALED, kinds, repaired, segments
from tests.unit.log.transactional import ABORT, COMMIT, data, ending, read_committed


def aborted_then_committed(b: Broker) -> None:
    b.commit(data(7, b"no"), ending(7, ABORT), data(7, b"yes"), ending(7, COMMIT))


def keys_in(b: Broker) -> list[bytes | None]:
    return list(b.run(read_committed(b.log)).values())


def paths(files: CrashFiles, suffix: str) -> list[str]:
    return [f"{DIRECTORY}/{name}" for name in sorted(files.list(DIRECTORY)) if name.endswith(suffix)]


def test_compaction_removes_an_abort_marker_one_retention_time_after_its_records() -> None:
    with broker(config=COMPACTED) as b:
        aborted_then_committed(b)
        b.commit(data(7, b"more"), ending(7, COMMIT))
        for now_ms, first in ((0, 1), (1000, 1), (1099, 1), (1100, 2), (9000, 2)):
            assert compact(b, now_ms) == list(range(first, 6))
            assert keys_in(b) == [b"yes", b"more"]


def test_compaction_keeps_the_batches_and_markers_that_hold_producer_state() -> None:
    with broker(config=COMPACTED) as b:
        b.commit(data(7, b"a", sequence=0), ending(7, ABORT))  # It has the next sequence.
        b.commit(data(8, b"a", sequence=0), ending(8, ABORT, epoch=1))  # It has the epoch.
        b.commit(ending(7, ABORT), ending(7, ABORT))
        assert [compact(b, now_ms) for now_ms in (0, 1000, 2000)][-1] == [0, 1, 3, 5]
        assert parse_header(b.read_all()[0]).record_count == 0


def test_compaction_keeps_the_last_batch_without_its_tombstone_so_readers_reach_the_end() -> None:
    with broker(config=COMPACTED) as b:
        b.commit(batch_of(b"a"), batch_of(None))
        assert [compact(b, now_ms) for now_ms in (0, 1000, 2000)] == [[1]] * 3
        assert parse_header(b.read_all()[0]).record_count == 0
        b.commit(batch_of(b"b"))
        assert compact(b, 3000) == [2]


@pytest.mark.parametrize("removal", ["compaction", "retention"])
def test_old_producer_snapshot_does_not_reopen_a_transaction_whose_marker_is_gone(removal: str) -> None:
    with broker(config=COMPACTED) as b:
        b.commit(data(7, b"no"))
        b.log.writer.roll(NOW)
        b.commit(ending(7, ABORT), data(-1, b"other"))
        b.log.usable().producers.forget([7])
        if removal == "compaction":
            assert [compact(b, now_ms) for now_ms in (0, 1000, 2000)][-1] == [2]
        else:
            b.run(delete_records_before(b.log, 3))
        b.commit(data(-1, b"last"))
        files = b.stop(clean=False)
    _old, new = paths(files, ".snapshot")
    files.remove(new)
    with broker(files, COMPACTED) as b:
        assert keys_in(b)[-1:] == [b"last"]


@kinds
@pytest.mark.parametrize("clean", [True, False])
def test_transaction_stays_aborted_when_log_repair_drops_its_abort_marker(config, keys, clean: bool) -> None:
    with broker(config=config, keys=keys) as b:
        aborted_then_committed(b)
        files = b.stop(clean=clean)
    dumped = list(dump_segment(files, segments(files)[0]))
    assert [batch.marker for batch in dumped] == [None, ABORT, None, COMMIT]
    repaired(files, segments(files)[0], dumped[1].position)
    for _ in range(2):
        with broker(files, config, keys=keys) as b:
            assert keys_in(b) == [b"yes"]
            b.stop()
        files.remove(*paths(files, ".txnindex"))


def test_reencryption_keeps_transaction_outcomes() -> None:
    with broker() as b:
        aborted_then_committed(b)
        files = b.stop()
    life = Life(files, ReencryptionTestKeys(), SEALED)
    assert keys_in(life.broker) == [b"yes"]
    life.reencrypt()
    assert all(batch.sealed for batch in dump_segment(files, segments(files)[0]))
    assert keys_in(life.broker) == [b"yes"]
    life.broker.stop()
    for path in paths(files, ".snapshot"):
        files.remove(path)
    with broker(files, SEALED, keys=life.keys) as b:
        assert keys_in(b) == [b"yes"]


def test_open_transaction_survives_producer_eviction_expiry_and_a_lost_snapshot() -> None:
    with broker(limits=LogLimits(producers_per_partition=2)) as b:
        b.commit(data(7, b"open"), *(batch_of(b"v", producer_id=other) for other in range(5)))
        assert [producer for producer, _ in b.log.active_producers()] == [7, 4]
        assert b.log.usable().producers.forget([7, 4]) == 1
        files = b.stop()
    files.remove(*paths(files, ".snapshot"))
    with broker(files) as b:
        assert keys_in(b) == []
        b.commit(ending(7, ABORT))
        assert keys_in(b) == [b"k"] * 5


@pytest.mark.parametrize("outcome", [COMMIT, ABORT], ids=["commit", "abort"])
def test_each_transaction_is_undecided_until_the_high_watermark_has_passed_its_marker(outcome) -> None:
    # The first watermark matters, because a call forgets the transactions that it finds decided.
    stable_ends = [0, 0, 2, 2, 4, 4, 6]
    for first in range(len(stable_ends)):
        with broker() as b:
            b.log.high_watermark = lambda: 0
            b.commit(*(batch for each in (7, 8, 9) for batch in (data(each, b"v"), ending(each, outcome))))
            assert [b.log.stable_end(mark) for mark in range(first, len(stable_ends))] == stable_ends[first:]


def test_log_without_transactions_writes_the_first_producer_snapshot_format() -> None:
    files = CrashFiles()
    for batch, version in ((batch_of(b"v", producer_id=1), 1), (data(7, b"a"), 2)):
        with broker(files) as b:
            b.commit(batch)
            assert (b.log.transactions is None) == (version == 1)
            b.stop()
        assert files.open(paths(files, ".snapshot")[-1], "read").read(6, 0) == b"RVPS\0%c" % version


def test_transaction_index_is_verified_and_deleted_with_its_records() -> None:
    with broker(config=TopicConfig(retention_ms=1)) as b:
        aborted_then_committed(b)
        b.log.writer.roll(NOW)
        b.settle()
        (path,) = paths(b.files, ".txnindex")
        b.files.put(path, b"damaged")
        assert [(each.path, each.damage) for each in verify(b.files, DIRECTORY).findings] == [(path, False)]
        read = b.read_all()
        b.run(delete_expired(b.log, NOW + 10))
        assert b.run(b.log.reader.with_aborted(0, 4, read, 0)) == ([], []), "a slow read is given up"
        assert not paths(b.stop(), ".txnindex") and not verify(b.files, ROOT).findings


@pytest.mark.medium
def test_memory_does_not_grow_behind_a_hanging_transaction(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("rivven.log.aborted_transactions.ENTRIES_MAX", 100)
    watched = [
        tracemalloc.Filter(True, f"*/log/{name}.py") for name in ("aborted*", "transactions", "producers")
    ]
    used = []
    with broker(config=replace(COMPACTED, flush_messages=1000)) as b:
        b.commit(data(1, b"hangs"))
        tracemalloc.start()
        try:
            for _ in range(2):
                for _ in range(60):
                    b.commit(
                        *(batch for end in [ABORT, COMMIT] * 10 for batch in (data(7, b"k"), ending(7, end)))
                    )
                used.append(
                    sum(trace.size for trace in tracemalloc.take_snapshot().filter_traces(watched).traces)
                )
        finally:
            tracemalloc.stop()
        assert used[1] - used[0] < 6 * 500, "only the summaries of six more segments"
        assert keys_in(b) == []
        b.commit(ending(1, ABORT))
        assert keys_in(b) == [b"k"] * 1200
