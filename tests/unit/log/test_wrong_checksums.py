"""A read of unencrypted batches reports a wrong checksum or offset, and neither returns nor skips a batch."""

import errno
import struct
from contextlib import suppress
from dataclasses import replace

import pytest

from rivven.config.topic_settings import TopicConfig
from rivven.errors import StorageFailed
from rivven.log.batch_search import READ_BYTES_MIN, ReadRequest, check_batches, read_batches
from rivven.log.segment_scan import BatchDamaged
from rivven.records.batch import iterate_batches, patch_offset_and_epoch
from rivven.testing.files import Fault
from tests.unit.log.harness import DIRECTORY, LIMITS, batch_of, broker

LENGTH_AT, LAST_OFFSET_DELTA_AT = 8, 23


def stored(size=10):
    """Three batches of two records each, and the size of one."""
    data = bytearray()
    for offset in (0, 2, 4):
        batch = batch_of(b"a", bytes(size))
        patch_offset_and_epoch(batch, offset, 0)
        data += batch
    return data, len(batch)


def read(data, offset, max_bytes=1 << 20):
    request = ReadRequest(offset, max_bytes, upper_bound=6, at_least_one=True)
    return read_batches(lambda size, at: data[at : at + size], 0, len(data), request, len(data))


@pytest.mark.parametrize("number", range(3))
@pytest.mark.parametrize(("size", "max_bytes"), [(10, 1 << 20), (20_000, 1)], ids=["together", "alone"])
def test_read_reports_a_wrong_checksum_at_its_batch(number, size, max_bytes):
    data, batch_bytes = stored(size)
    data[(number + 1) * batch_bytes - 3] ^= 1
    with pytest.raises(BatchDamaged, match="CRC") as damage:
        for offset in (0, 2, 4):
            read(data, offset, max_bytes)
    assert damage.value.position == number * batch_bytes


@pytest.mark.parametrize("number", range(3))
@pytest.mark.parametrize(
    ("at", "bit"),
    [(LAST_OFFSET_DELTA_AT + 3, 1), (LAST_OFFSET_DELTA_AT, 0x80), (LAST_OFFSET_DELTA_AT, 1)],
    ids=["lowered", "negative", "beyond the end"],
)
def test_damaged_last_offset_makes_no_reader_skip_records_or_wait(number, at, bit):
    data, batch_bytes = stored()
    data[number * batch_bytes + at] ^= bit
    with pytest.raises(BatchDamaged, match="CRC"):
        read(data, 2 * number + 1)


def test_damaged_length_of_a_skipped_batch_hides_no_later_one():
    data, _ = stored()
    data[LENGTH_AT + 1] ^= 1
    assert read(data, 2) is None  # The log then reports that its file is cut short.


def test_real_gap_is_no_damage():
    data, batch_bytes = stored()
    del data[batch_bytes : 2 * batch_bytes]
    assert read(data, 2).result.first_offset == 4
    assert read(data[:batch_bytes], 2).result is None


def test_bytes_that_end_inside_a_batch_are_damaged():
    data, batch_bytes = stored()
    check_batches(data, 0)
    for end in (5, batch_bytes - 1, len(data) - 1):
        with pytest.raises(BatchDamaged):
            check_batches(data[:end], 0)


def consume(broker, start, max_bytes, on_loop):
    """The first offsets of the batches that a consumer gets, until the end or an error."""
    reader, end, firsts = broker.log.reader, broker.log.log_end_offset, []
    with suppress(StorageFailed):
        while start < end:
            result = reader.read(start, max_bytes, end, at_least_one=True) if on_loop else None
            result = result or broker.run(reader.read_from_disk(start, max_bytes, end, at_least_one=True))
            assert result.size, "the consumer would be told of a gap"
            firsts += [header.base_offset for _, header in iterate_batches(b"".join(result.buffers))]
            start = result.next_offset
    return firsts


@pytest.mark.parametrize("on_loop", [True, False])
@pytest.mark.parametrize("max_bytes", [1, 1 << 20], ids=["alone", "together"])
@pytest.mark.parametrize("change", [-(2**40), -2, -1, 1, 2, 2**16])
def test_damaged_base_offset_takes_the_log_offline_before_a_record_is_skipped(change, max_bytes, on_loop):
    """The CRC leaves it out. Each batch of two segments is damaged in turn, and is larger than a chunk."""
    config, value = TopicConfig(segment_bytes=3 * (READ_BYTES_MIN + 200)), bytes(READ_BYTES_MIN)
    for damaged in range(6):
        with broker(config=config) as first:
            first.commit(*(batch_of(value) for _ in range(6)))
            files = first.stop()
        path = f"{DIRECTORY}/{damaged // 3 * 3:020}.log"
        with broker(files, config) as second:
            assert consume(second, 0, max_bytes, on_loop=False) == list(range(6))
            data = bytearray(files.content(path))
            struct.pack_into(">q", data, damaged % 3 * len(data) // 3, damaged + change)
            files.open(path, "write").write([data], 0)
            firsts = consume(second, 0, max_bytes, on_loop)
            assert firsts == list(range(len(firsts)))
            assert len(firsts) <= damaged
            assert "offset" in second.log.offline_reason


def test_read_during_the_rollback_of_a_new_segment_reports_no_damage(monkeypatch):
    limits = replace(LIMITS, thread_write_bytes=1000)
    with broker(config=TopicConfig(segment_bytes=2000), limits=limits) as node:
        node.commit(batch_of(bytes(500)))
        node.append(batch_of(bytes(1100)))
        node.append(batch_of(bytes(1100)))
        node.files.faults.append(Fault("write", errno.ENOSPC, path=".log"))

        async def late(_threads, _worker, job):
            """The writes fail, and others take their offsets in the old segment, before the thread reads."""
            monkeypatch.undo()
            node.settle()
            node.files.faults.clear()
            node.commit(batch_of(b"a", b"b"))
            return job()

        monkeypatch.setattr("rivven.log.reader.run_on_worker", late)
        assert node.run(node.log.reader.read_from_disk(0, 1 << 20, 1, at_least_one=True)).next_offset == 1
        assert node.log.online
