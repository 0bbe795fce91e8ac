"""The background task: which log it takes, what a failure does, and one pass in a real worker."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any
from uuid import UUID

import pytest

from rivven.config.topic_settings import TopicConfig
from rivven.errors import StorageFailed
from rivven.log.compaction import swap
from rivven.log.compaction.compactor import FAILURE_PAUSE_MS, Compactor, Workers
from rivven.log.compaction.plan import CleanableView, ClosedSegment
from rivven.log.compaction.swap import PreparedSegment
from rivven.log.encryption.sealing import SEGMENT_MAGIC, parse_segment_header
from rivven.log.encryption.sealing import seal_batch as seal_frame
from rivven.log.files import OsFiles
from rivven.log.segment_rewrite import SourceSegment, read_batches
from rivven.records.batch import (
    HEADER_BYTES,
    Record,
    assemble_batch,
    build_batch,
    iterate_batches,
    parse_header,
    read_records,
)
from rivven.testing.segment_keys import StaticSegmentKeys
from rivven.types import PartitionById
from rivven.workers.jobs import JobTooLong, WorkerLost
from rivven.workers.pool import WorkerPool
from tests.shipped.dense_batches import many_headers
from tests.unit.clock import ManualClock
from tests.unit.internals import clean_dirtiest
from tests.unit.log.compaction.inline_workers import InlineWorkers
from tests.unit.waiting import until

ENCRYPTED = TopicConfig(cleanup_policy=frozenset({"compact"}), segment_bytes=1 << 20, encryption_enabled=True)
CONFIG = TopicConfig(cleanup_policy=frozenset({"compact"}), segment_bytes=1 << 20)


class SegmentsOnDisk:
    """Satisfies `compactor.CleanableLog` over files in a directory."""

    def __init__(self, root: Path, number: int, config: TopicConfig = CONFIG) -> None:
        self.topic_id = UUID(int=number)
        self.partition = 0
        self.deleted = False
        self.log_start_offset = 0
        self.config = config
        self.directory = root / f"{number}"
        self.directory.mkdir()
        self.end = 0
        self.replaces = True
        self.replaced: list[list[int]] = []

    def write(self, *keys: bytes) -> None:
        """One more closed segment with a record for each key."""
        records = [Record(self.end + i, 5, key, b"%d" % (self.end + i), []) for i, key in enumerate(keys)]
        (self.directory / f"{self.end:020d}.log").write_bytes(build_batch(records))
        self.end += len(keys)

    def write_sealed(self, segment_keys: StaticSegmentKeys, *keys: bytes) -> None:
        """The same under a data key."""
        path = self.directory / f"{self.end:020d}.log"
        self.write(*keys)
        header, sealer = segment_keys.create(self.topic_id, self.partition)
        head = header.encode()
        path.write_bytes(head + seal_frame(sealer, header, len(head), memoryview(path.read_bytes())))

    def are_sealed(self) -> list[bool]:
        """For each segment file."""
        return [path.read_bytes()[:4] == SEGMENT_MAGIC for path in sorted(self.directory.glob("*.log"))]

    async def wait_to_open(self) -> None:
        """This log is always open."""

    async def load_cleaning_timestamps(self) -> bool:
        return False

    def cleanable(self, now_ms: int) -> CleanableView | None:
        paths = sorted(self.directory.glob("*.log"))
        bases = [int(path.stem) for path in paths]
        segments = tuple(
            ClosedSegment(base, end, str(path), path.stat().st_size)
            for base, end, path in zip(bases, [*bases[1:], self.end], paths, strict=True)
        )
        return CleanableView(str(self.directory), segments, self.config, {})

    async def aborted_entries(self, start: int, end: int) -> bytes:
        return b""

    def forget_aborted(self, offset: int) -> None:
        pass

    async def replace_segments(self, old: Sequence[int], prepared: PreparedSegment) -> bool:
        if not self.replaces:
            return False
        self.replaced.append(list(old))
        swap.commit(OsFiles(), str(self.directory), prepared)
        swap.finish(OsFiles(), str(self.directory), prepared.base_offset, prepared.end_offset)
        return True

    def values(self) -> dict[bytes | None, bytes | None]:
        found: dict[bytes | None, bytes | None] = {}
        for path in sorted(self.directory.glob("*.log")):
            content = path.read_bytes()
            for position, header in iterate_batches(content):
                found.update((r.key, r.value) for r in read_records(content, position, header))
        return found

    def names(self) -> list[str]:
        return sorted(path.name.lstrip("0") for path in self.directory.iterdir())


def compactor(
    *logs: SegmentsOnDisk,
    workers: Workers,
    clock: ManualClock | None = None,
    keys: StaticSegmentKeys | None = None,
    claims: set[PartitionById] | None = None,
    quick_workers: Workers | None = None,
) -> Compactor:
    return Compactor(
        logs=lambda: logs,
        workers=workers,
        files=OsFiles(),
        keys=keys,
        claims=set() if claims is None else claims,
        clock=clock or ManualClock(),
        dedupe_buffer_bytes=1 << 20,
        backoff_ms=1,
        quick_workers=quick_workers,
    )


async def test_slow_compaction_of_one_topic_delays_no_other_topic(tmp_path: Path) -> None:
    slow, other = SegmentsOnDisk(tmp_path, 1), SegmentsOnDisk(tmp_path, 2)
    began, release = asyncio.Event(), asyncio.Event()

    class Long(InlineWorkers):
        async def run(self, name: str, *args: Any) -> Any:
            began.set()
            await release.wait()
            return await super().run(name, *args)

    slow.write(b"a", b"a")
    logs = [slow]
    cleaner = compactor(workers=Long(), quick_workers=InlineWorkers())
    cleaner._logs = lambda: list(logs)
    running = asyncio.create_task(cleaner.run())
    try:
        await until(began.is_set, 30)
        other.write(b"a", b"a")
        logs.append(other)
        await until(lambda: cleaner.totals.passes == 1, 30)
        assert other.replaced and not slow.replaced
        release.set()
        await until(lambda: cleaner.totals.passes == 2, 30)
        assert slow.replaced and not cleaner.totals.failures
    finally:
        running.cancel()
        await asyncio.gather(running, return_exceptions=True)


async def test_quick_worker_leaves_a_large_partition_to_the_other_without_trying(
    tmp_path: Path, monkeypatch
) -> None:
    monkeypatch.setattr("rivven.log.compaction.compactor.QUICK_PASS_BYTES", 100)
    log, quick = SegmentsOnDisk(tmp_path, 1), InlineWorkers()
    log.write(b"a" * 100, b"a")
    cleaner = compactor(log, workers=InlineWorkers(), quick_workers=quick)
    assert not await clean_dirtiest(cleaner) and not quick.names
    assert await cleaner._clean_next(cleaner._long)


@pytest.mark.parametrize("lane", ["quick", "long"])
async def test_interrupted_pass_continues_after_its_last_group_after_a_restart(
    tmp_path: Path, lane: str
) -> None:
    log, clock = SegmentsOnDisk(tmp_path, 1, replace(CONFIG, segment_bytes=100)), ManualClock()

    class Interrupted(InlineWorkers):
        async def run(self, name: str, *args: Any) -> Any:
            clock.ms += 60_000 if lane == "long" else 0
            if name == "compaction_clean" and log.replaced:
                await asyncio.to_thread(Path(args[2][0]).touch)
                raise JobTooLong("over")
            return await super().run(name, *args)

    log.write(b"a", b"b")
    log.write(b"a", b"a")
    quick = Interrupted() if lane == "quick" else None
    assert not await clean_dirtiest(compactor(log, workers=Interrupted(), clock=clock, quick_workers=quick))
    assert log.names() == [".log", "2.log", "compaction.checkpoint"]
    assert swap.load_first_dirty_offset(OsFiles(), str(log.directory)) == 2
    restarted = compactor(log, workers=InlineWorkers())
    assert await clean_dirtiest(restarted)
    assert (log.values(), restarted.totals.records_removed) == ({b"a": b"3", b"b": b"1"}, 1)


async def test_partition_is_compacted_even_if_each_job_has_time_for_only_one_batch(
    tmp_path: Path, monkeypatch
) -> None:
    monkeypatch.setattr("rivven.log.compaction.jobs.STEP_SECONDS", 0)
    log, workers = SegmentsOnDisk(tmp_path, 1), InlineWorkers()
    log.write(b"a", b"b")
    log.write(b"a", b"c")
    task = compactor(log, workers=workers)
    assert [await clean_dirtiest(task) for _ in range(3)] == [True, True, False]
    assert workers.names.count("compaction_clean") > 2
    assert (log.values(), task.totals.records_removed) == ({b"b": b"1", b"a": b"2", b"c": b"3"}, 1)


@pytest.mark.medium
async def test_compaction_worker_stops_inside_a_batch_when_its_time_limit_is_reached(
    tmp_path: Path, monkeypatch
) -> None:
    monkeypatch.setattr("rivven.log.compaction.compactor.QUICK_SECONDS_MAX", 0.1)
    dense, other, pool = SegmentsOnDisk(tmp_path, 1), SegmentsOnDisk(tmp_path, 2), WorkerPool()
    batch = many_headers(5_000_000)
    miscounted = parse_header(batch)._replace(record_count=2)  # So Python walks the headers, for seconds.
    (dense.directory / f"{0:020d}.log").write_bytes(assemble_batch(miscounted, batch[HEADER_BYTES:]))
    dense.end = 1
    other.write(b"a", b"a")
    cleaner = compactor(dense, other, workers=InlineWorkers(), quick_workers=pool)
    try:
        assert [await clean_dirtiest(cleaner) for _ in range(3)] == [False, True, False]
    finally:
        await pool.close()
    assert other.replaced and not cleaner.totals.failures


async def test_compactor_alternates_between_a_topic_with_many_dirty_partitions_and_others(
    tmp_path: Path,
) -> None:
    *many, other = logs = [SegmentsOnDisk(tmp_path, number) for number in range(1, 5)]
    clock = ManualClock()

    class Timed(InlineWorkers):
        async def run(self, name: str, *args: Any) -> Any:
            clock.ms += 1000
            return await super().run(name, *args)

    for partition, log in enumerate(many):
        log.topic_id, log.partition = many[0].topic_id, partition
    for log in logs:
        log.write(b"a", b"a")
    cleaner = compactor(*logs, workers=Timed(), clock=clock)
    assert await clean_dirtiest(cleaner) and await clean_dirtiest(cleaner)
    assert other.replaced


async def test_topics_that_are_always_dirtier_do_not_starve_another(tmp_path: Path) -> None:
    *busy, other = logs = [SegmentsOnDisk(tmp_path, number) for number in range(3)]
    clock = ManualClock()

    class Timed(InlineWorkers):
        async def run(self, name: str, *args: Any) -> Any:
            clock.ms += 100_000
            return await super().run(name, *args)

    other.write(b"a")
    assert await clean_dirtiest(compactor(other, workers=InlineWorkers()))
    other.write(b"a", b"a")
    cleaner = compactor(*logs, workers=Timed(), clock=clock)
    for _ in range(5):
        for log in busy:
            log.write(*[b"a"] * 50)
        assert await clean_dirtiest(cleaner)
    assert other.replaced


async def test_compaction_pass_cleans_a_log_and_records_the_cleaned_offset(tmp_path: Path) -> None:
    log, workers = SegmentsOnDisk(tmp_path, 1), InlineWorkers()
    log.write(b"a", b"b")
    log.write(b"a", b"c")
    task = compactor(log, workers=workers)
    assert await clean_dirtiest(task)
    assert log.values() == {b"b": b"1", b"a": b"2", b"c": b"3"}
    assert log.replaced == [[0, 2]]
    assert log.names() == [".log", "compaction.checkpoint"]
    assert workers.names == ["compaction_begin", "compaction_clean", "compaction_end"]
    assert (task.totals.passes, task.totals.records_removed) == (1, 1)
    assert not await clean_dirtiest(task)
    restarted = compactor(log, workers=workers)
    assert not await clean_dirtiest(restarted)


async def test_compactor_takes_the_dirtiest_log_first_and_skips_a_clean_one(tmp_path: Path) -> None:
    logs = [SegmentsOnDisk(tmp_path, number) for number in range(3)]
    task = compactor(*logs, workers=InlineWorkers())
    for log in logs:
        log.write(b"a", b"b", b"c")
    for _ in logs:
        assert await clean_dirtiest(task)
    logs[1].write(b"a" * 400)
    logs[2].write(b"a" * 4000)
    for log in logs:
        log.replaced.clear()
    assert await clean_dirtiest(task)
    assert [len(log.replaced) for log in logs] == [0, 0, 1]
    assert await clean_dirtiest(task)
    assert [len(log.replaced) for log in logs] == [0, 1, 1]
    assert not await clean_dirtiest(task)


async def test_damage_makes_a_partition_uncleanable_and_the_compactor_continues_with_others(
    tmp_path: Path,
) -> None:
    bad, good = SegmentsOnDisk(tmp_path, 1), SegmentsOnDisk(tmp_path, 2)
    bad.write(b"a" * 5000)
    path = bad.directory / f"{0:020d}.log"
    content = bytearray(path.read_bytes())
    content[100] ^= 1
    path.write_bytes(content)
    good.write(b"a", b"a")
    task = compactor(bad, good, workers=InlineWorkers())
    for _ in range(2):
        await clean_dirtiest(task)
    assert (task.totals.uncleanable_partitions, task.totals.failures, task.totals.passes) == (1, 1, 1)
    assert path.read_bytes() == content
    assert bad.names() == [".log"]
    assert not await clean_dirtiest(task)
    assert task.totals.failures == 1


@pytest.mark.parametrize(
    "error", [WorkerLost("gone"), OSError(28, "No space left on device"), StorageFailed("x")]
)
async def test_compactor_retries_failures_other_than_damage_after_a_pause(
    tmp_path: Path, error: Exception
) -> None:
    log, workers, clock = SegmentsOnDisk(tmp_path, 1), InlineWorkers(), ManualClock()
    log.write(b"a", b"a")
    task = compactor(log, workers=workers, clock=clock)
    workers.fail_with = error
    assert not await clean_dirtiest(task)
    assert workers.names[-1] == "compaction_end"
    assert (task.totals.failures, task.totals.uncleanable_partitions) == (1, 0)
    clock.ms += FAILURE_PAUSE_MS - 1
    assert not await clean_dirtiest(task)
    assert workers.names[-1] == "compaction_end"
    assert task.backlog.uncompacted_bytes() and task.backlog.waits(clock.monotonic())[0] > 299
    clock.ms += 1
    assert await clean_dirtiest(task)
    assert log.values() == {b"a": b"1"}


async def test_pass_whose_segment_retention_has_removed_is_cancelled_and_no_failure(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    log = SegmentsOnDisk(tmp_path, 1)
    log.write(b"a", b"a")
    log.write(b"b", b"b")

    class Overtaken(InlineWorkers):
        async def run(self, name: str, *args: Any) -> Any:
            if name == "compaction_clean" and not log.log_start_offset:
                (log.directory / f"{0:020d}.log").unlink()
                log.log_start_offset = 2
            return await super().run(name, *args)

    task = compactor(log, workers=Overtaken())
    assert not await clean_dirtiest(task)
    assert (task.totals.failures, caplog.messages) == (0, [])
    assert await clean_dirtiest(task), "the partition is not paused"
    assert log.values() == {b"b": b"3"}


async def test_compactor_continues_with_other_logs_when_one_cannot_be_inspected(tmp_path: Path) -> None:
    offline, good = SegmentsOnDisk(tmp_path, 1), SegmentsOnDisk(tmp_path, 2)
    good.write(b"a", b"a")
    asked = []

    def refuse(now_ms: int) -> CleanableView | None:
        asked.append(now_ms)
        raise StorageFailed("offline")

    offline.cleanable = refuse  # type: ignore[method-assign]
    task = compactor(offline, good, workers=InlineWorkers())
    assert await clean_dirtiest(task)
    assert not await clean_dirtiest(task)
    assert len(asked) == 1


async def test_log_that_changed_during_a_compaction_pass_keeps_its_files(tmp_path: Path) -> None:
    log = SegmentsOnDisk(tmp_path, 1)
    log.write(b"a", b"a")
    log.replaces = False
    task = compactor(log, workers=InlineWorkers())
    before = log.names()
    assert not await clean_dirtiest(task)
    assert log.names() == before
    assert task.totals.passes == 0
    log.replaces = True
    assert await clean_dirtiest(task)


async def test_compactor_counts_and_keeps_unreadable_batches(tmp_path: Path) -> None:
    log = SegmentsOnDisk(tmp_path, 1)
    log.write(b"a", b"a")
    broken = assemble_batch(parse_header(build_batch([Record(2, 5, b"k", b"v")])), b"\xff" * 9)
    (log.directory / f"{2:020d}.log").write_bytes(broken)
    log.end = 3
    task = compactor(log, workers=InlineWorkers())
    assert await clean_dirtiest(task)
    assert task.totals.unreadable_batches == 1
    assert broken in next(iter(log.directory.glob("*.log"))).read_bytes()


async def test_compactor_keeps_no_state_of_removed_partitions(tmp_path: Path) -> None:
    logs = [SegmentsOnDisk(tmp_path, 1), SegmentsOnDisk(tmp_path, 2)]
    for log in logs:
        log.write(b"a" * 5000)
        path = log.directory / f"{0:020d}.log"
        path.write_bytes(path.read_bytes()[:-1] + b"\x01")
    task = compactor(*logs, workers=InlineWorkers())
    for _ in range(2):
        assert not await clean_dirtiest(task)
    assert task.totals.uncleanable_partitions == 2
    task._logs = lambda: logs[:1]  # one topic is deleted
    assert not await clean_dirtiest(task)
    assert task.totals.uncleanable_partitions == 1


async def test_running_compactor_cleans_a_log_in_a_real_worker_process(tmp_path: Path) -> None:
    log, pool = SegmentsOnDisk(tmp_path, 1), WorkerPool()
    for start in range(0, 1000, 100):
        log.write(*(b"key-%d" % (n % 150) for n in range(start, start + 100)))
    task = compactor(log, workers=pool)
    running = asyncio.create_task(task.run())
    try:
        await until(lambda: task.totals.passes, 20)
    finally:
        running.cancel()
        await asyncio.gather(running, return_exceptions=True)
        await pool.close()
    assert task.totals.passes == 1
    assert log.values() == {b"key-%d" % (n % 150): b"%d" % n for n in range(850, 1000)}
    assert task.totals.records_removed == 850


@pytest.mark.parametrize("before", ["plain", "sealed", "both"])
@pytest.mark.parametrize("config", [CONFIG, ENCRYPTED], ids=["switched off", "encrypted"])
async def test_compaction_output_is_encrypted_if_the_input_was_or_the_topic_requires_it(
    tmp_path: Path, before: str, config: TopicConfig
) -> None:
    keys, log = StaticSegmentKeys(), SegmentsOnDisk(tmp_path, 1, config)
    for number in range(2):
        if before == "sealed" or (before == "both" and number):
            log.write_sealed(keys, b"a", b"b")
        else:
            log.write(b"a", b"b")
    task = compactor(log, workers=InlineWorkers(), keys=keys)
    assert await clean_dirtiest(task)
    assert log.are_sealed() == [before != "plain" or config is ENCRYPTED]
    (path,) = log.directory.glob("*.log")
    source = SourceSegment(0, log.end, str(path), path.stat().st_size)
    header = parse_segment_header(path.read_bytes())
    if header is not None:
        assert header.topic_key_id == keys.newest(log.topic_id)
        source = replace(source, key=keys.export(header))
    found = list(read_batches(OsFiles().open(str(path), "read"), source))
    offsets = [r.offset for read in found for r in read_records(read.batch, 0, read.header)]
    assert offsets == [2, 3]


@pytest.mark.parametrize(("config", "merged"), [(CONFIG, 1), (ENCRYPTED, 2)], ids=["plain", "encrypted"])
async def test_compaction_merges_encrypted_segments_only_up_to_their_size_limit(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, config: TopicConfig, merged: int
) -> None:
    monkeypatch.setattr("rivven.log.compaction.compactor.SEALED_GROUP_BYTES_MAX", 500)
    log = SegmentsOnDisk(tmp_path, 1, config)
    for key in (b"a", b"b", b"c", b"d"):
        log.write(key * 100, b"x")
    task = compactor(log, workers=InlineWorkers(), keys=StaticSegmentKeys())
    assert await clean_dirtiest(task)
    assert len(log.are_sealed()) == merged


async def test_compaction_of_an_encrypted_partition_waits_for_keys_and_writes_no_plaintext(
    tmp_path: Path,
) -> None:
    keys, clock = StaticSegmentKeys(), ManualClock()
    sealed, plain = SegmentsOnDisk(tmp_path, 1), SegmentsOnDisk(tmp_path, 2, ENCRYPTED)
    sealed.write_sealed(keys, b"a")
    sealed.write_sealed(keys, b"a")
    plain.write(b"a", b"a")
    before = sealed.names(), plain.names()
    keys.available = False
    task = compactor(sealed, plain, workers=InlineWorkers(), keys=keys, clock=clock)
    for _ in range(3):
        assert not await clean_dirtiest(task)
    assert (sealed.names(), plain.names()) == before
    assert (task.totals.failures, task.totals.uncleanable_partitions) == (2, 0)
    keys.available = True
    clock.ms += FAILURE_PAUSE_MS
    assert await clean_dirtiest(task)
    assert await clean_dirtiest(task)
    assert sealed.are_sealed() == plain.are_sealed() == [True]


async def test_compactor_treats_a_segment_of_another_partition_as_damage(tmp_path: Path) -> None:
    keys = StaticSegmentKeys()
    log, other = SegmentsOnDisk(tmp_path, 1), SegmentsOnDisk(tmp_path, 2)
    other.write_sealed(keys, b"a")
    log.write_sealed(keys, b"a")
    (stolen,) = other.directory.glob("*.log")
    (place,) = log.directory.glob("*.log")
    place.write_bytes(stolen.read_bytes())
    task = compactor(log, workers=InlineWorkers(), keys=keys)
    assert not await clean_dirtiest(task)
    assert task.totals.uncleanable_partitions == 1


async def test_compactor_skips_a_partition_that_is_being_rewritten(tmp_path: Path) -> None:
    log, claims = SegmentsOnDisk(tmp_path, 1), {(UUID(int=1), 0)}
    log.write(b"a", b"a")
    task = compactor(log, workers=InlineWorkers(), claims=claims)
    assert not await clean_dirtiest(task)
    claims.clear()
    assert await clean_dirtiest(task)
    assert claims == set()
