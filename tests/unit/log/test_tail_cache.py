"""The newest batches are served from memory, within bounds, and never after they have left the log."""

from __future__ import annotations

import errno
import random
from dataclasses import replace

import pytest

from rivven.api.memory_budget import MemoryBudget
from rivven.cluster.metadata.topic_names import soft_deleted_name
from rivven.cluster.partition import Partition
from rivven.config.topic_settings import TopicConfig
from rivven.errors import OffsetOutOfRange, StorageFailed
from rivven.log.batch_search import SPAN_BYTES_PER_BATCH
from rivven.log.retention import delete_records_before
from rivven.log.tail_cache import ENTRY_BYTES, SEALED_SWEEPS, SWEEP_SECONDS, HotMemory, TailCache
from rivven.records.batch import patch_offset_and_epoch
from rivven.testing.files import Fault
from rivven.testing.segment_keys import StaticSegmentKeys
from rivven.testing.threads import StepThreads
from tests.effort import examples
from tests.unit.log.harness import LIMITS, TOPIC, batch_of, broker

SEALED = TopicConfig(encryption_enabled=True)
BOTH = pytest.mark.parametrize("config", [TopicConfig(), SEALED], ids=["plain", "sealed"])
ALL = 1 << 20


def batch_at(offset, size=10):
    batch = batch_of(b"%d" % (offset % 10) * size, b"second")
    patch_offset_and_epoch(batch, offset, 0)
    return bytes(batch)


def tail_of(memory=None, topic="t"):
    tail = TailCache(memory or HotMemory(1 << 24, StepThreads()), topic)
    tail.wanted = True
    return tail


def filled(tail, count, size=10, start=0):
    batches = [batch_at(start + 2 * number, size) for number in range(count)]
    for number, batch in enumerate(batches):
        tail.add(batch, start + 2 * number + 2)
    return batches


def data(result):
    joined = b"".join(result.buffers)
    assert len(joined) == result.size
    return joined


def follow(b):
    """Write a batch and read it, as a consumer at the tail does."""
    offset = b.commit(batch_of(b"first"))[0].base_offset
    assert b.log.reader.read(offset, ALL, offset + 1, at_least_one=True).size


def cached(b):
    return len(b.log.tail_cache or ())


