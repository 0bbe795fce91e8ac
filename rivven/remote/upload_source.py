"""Reads the batches for the next piece (an uploaded object) from a partition's local log.

A piece is a run of whole batches from one segment, exactly as they are stored, so sealed batches stay sealed.
Its footer divides them into checksummed blocks. `remote_log` uploads the result.

The reading happens on a thread while retention or compaction may take the segment away, which marks it as
`retired`. Each function therefore checks that afterwards, and then gives no result rather than a stale one.
A read may also load a closed segment's index, which `index_memory.touch` then makes evictable.
"""

from __future__ import annotations

from functools import partial
from itertools import islice
from typing import NamedTuple

from rivven.errors import StorageFailed
from rivven.log.aborted_transactions import decode_entries
from rivven.log.context import LogContext
from rivven.log.encryption.sealing import SegmentHeader
from rivven.log.encryption_header import load_header
from rivven.log.files import Buffer
from rivven.log.partition_log import PartitionLog
from rivven.log.reader import first_header_from
from rivven.log.segment import Segment
from rivven.log.segment_scan import BatchDamaged, parts_between, scan_headers
from rivven.records.batch import CorruptBatch
from rivven.remote.piece import Block, Footer, overlapping_aborts, split_into_blocks
from rivven.remote.piece_buffers import PieceBuffers
from rivven.workers.threads import run_on_worker


class PendingPiece(NamedTuple):
    """A run of batches read from the local log, ready for upload as one object. `position` is where `data`
    lies in its segment.
    """

    segment: Segment
    end_offset: int
    position: int
    data: Buffer
    footer: Footer
    sealed: SegmentHeader | None


class _BatchesRead(NamedTuple):
    """The batches that were read from a segment for one upload, and their byte position in it."""

    sealed: SegmentHeader | None
    """The segment's encryption header, or None if the segment is not encrypted."""
    position: int
    data: Buffer
    blocks: tuple[Block, ...]
    ends_segment: bool


def uploadable_end(log: PartitionLog) -> int:
    """The offset below which every batch is committed and durable, and every transaction has ended."""
    log.usable()
    high_watermark = log.high_watermark()
    return min(high_watermark, log.stable_end(high_watermark), log.durable_end)


async def read_next_piece(
    log: PartitionLog, start: int, bound: int, limit: int, buffers: PieceBuffers, *, or_empty: bool = False
) -> PendingPiece | None:
    """Reads the batches for the next upload: at most `limit` bytes of one segment, from offset `start` to at
    most `bound`.

    Returns None if the segment was deleted, or no batch ends below `bound`. With `or_empty`, the latter gives
    a piece without batches that reaches `bound`. Raises KAFKA_STORAGE_ERROR.
    """
    # Read the aborted transactions before the records, because their index is deleted after the records.
    entries = await log.reader.aborted_entries(start, min(bound, _segment_at(log, start)[1]))
    segment, segment_end = _segment_at(log, start)
    if start < log.log_start_offset:
        return None
    context = log.context
    bound = min(bound, segment_end)
    transactions: dict[int, int] = {}
    interval = log.config.index_interval_bytes
    read = partial(_read, context, segment, start, bound, limit, interval, transactions, buffers)
    try:
        sealed, position, data, blocks, ends_segment = await run_on_worker(
            context.threads, context.readers, read
        )
        if not blocks and not ends_segment and bound == segment_end:
            raise BatchDamaged(position, "a batch reaches beyond the end of its segment file")
    except (BatchDamaged, CorruptBatch, OSError) as error:
        if segment.retired:
            return None
        # Damaged data takes the replica offline, whereas a read error may pass.
        if not isinstance(error, OSError):
            log.take_offline(f"{segment.data.path}, {error}")
        raise StorageFailed(f"{segment.data.path} cannot be read: {error}") from error
    if segment.retired or not (blocks or ends_segment or or_empty):
        return None
    if segment is not log.usable().active:
        context.index_memory.touch(segment)
    # A segment's last piece also covers the offsets that compaction has removed from its end.
    end = bound if ends_segment or not blocks else blocks[-1].end_offset
    if segment.wrong_timestamps:
        blocks = tuple(block._replace(max_timestamp=segment.max_timestamp) for block in blocks)
    aborted = tuple(overlapping_aborts(decode_entries(entries), start, end))
    footer = Footer(blocks, aborted, segment.wrong_timestamps, transactions)
    return PendingPiece(segment, end, position, data, footer, sealed)


