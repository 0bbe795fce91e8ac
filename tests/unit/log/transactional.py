"""Transactional batches, and a read_committed consumer that filters as the Java client does."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from rivven.log.partition_log import PartitionLog
from rivven.records.batch import Record, build_batch, iterate_batches, read_records
from rivven.records.control import Marker, build_marker, read_marker
from tests.unit.log.harness import NOW

COMMIT, ABORT = Marker(True, 3), Marker(False, 3)


def data(producer_id: int, *keys: bytes, epoch: int = 0, sequence: int = -1) -> memoryview:
    """A transactional batch, or a plain one for producer -1."""
    records = [Record(number, NOW, key, b"value") for number, key in enumerate(keys)]
    fields = {"producer_id": producer_id, "producer_epoch": epoch, "base_sequence": sequence}
    return memoryview(build_batch(records, transactional=producer_id >= 0, **fields))


def ending(producer_id: int, marker: Marker, epoch: int = 0) -> memoryview:
    return memoryview(build_marker(producer_id, epoch, marker, NOW))


def visible(batches: bytes, aborted: Iterable[tuple[int, int]]) -> Iterator[Record]:
    """The committed records of one answer. `aborted` has first offsets and producer ids."""
    waiting, dropping = sorted(aborted), set()
    for at, header in iterate_batches(batches):
        while waiting and waiting[0][0] <= header.last_offset:
            dropping.add(waiting.pop(0)[1])
        if header.is_control:
            if not read_marker(batches, at, header).commit:
                dropping.discard(header.producer_id)
        elif not (header.is_transactional and header.producer_id in dropping):
            yield from read_records(batches, at, header)


async def read_committed(log: PartitionLog, max_bytes: int = 1 << 20) -> dict[int, bytes | None]:
    """The keys by offset, up to the last stable offset."""
    log.usable()
    found, offset, end = {}, log.log_start_offset, log.stable_end(log.high_watermark())
    while True:
        buffers, aborted, following, size = [], [], offset, 0
        while size < max_bytes:  # An answer may span segments.
            result = await log.reader.read_from_disk(following, max_bytes, end, at_least_one=True)
            if not result.size:
                break
            buffers, following, size = buffers + result.buffers, result.next_offset, size + result.size
        if not buffers:
            return found
        if log.transactions:
            aborted, buffers = await log.reader.with_aborted(
                offset, following, buffers, log.transactions.forgotten_end
            )
        batches = b"".join(buffers)
        records = visible(batches, [(each.first_offset, each.producer_id) for each in aborted])
        found |= {record.offset: record.key for record in records if record.offset >= offset}
        offset = max((header.last_offset + 1 for _, header in iterate_batches(batches)), default=offset)
