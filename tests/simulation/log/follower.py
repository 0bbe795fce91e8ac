"""A follower that appends and truncates on a disk that forgets."""

from __future__ import annotations

from collections import Counter

from rivven.errors import RivvenError
from rivven.log.partition_log import PartitionLog
from rivven.log.retention import delete_records_before
from rivven.records.batch import BatchHeader, iterate_batches, parse_header, patch_offset_and_epoch
from rivven.testing.files import PowerCut
from tests.simulation.log.world import PRODUCERS, World
from tests.unit.log.harness import batch_of


class Follower(World):
    replicated = True

    def __init__(self, seed: int, seen: Counter[str]) -> None:
        super().__init__(seed, partitions=1)
        self.seen = seen
        self.sent: list[tuple[BatchHeader, bytes]] = []
        self.refused: list[list[tuple[BatchHeader, bytes]]] = []
        """What `sent` was before each failed write since the last start or truncation."""
        self.promised_end = self.high_watermark = 0
        self.broken = False
        self.gaps = self.random.choice(((0,), (0, 0, 7)))

    def keep_below(self, end: int) -> None:
        self.sent = [pair for pair in self.sent if pair[0].last_offset < end]

    def fetch(self) -> None:
        log, random = self.logs[0], self.random
        offset = fetch_offset = log.log_end_offset
        if self.sent and self.sent[-1][0].last_offset >= offset:
            self.refused.append(self.sent)
        self.keep_below(offset)
        answer = b""
        for _ in range(random.randint(1, 4)):
            values = [random.randbytes(random.choice((10, 300, 2000))) for _ in range(random.randint(1, 3))]
            batch = batch_of(*values, producer_id=random.choice((-1, *PRODUCERS)), sequence=offset)
            epoch = (self.sent[-1][0].leader_epoch if self.sent else 0) + random.choice((0, 0, 0, 0, 1, 3))
            patch_offset_and_epoch(batch, offset + random.choice(self.gaps), epoch)
            self.sent.append((parse_header(batch), bytes(batch)))
            offset = self.sent[-1][0].last_offset + 1
            answer += batch
        self.run(log.replica_writer.append_replica(memoryview(answer), fetch_offset, self.clock.ms))

    def truncate(self) -> None:
        log, random = self.logs[0], self.random
        offset = random.randint(self.high_watermark, log.log_end_offset)
        end = max(
            (header.last_offset + 1 for header, _ in self.sent if header.last_offset < offset), default=0
        )
        self.promised_end = min(self.promised_end, end)
        log.shared_end = log.log_end_offset * (offset % 2)  # Half of the cuts then go to a copy.
        if random.random() < 0.3:
            self.files.cut_power_at = self.files.operations + random.randint(1, 40)
        try:
            found = self.run(log.replica_writer.truncate_to(offset))
        except PowerCut:
            self.seen["power cuts while truncating"] += 1
            raise
        assert found == end or (self.broken and found < end)
        self.keep_below(found)
        self.refused.clear()
        self.seen["sealed cuts" if self.config.encryption_enabled else "plain cuts"] += 1
        self.compare(log)

    def commit_and_delete(self) -> None:
        log = self.logs[0]
        self.high_watermark = log.durable_end
        self.run(delete_records_before(log, self.random.randint(0, self.high_watermark)))

    def disturb(self) -> None:
        self.broken = True
        self.random.choice((self.break_something, self.change_keys))()

    def live(self) -> None:
        random, log = self.random, self.logs[0]
        if random.random() < 0.3:
            self.files.cut_power_at = self.files.operations + random.randint(1, 200)
        actions = (
            self.fetch,
            self.step,
            self.truncate,
            self.let_time_pass,
            self.commit_and_delete,
            self.disturb,
        )
        for action in random.choices(actions, (40, 20, 15, 8, 4, 3), k=random.randint(3, 20)):
            try:
                action()
            except RivvenError:
                assert self.broken
            if not log.online:
                break
            self.promised_end = log.durable_end
        if random.random() < 0.3 and not self.broken:
            self.files.cut_power_at = None
            self.stop_cleanly()
        else:
            self.crash()

    def _learn_sequences(self, *_: object) -> None:
        """A follower takes the sequences that it is sent."""

    def _check(self, number: int, log: PartitionLog, was_clean: bool) -> None:
        assert log.online, log.offline_reason
        assert log.log_end_offset >= self.promised_end
        log.high_watermark = lambda: self.high_watermark
        self.broken = False
        self.compare(log)

    def compare(self, log: PartitionLog) -> None:
        self.run(log.writer.flush())
        start, end = log.log_start_offset, log.log_end_offset
        stored, offset = b"", start
        while offset < end:
            result = log.reader.read(offset, 3000, end, at_least_one=True)
            result = result or self.run(log.reader.read_from_disk(offset, 3000, end, at_least_one=True))
            assert result.next_offset > offset
            stored, offset = stored + b"".join(result.buffers), result.next_offset
        durable = [pair for pair in self.sent if pair[0].last_offset < self.promised_end]
        for sent in (self.sent, *self.refused):
            expected = b"".join(batch for header, batch in sent if start <= header.last_offset < end)
            if stored == expected and sent[: len(durable)] == durable:
                break
        else:
            raise AssertionError("the log is not a beginning of what was sent")
        self.sent, self.refused = sent, []
        self.keep_below(end)
        assert end == (self.sent[-1][0].last_offset + 1 if self.sent else 0)
        latest = {}
        for _, header in iterate_batches(stored):
            assert log.epoch_for_offset(header.last_offset) == header.leader_epoch, "a wrong leader epoch"
            if header.producer_id >= 0:
                latest[header.producer_id] = header.last_offset
        known = {producer: entry.batches[-1].last_offset for producer, entry in log.active_producers()}
        assert {producer: last for producer, last in known.items() if last >= start} == latest
        epoch, epoch_start = log.usable().epochs.entries[-1]
        assert epoch == log.leader_epoch and epoch_start <= end
