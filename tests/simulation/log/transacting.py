"""A log with transactions on a disk that forgets, beside the history of its batches."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace
from typing import Any, NamedTuple

from rivven.errors import RivvenError
from rivven.log.compaction import jobs
from rivven.log.compaction.compactor import Compactor
from rivven.log.partition_log import PartitionLog
from rivven.log.retention import delete_records_before
from rivven.records.batch import parse_header, patch_offset_and_epoch
from tests.simulation.log.world import World
from tests.unit.internals import clean_dirtiest
from tests.unit.log.transactional import ABORT, COMMIT, data, ending, read_committed


class Sent(NamedTuple):
    """One offset: a record with a key, or a marker."""

    producer: int
    key: bytes | None = None
    commit: bool = False


def outcome(history: list[Sent], start: int, end: int) -> tuple[dict[int, bytes], int]:
    """The committed keys by offset in a part of the history, and its last stable offset."""
    committed, pending = {}, {}
    for offset, (producer, key, commit) in enumerate(history[start:end], start):
        if key is not None:
            (committed if producer < 0 else pending.setdefault(producer, {}))[offset] = key
        elif (records := pending.pop(producer, {})) and commit:
            committed |= records
    return committed, min((min(records) for records in pending.values()), default=end)


class Workers:
    async def run(self, name: str, *args: Any) -> Any:
        return getattr(jobs, name)(*args)


class Transacting(World):
    def __init__(self, seed: int, seen: Counter[str]) -> None:
        super().__init__(seed, partitions=1)
        self.seen, self.replicated = seen, bool(seed % 2)
        self.config = replace(
            self.config,
            segment_bytes=self.random.choice((300, 700, 3000)),
            flush_messages=self.random.choice((1, 1000)),
            cleanup_policy=frozenset({self.random.choice(("compact", "compact", "delete"))}),
            delete_retention_ms=0,
            min_cleanable_dirty_ratio=0.0,
        )
        self.history: list[Sent] = []
        self.promised_end = self.high_watermark = 0
        self.epochs: Counter[int] = Counter()
        self.broken = False

    def append(self) -> None:
        log, random = self.logs[0], self.random
        for producer in random.choices((-1, 7, 8, 9), (2, 6, 4, 1), k=random.randint(1, 4)):
            if producer < 0 or random.random() < 0.55:
                sent = Sent(producer, b"%d" % random.randrange(8))
                batch = data(producer, sent.key, epoch=self.epochs[producer])
            else:
                sent = Sent(producer, None, random.random() < 0.5)
                self.epochs[producer] += producer == 8
                batch = ending(producer, COMMIT if sent.commit else ABORT, self.epochs[producer])
            self.history[log.log_end_offset :] = [sent]
            if self.replicated:
                patch_offset_and_epoch(batch, log.log_end_offset, 0)
                self.run(log.replica_writer.append_replica(batch, log.log_end_offset, self.clock.ms))
            else:
                log.writer.append(batch, parse_header(batch), self.clock.ms)

    def _progressed(self, number: int, log: PartitionLog) -> None:
        ends = [
            at + 1 for at, sent in enumerate(self.history[: log.acknowledgeable_end]) if sent.producer >= 0
        ]
        self.promised_end = max([self.promised_end, *ends])

    def _taken_back(self, *_: object) -> None:
        self.seen["taken back"] += 1

    def settle(self) -> None:
        log = self.logs[0]
        self.threads.run_until_idle()
        assert self.broken or log.acknowledgeable_end == log.log_end_offset, "nobody began the sync"
        self.high_watermark = max(self.high_watermark, log.durable_end - self.random.choice((0, 0, 3, 15)))
        self.compare(log)

    def truncate(self) -> None:
        if self.replicated:
            offset = self.random.randint(self.high_watermark, self.logs[0].log_end_offset)
            try:
                self.run(self.logs[0].replica_writer.truncate_to(offset))
            finally:
                self.promised_end = min(self.promised_end, offset)
            self.seen["cuts"] += 1
            self.compare(self.logs[0])

    def delete_records(self) -> None:
        self.run(delete_records_before(self.logs[0], self.random.randint(0, self.logs[0].committed_end)))

    def compact(self) -> None:
        log = self.logs[0]
        self.settle()
        self.run(log.context.checkpoints.save(log))
        compactor = Compactor(
            logs=lambda: [log],
            workers=Workers(),
            files=self.files,
            keys=self.keys,
            claims=set(),
            clock=self.clock,
            dedupe_buffer_bytes=4096,
            backoff_ms=1,
        )
        self.seen["passes"] += self.run(clean_dirtiest(compactor))
        assert self.broken or not compactor.totals.failures
        self.seen["dropped markers"] += bool(log.tombstones_end)
        self.compare(log)

    def disturb(self) -> None:
        self.broken = True
        self.break_something()

    def live(self) -> None:
        random, log = self.random, self.logs[0]
        if random.random() < 0.4:
            self.files.cut_power_at = self.files.operations + random.randint(1, 400)
        actions = (
            self.append,
            self.step,
            self.settle,
            self.compact,
            self.truncate,
            self.delete_records,
            self.disturb,
        )
        for action in random.choices(actions, (50, 10, 5, 12, 4, 2, 2), k=random.randint(2, 30)):
            try:
                action()
            except RivvenError:
                assert self.broken
            if not log.online:
                break
        if random.random() < 0.4 and not self.broken:
            self.files.cut_power_at = None
            self.stop_cleanly()
        else:
            self.crash()

    def lose_small_files(self) -> None:
        path, kind = self.logs[0].path, self.random.choice((".txnindex", ".snapshot", ".none"))
        for name in sorted(self.files.list(path)):
            if name.endswith(kind) and self.random.random() < 0.6:
                self.files.put(f"{path}/{name}", b"damaged")
                self.seen["lost files"] += 1

    def _choose_sealing(self) -> None:
        super()._choose_sealing()
        self.keys.available = False

    def _check(self, number: int, log: PartitionLog, was_clean: bool) -> None:
        if self.replicated:
            log.high_watermark = lambda: self.high_watermark
        log.usable()
        self.keys.available, self.broken = True, False
        assert log.log_end_offset >= self.promised_end, "an acknowledged batch or marker is lost"
        self.compare(log)

    def compare(self, log: PartitionLog) -> None:
        start, end = log.log_start_offset, log.high_watermark()
        stable = log.stable_end(end)
        committed, latest_stable = outcome(self.history, start, end)
        # A log that is rebuilt from its batches cannot know of those that were deleted.
        assert outcome(self.history, 0, end)[1] <= stable <= latest_stable, "wrong last stable offset"
        found = self.run(read_committed(log, self.random.choice((1, 400, 1 << 20, 1 << 20))))
        assert found.items() <= committed.items(), "a record was read that is not committed"
        needed = sorted(offset for offset in committed if offset < stable)
        if self.config.compacted:
            needed = {committed[offset]: offset for offset in needed}.values()
        assert found.keys() >= set(needed), "a committed record is missing"