async def bytes_from(log: PartitionLog, offset: int) -> int:
    """Returns the size of the local log from `offset` to its end, in bytes. Raises KAFKA_STORAGE_ERROR."""
    if offset >= log.written_end:
        return 0
    context = log.context
    loaded = log.usable()
    segment, *later = loaded.segments[loaded.segment_number(offset) :]
    find = partial(first_header_from, context, segment, offset, log.config.index_interval_bytes)
    try:
        first = (
            await run_on_worker(context.threads, context.readers, find) if segment.written_position else None
        )
    except (BatchDamaged, OSError) as error:
        raise StorageFailed(f"{segment.data.path} cannot be read: {error}") from error
    if segment is not loaded.active:
        context.index_memory.touch(segment)
    rest = 0 if first is None or segment.retired else segment.written_position - first[0]
    return rest + sum(each.written_position for each in later)


async def batch_fingerprint(log: PartitionLog, offset: int) -> tuple[int, int, int] | None:
    """Returns the last offset, first timestamp and size of the batch at `offset`. Raises KAFKA_STORAGE_ERROR.

    Returns None if the log lacks the batch, or if compaction, erasure or a repair may have changed it.
    """
    if log.config.compacted or not log.log_start_offset <= offset < log.written_end:
        return None
    context = log.context
    notes = log.usable().notes
    segment = _segment_at(log, offset)[0]
    # `reaches` lists the segments that were rewritten with records removed, so their batches prove nothing.
    if segment.base_offset in notes.reaches or not segment.written_position:
        return None
    find = partial(first_header_from, context, segment, offset, log.config.index_interval_bytes)
    try:
        found = await run_on_worker(context.threads, context.readers, find)
    except (BatchDamaged, OSError) as error:
        raise StorageFailed(f"{segment.data.path} cannot be read: {error}") from error
    if segment.retired:
        return None
    if segment is not log.usable().active:
        context.index_memory.touch(segment)
    if found is None:
        return None
    _, header = found
    has_lost_records = header.record_count <= header.last_offset_delta
    if header.base_offset > offset or has_lost_records:
        return None
    return header.last_offset, header.base_timestamp, header.size_bytes


def _segment_at(log: PartitionLog, offset: int) -> tuple[Segment, int]:
    loaded = log.usable()
    number = loaded.segment_number(offset)
    return loaded.segments[number], loaded.end_of(number, log.log_end_offset)


def _read(
    context: LogContext,
    segment: Segment,
    start: int,
    bound: int,
    limit: int,
    interval: int,
    transactions: dict[int, int],
    buffers: PieceBuffers,
) -> _BatchesRead:
    """Reads up to `limit` bytes of a segment's batches, from offset `start` to `bound`, on a worker thread.

    A first batch that is larger is read all the same. `interval` is the topic's index.interval.bytes.
    """
    written = segment.written_position
    sealed = load_header(context.cache, segment) if written else None
    first = first_header_from(context, segment, start, interval) if written else None
    if first is None or first[0] >= written:
        return _BatchesRead(sealed, position=0, data=b"", blocks=(), ends_segment=True)
    position, header = first
    # A piece is contiguous, so it ends at the segment's next hole.
    stop = next(parts_between(position, written, segment.holes))[1]
    size = min(stop - position, max(limit, header.size_bytes + segment.overhead))
    data = buffers.take(size)
    if segment.open(context.cache).read_into(position, data) < size:
        raise BatchDamaged(position, f"the segment file ends before position {position + size}")
    blocks = split_into_blocks(data, bound, sealed=sealed is not None, transactions=transactions)
    taken = blocks[-1].end if blocks else 0
    if blocks and sealed is None:
        _check_followed(context, segment, position + taken, written, blocks[-1].end_offset)
    return _BatchesRead(sealed, position, data[:taken], blocks, ends_segment=position + taken == written)


def _check_followed(context: LogContext, segment: Segment, position: int, end: int, offset: int) -> None:
    """Raises BatchDamaged if the plain batch at `position` begins below `offset`, where a piece ends.

    A plain batch's CRC leaves out its offset. If damage had raised that of a piece's last batch, the next
    piece would begin too late, and the batches in between would be in no piece.
    """
    headers = scan_headers(segment.open(context.cache), position, end, sealed=False, holes=segment.holes)
    for at, header in islice(headers, 1):
        if header.base_offset < offset:
            raise BatchDamaged(at, f"offset {header.base_offset} after {offset - 1}")
