"""One log directory in memory, its threads advanced by the test."""

from __future__ import annotations

import asyncio
import marshal
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from contextlib import contextmanager, suppress
from typing import Any
from uuid import UUID

from rivven.config.topic_settings import TopicConfig
from rivven.log.checkpoint import ENDS_NAME, Noted, load_or_create_ends
from rivven.log.context import LogLimits
from rivven.log.damage_check import LogChecker
from rivven.log.damage_check_jobs import check_batches
from rivven.log.directory import LogDirectory
from rivven.log.disk_reserve import DiskReserve
from rivven.log.encryption.reencryption_jobs import copy_part
from rivven.log.encryption.sealing import SegmentKeys
from rivven.log.partition_log import PartitionLog
from rivven.log.segment_rewrite import SourceSegment, Target
from rivven.log.writer import Appended
from rivven.records.batch import Record, build_batch, iterate_batches, parse_header
from rivven.testing.files import CrashFiles, PowerCut
from rivven.testing.threads import StepThreads
from tests.unit.clock import ManualClock

TOPIC = UUID("11111111-2222-4333-8444-555555555555")
ROOT = "/data"
DIRECTORY = f"{ROOT}/partitions/{TOPIC}-0"
NOW = 1_700_000_000_000
LIMITS = LogLimits(producers_per_partition=100)


def batch_of(
    *values: bytes,
    timestamp: int = NOW,
    producer_id: int = -1,
    epoch: int = 0,
    sequence: int = 0,
    codec: int = 0,
) -> memoryview:
    """A batch with one record per value, a millisecond apart."""
    records = [Record(i, timestamp + i, b"k", value, ()) for i, value in enumerate(values)]
    idempotent = producer_id >= 0
    return memoryview(
        build_batch(
            records,
            producer_id=producer_id,
            producer_epoch=epoch if idempotent else -1,
            base_sequence=sequence if idempotent else -1,
            codec=codec,
        )
    )


def noted_up_to(files: CrashFiles, end: int, partition: int = 0) -> CrashFiles:
    """The same disk, when a power failure has taken the last notes: only offsets below `end` are known to be
    durable."""
    path = f"{ROOT}/{ENDS_NAME}"
    ends = load_or_create_ends(files, path, ())
    ends.put((TOPIC, partition), Noted(end, 0))
    files.put(path, bytes(ends._image))
    return files


def only_replica(log: PartitionLog) -> PartitionLog:
    """Hand in the high watermark of a single node."""
    log.high_watermark = lambda: log.acknowledgeable_end
    return log


class _CheckingWorkers:
    def __init__(self, files: CrashFiles) -> None:
        self._files = files

    async def run(self, name: str, *args: Any) -> Any:
        assert name == "check_part"
        result = check_batches(self._files, *args)
        marshal.dumps((args, result))  # A worker process takes and returns plain values only.
        return result


async def _no_pause(seconds: float) -> None:
    assert seconds >= 0


def checker_of(
    log: PartitionLog, files: CrashFiles, pause: Callable[[float], Awaitable[None]] = _no_pause
) -> LogChecker:
    """A background check of one log that needs no worker process."""
    return LogChecker(
        logs=lambda: [log],
        workers=_CheckingWorkers(files),
        clock=log.context.clock,
        bytes_per_second=1 << 20,
        interval_seconds=1,
        pause=pause,
    )


class Broker:
    """What a process has: a directory on `files`, which outlives it."""

    def __init__(
        self,
        files: CrashFiles | None = None,
        config: TopicConfig | None = None,
        limits: LogLimits = LIMITS,
        clock: ManualClock | None = None,
        keys: SegmentKeys | None = None,
        reserve: DiskReserve | None = None,
    ) -> None:
        self.files = CrashFiles() if files is None else files
        self.config = TopicConfig() if config is None else config
        self.clock = ManualClock(NOW) if clock is None else clock
        self.files.now_ms = self.clock.now_ms
        self.threads = StepThreads()
        self.directory = LogDirectory.open(
            ROOT,
            self.files,
            self.threads,
            self.clock,
            node_id=1,
            limits=limits,
            keys=keys,
            entropy=lambda size: bytes(range(size)),
            reserve=reserve,
        )
        self.loop = asyncio.new_event_loop()
        self._log: PartitionLog | None = None

    @property
    def log(self) -> PartitionLog:
        """Partition 0, opened when first asked for."""
        if self._log is None:
            self._log = self.open(0)
        return self._log

    def open(self, partition: int, topic_id: UUID = TOPIC) -> PartitionLog:
        return only_replica(self.run(self.directory.open_partition(topic_id, partition, self.config)))

    def run[T](self, coroutine: Coroutine[Any, Any, T]) -> T:
        """Drive loop and threads until the coroutine ends."""
        task = self.loop.create_task(coroutine)
        for _ in range(10_000):
            self.loop.run_until_complete(asyncio.sleep(0))
            if task.done():
                return task.result()
            self.threads.step()
        raise AssertionError("the coroutine never ended")

    def append(self, batch: memoryview, log: PartitionLog | None = None, **kwargs: Any) -> Appended:
        log = self.log if log is None else log
        return log.writer.append(batch, parse_header(batch), self.clock.ms, **kwargs)

    def commit(self, *batches: memoryview) -> list[Appended]:
        """Append and make durable."""
        appended = [self.append(batch) for batch in batches]
        self.settle()
        return appended

    def settle(self) -> None:
        self.threads.run_until_idle()

    def read_all(self, log: PartitionLog | None = None) -> list[bytes]:
        """The batches from the log's start to the acknowledgeable end."""
        log = self.log if log is None else log
        found = []
        offset = log.log_start_offset
        while offset < log.acknowledgeable_end:
            end = log.acknowledgeable_end
            result = self.run(log.reader.read_from_disk(offset, 1 << 20, end, at_least_one=True))
            assert result.next_offset > offset
            data = b"".join(bytes(buffer) for buffer in result.buffers)
            found += [data[at : at + header.size_bytes] for at, header in iterate_batches(data)]
            offset = result.next_offset
        return found

    def kill(self) -> None:
        """As kill -9 does: nothing of the process goes on."""
        for task in asyncio.all_tasks(self.loop):
            task.cancel()
        with suppress(PowerCut):
            self.loop.run_until_complete(asyncio.sleep(0))
        self.loop.close()

    def stop(self, *, clean: bool = True) -> CrashFiles:
        """End the process; returns the disk for the next one."""
        if clean:
            self.run(self.directory.close())
        for task in asyncio.all_tasks(self.loop):
            task.cancel()
        self.loop.run_until_complete(asyncio.sleep(0))
        self.loop.close()
        self.files.restart()
        return self.files


@contextmanager
def broker(*args: Any, **kwargs: Any) -> Iterator[Broker]:
    """A broker that is stopped at the end, without care."""
    running = Broker(*args, **kwargs)
    try:
        yield running
    finally:
        if not running.loop.is_closed():
            running.stop(clean=False)


class Copying:
    """The job of the worker process, done here. `part_bytes` overrides the size of the parts."""

    def __init__(self, files: CrashFiles, part_bytes: int = 0) -> None:
        self._files, self._part_bytes = files, part_bytes

    async def run(self, name: str, *args: Any) -> Any:
        assert name == "reencrypt_part"
        source, position, target, written, size = args
        size = self._part_bytes or size
        return copy_part(self._files, SourceSegment(*source), position, Target(*target), written, size)
