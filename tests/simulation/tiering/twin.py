"""The untiered twin of a partition: a real log that gets the batches of its leader's history."""

from __future__ import annotations

from typing import NamedTuple

from rivven.cluster.partition import Partition
from rivven.config.topic_settings import TopicConfig
from rivven.log.directory import LogDirectory
from rivven.log.epochs import LeaderEpochs
from rivven.records.batch import parse_header
from rivven.testing.files import CrashFiles
from tests.simulation.replication.nodes import Threads


class Written(NamedTuple):
    batch: bytes
    base_offset: int
    end_offset: int
    epoch: int
    before: Written | None


class Appends:
    """What any leader has appended to one partition. After an unclean election that is a tree."""

    def __init__(self):
        self._at = {}

    def append(self, copy, batch, now_ms):
        """Raises RivvenError."""
        before = self.last_of(copy)
        end = copy.append_internal(batch, now_ms) + 1
        written = Written(bytes(batch), parse_header(batch).base_offset, end, copy.leader_epoch, before)
        self._at |= {(written.epoch, offset): written for offset in range(written.base_offset, end)}
        return written

    def last_of(self, copy):
        offset = copy.log_end_offset - 1
        if offset < 0:
            return None
        key = copy.log.epoch_for_offset(offset), offset
        assert key in self._at, "a leader has an offset that nobody wrote in that epoch"
        return self._at[key]

    def history_of(self, copy):
        """Oldest first. It begins later than at 0 where a leader has begun anew within a deleted batch."""
        found, written, end = [], self.last_of(copy), copy.log_end_offset
        while written is not None and written.end_offset == end:
            found.append(written)
            written, end = written.before, written.base_offset
        return found[::-1]


async def twin_of(world, copy, history):
    """A partition on a disk of its own with this history, and nothing in a bucket."""
    world.twin_threads = Threads(world.random)
    directory = LogDirectory.open("/data", CrashFiles(), world.twin_threads, world, node_id=0)
    directory.become_replicated()
    log = await directory.open_partition(copy.topic_id, copy.index, TopicConfig(segment_bytes=20_000))
    start = history[0].base_offset if history else copy.log_end_offset
    if start:
        log = await directory.renew(log, start, LeaderEpochs())
    twin = Partition(copy.topic_name, copy.topic_id, copy.index, log)
    batches = bytearray().join(written.batch for written in history)
    await log.replica_writer.append_replica(memoryview(batches), start, world.now_ms())
    await log.writer.flush()
    return twin