def test_tail_cache_returns_batches_from_the_one_that_contains_the_offset():
    tail = tail_of()
    batches = filled(tail, 4)
    for offset in range(8):
        result = tail.read(offset, ALL, 8, True)
        assert data(result) == b"".join(batches[offset // 2 :])
        assert (result.first_offset, result.next_offset, len(result.buffers)) == (offset // 2 * 2, 8, 1)
    assert tail.read(8, ALL, 8, True) is None


def test_tail_cache_applies_the_byte_and_offset_limits_of_a_read():
    tail = tail_of()
    batches = filled(tail, 4)
    size = len(batches[0])
    assert data(tail.read(0, 2 * size, 8, False)) == b"".join(batches[:2])
    assert data(tail.read(0, 2 * size - 1, 8, False)) == batches[0]
    assert data(tail.read(0, 1, 8, True)) == batches[0]
    assert tail.read(0, 1, 8, False) == ([], 0, 0, 0, 0)
    assert data(tail.read(0, ALL, 5, True)) == b"".join(batches[:2])
    assert tail.read(4, ALL, 5, True) == tail.read(4, 0, 5, True) == ([], 0, 4, 4, 0)
    assert tail.bytes_between(2, 8) == 3 * size and tail.bytes_between(2, 5) == size
    assert tail.bytes_between(8, 10) is None


def test_tail_cache_copies_a_small_batch_and_pins_no_request_buffer():
    tail, request = tail_of(), bytearray(batch_at(0))
    tail.add(memoryview(request), 2)
    request.clear()  # This fails while there is a view.
    assert data(tail.read(0, ALL, 2, True)) == batch_at(0)


def test_tail_cache_skips_a_large_plain_batch_but_keeps_a_large_one_that_was_sealed():
    tail, large = tail_of(), batch_at(4, SPAN_BYTES_PER_BATCH)
    filled(tail, 2)
    tail.add(large, 6)
    assert len(tail) == 0
    tail.add(large, 6, is_sealed=True)
    assert data(tail.read(4, ALL, 6, True)) == large


def test_tail_cache_drops_the_batches_before_an_offset_gap():
    memory = HotMemory(ALL, StepThreads())
    tail = tail_of(memory)
    filled(tail, 2)
    filled(tail, 1, start=10)
    assert len(tail) == 1 and tail.read(2, ALL, 12, True) is None
    tail.clear()
    assert (len(tail), memory.used_bytes) == (0, 0)


def test_topic_evicts_only_its_own_batches_from_the_tail_cache_and_leaves_room_for_others():
    memory = HotMemory(200_000, StepThreads())
    small, busy, late = (tail_of(memory, topic) for topic in ("small", "busy", "late"))
    filled(small, 3)
    batches = filled(busy, 300, size=1000)
    assert 100 < len(busy) < 180_000 // (len(batches[0]) + ENTRY_BYTES) + 1
    assert data(busy.read(598, ALL, 600, True)) == batches[-1]
    filled(late, 5, size=1000)
    assert (len(small), len(late)) == (3, 5) and memory.used_bytes <= 200_000


def test_tenant_gets_no_more_tail_cache_by_using_many_topics():
    memory = HotMemory(200_000, StepThreads())
    for number in range(20):
        filled(tail_of(memory, f"@acme/prod.1/t{number}"), 20, size=1000)
    assert 100_000 < memory.used_bytes <= 180_010
    other = tail_of(memory, "@other/prod.1/t")
    filled(other, 5, size=1000)
    assert len(other) == 5


def test_tail_cache_does_not_keep_a_batch_larger_than_its_memory():
    memory = HotMemory(1000, StepThreads())
    tail = tail_of(memory)
    filled(tail, 3, size=2000)
    assert (len(tail), memory.used_bytes) == (0, 0)


def test_tail_cache_counts_against_the_response_memory_budget():
    memory = HotMemory(1 << 24, StepThreads())
    budget = memory.budget = MemoryBudget(400_000)
    tail = tail_of(memory)
    filled(tail, 200, size=1000)
    assert 50_000 < budget.cached_bytes == memory.used_bytes <= 100_000
    assert budget.lease_fair_share(ALL, 0).granted == (400_000 - memory.used_bytes) // 4
    budget.lease_fair_share(ALL, 400_000)
    filled(tail, 200, size=1000, start=400)
    assert budget.cached_bytes < 10_000, "responses come first"


def test_plain_log_uses_the_tail_cache_only_while_a_consumer_reads_its_end():
    with broker() as b:
        b.commit(batch_of(b"1"), batch_of(b"2"))
        b.log.reader.read(0, 1, 2, at_least_one=True)
        assert b.log.tail_cache is None
        follow(b)
        b.commit(batch_of(b"read"))
        assert cached(b) == 1 and b.log.reader.read(3, ALL, 4, at_least_one=True).size
        for value, count in (b"unread", 1), (b"not cached", 0):
            b.threads.advance(SWEEP_SECONDS)
            assert cached(b) == 1
            b.threads.advance(SWEEP_SECONDS)
            assert b.log.context.hot_memory.used_bytes == 0
            b.commit(batch_of(value))
            assert cached(b) == count


@pytest.mark.parametrize("reader_stays", [False, True])
def test_log_that_overflows_its_cache_between_sweeps_is_cached_only_for_a_reader(reader_stays):
    threads = StepThreads()
    tail = tail_of(HotMemory(10_000, threads))
    for end in (100, 200, 300):
        filled(tail, 50, size=1000, start=end - 100)
        if reader_stays:
            assert tail.read(end - 1, ALL, end, at_least_one=True).size
        threads.advance(SWEEP_SECONDS)
    assert bool(len(tail)) == reader_stays


def test_encrypted_log_is_cached_only_for_a_reader_and_until_it_is_idle():
    with broker(config=SEALED, keys=StaticSegmentKeys()) as b:
        b.commit(batch_of(b"unread"))
        assert b.log.context.hot_memory.used_bytes == 0
        b.read_all()
        batches = batch_of(b"1"), batch_of(b"2" * 70_000)
        b.commit(*batches)
        assert cached(b) == 2
        assert data(b.log.reader.read(1, ALL, 3, at_least_one=True)) == b"".join(batches)
        assert b.log.reader.bytes_available(1, 3, ALL) == sum(map(len, batches))
        for _ in range(2 * SEALED_SWEEPS):
            assert cached(b) == 2
            b.threads.advance(SWEEP_SECONDS)
        assert b.log.context.hot_memory.used_bytes == 0


@BOTH
@pytest.mark.parametrize("end", ["delete", "soft delete", "offline", "delete records", "truncate", "close"])
def test_tail_cache_is_emptied_when_its_log_is_deleted_truncated_or_closed(config, end):
    with broker(config=config, keys=StaticSegmentKeys()) as b:
        log = b.log
        partition = Partition("t", TOPIC, 0, log)
        follow(b)
        b.commit(batch_of(b"secret"))
        assert log.context.hot_memory.used_bytes > 0
        if end == "delete":
            b.run(b.directory.delete_partition(TOPIC, 0))
        elif end == "soft delete":
            b.append(batch_of(b"on its way" * 7000))
            partition.rename(soft_deleted_name("t", TOPIC))
            follow(b)
        elif end == "offline":
            log.take_offline("a test")
        elif end == "delete records":
            b.run(delete_records_before(log, 2))
        elif end == "truncate":
            partition.high_watermark = 1
            b.run(log.replica_writer.truncate_to(1))
        else:
            b.run(b.directory.close())
        assert log.context.hot_memory.used_bytes == cached(b) == 0
        if end in ("delete", "offline"):
            assert log.loaded.active.seal is None, "the key goes too"
            assert log.open_tail() is None


@BOTH
def test_tail_cache_size_of_zero_disables_the_cache(config):
    with broker(config=config, keys=StaticSegmentKeys(), limits=replace(LIMITS, hot_tail_bytes=0)) as b:
        follow(b)
        follow(b)
        assert b.log.tail_cache is None


@pytest.mark.medium
@BOTH
@pytest.mark.parametrize("seed", range(examples(3)))
def test_tail_cache_and_disk_return_the_same_read_results(config, seed):
    chance, hits = random.Random(seed), 0
    limits = replace(LIMITS, hot_tail_bytes=100_000, thread_write_bytes=3000)
    with broker(config=config, keys=StaticSegmentKeys(), limits=limits) as b:
        log = b.log
        log.high_watermark = lambda: log.log_start_offset
        for _ in range(120):
            step, size = chance.random(), chance.choice([5, 5, 300, 300, 2000, 2000, 2000, 12_000])
            somewhere = chance.randint(max(log.log_start_offset, log.written_end - 8), log.written_end)
            try:
                if step < 0.8:
                    if step < 0.1:
                        b.files.faults.append(Fault("write", errno.ENOSPC, path=".log", written=size))
                    for _ in range(chance.randint(1, 3)):
                        b.append(batch_of(*[chance.randbytes(size) for _ in range(chance.randint(1, 3))]))
                elif step < 0.85:
                    b.run(log.replica_writer.truncate_to(somewhere))
                elif step < 0.9:
                    log.advance_start(somewhere)
                else:
                    b.threads.advance(SWEEP_SECONDS)
            except StorageFailed, OffsetOutOfRange:
                assert log.online
            b.settle()
            b.files.faults.clear()
            for _ in range(3):
                offset = chance.randint(max(log.log_start_offset, log.written_end - 8), log.written_end)
                bound = chance.choice([log.written_end, chance.randint(offset, log.written_end)])
                most, one = chance.choice([0, 400, 5000, ALL]), chance.random() < 0.5
                found = log.tail_cache and log.tail_cache.read(offset, most, bound, one)
                stored = b.run(log.reader.read_from_disk(offset, most, bound, at_least_one=one))
                if found:
                    hits += 1
                    assert data(found).startswith(data(stored)) and bool(found.size) == bool(stored.size)
                    while stored.size < found.size:  # One read of the disk ends with its segment.
                        more = b.run(
                            log.reader.read_from_disk(
                                stored[3], most - stored.size, bound, at_least_one=False
                            )
                        )
                        assert more.size
                        stored = more._replace(
                            buffers=stored.buffers + more.buffers, size=stored.size + more.size
                        )
                    assert (data(found), found.next_offset) == (data(stored), stored.next_offset)
            assert log.context.hot_memory.used_bytes <= 100_000
    assert hits > 50
