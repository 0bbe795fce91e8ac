"""Validates and rewrites a source's record batches for a mirror, and compares batches. No I/O.

A mirrored batch differs from its original in leader epoch, producer id and CRC (ADR 0029).
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from hashlib import blake2b

from rivven.errors import RivvenError
from rivven.records.batch import (
    CODEC_MASK,
    CONTROL,
    DELETE_HORIZON,
    HEADER,
    HEADER_BYTES,
    LOCAL_PRODUCER_IDS,
    LOG_APPEND_TIME,
    MAGIC,
    NO_TIMESTAMP,
    TRANSACTIONAL,
    BatchHeader,
    BytesLike,
    CorruptBatch,
    assemble_batch,
    batch_body,
    batch_spans,
    crc_matches,
    decompressed_view,
    iterate_batches,
    parse_header,
    patch_max_timestamp,
    read_records,
)
from rivven.records.compression import ZSTD
from rivven.records.control import read_marker
from rivven.records.record_checks import INT64_MAX, LOOK_CLOSER, RecordRules, largest_timestamp
from rivven.records.validation import check_inline

GAP_MAX = 2**31 - 1
"""The most offsets that one batch can span, and so the largest gap that one append can skip."""
MARKER_BYTES_MAX = 256

KeyEvent = tuple[int, int, bytes | None, bool]
"""One record or transaction marker, reduced to what a comparison of keys needs: (offset, transactional
producer id or -1, key digest, whether the record has a value).

For a transaction marker the digest is None, and the last field is True for a commit.
"""

_LENGTH_AT, _LENGTH_END, _MAGIC_AT = 8, 12, 16
_KNOWN = CODEC_MASK | LOG_APPEND_TIME | TRANSACTIONAL | CONTROL | DELETE_HORIZON
_ANY_RECORD = RecordRules()


class CannotMirror(Exception):
    """Further mirroring would skip or falsify records. The message says why, and quotes no record."""

    def __init__(self, reason: str, resume_at: int = 0) -> None:
        super().__init__(reason)
        self.resume_at = resume_at
        """The offset at which mirroring could resume after a gap, if that is beyond the log end."""
        self.skips_marker = False


def corrupt_batch_error(offset: int, why: str) -> CannotMirror:
    return CannotMirror(f"the source's batch at offset {offset} is corrupt: {why}")


def complete_batches(records: memoryview, offset: int) -> Iterator[tuple[memoryview, BatchHeader]]:
    """Yields the batches of a Fetch response for `offset`, except a partial last one. Raises CannotMirror."""
    position = 0
    while position + _MAGIC_AT < len(records):
        if (magic := records[position + _MAGIC_AT]) < MAGIC:
            raise CannotMirror(f"the source has the old record format {magic} at offset {offset}")
        if position + HEADER_BYTES > len(records):
            return
        try:
            header = parse_header(records, position)
        except CorruptBatch as error:
            raise corrupt_batch_error(offset, error.message) from None
        if position + header.size_bytes > len(records):
            return
        if not crc_matches(records, position, header):
            raise corrupt_batch_error(offset, "the batch's CRC does not match its bytes")
        if not offset <= header.last_offset < INT64_MAX or (position and header.base_offset < offset):
            raise corrupt_batch_error(
                offset,
                f"the batch claims the offsets {header.base_offset} to {header.last_offset},"
                " which are out of order or out of range",
            )
        yield records[position : position + header.size_bytes], header
        position, offset = position + header.size_bytes, header.last_offset + 1


def end_of_unreadable(records: memoryview, offset: int, source_end: int) -> tuple[int, bool]:
    """Returns the offset after the first batch (or old-format message set) in `records`, and whether that
    batch is a transaction marker. The header may be corrupt too, so an offset beyond `source_end` is ignored.
    """
    end, position, is_marker = offset + 1, 0, False
    while position + _MAGIC_AT < len(records) and records[position + _MAGIC_AT] < MAGIC:
        # A compressed set carries its last offset.
        end = int.from_bytes(records[position : position + _LENGTH_AT]) + 1
        position += _LENGTH_END + int.from_bytes(records[position + _LENGTH_AT : position + _LENGTH_END])
    if not position and len(records) >= HEADER_BYTES:
        with suppress(CorruptBatch):
            header = parse_header(records)
            end, is_marker = header.last_offset + 1, header.is_control
    return (end if offset < end <= source_end else offset + 1), is_marker


def mirrored_producer_id(producer_id: int) -> int:
    """Returns the producer id under which a source's batch is stored in the mirror. It adds a fixed step, so
    that mirrored ids stay distinct and never equal a local id.
    """
    return producer_id if producer_id < 0 else producer_id + LOCAL_PRODUCER_IDS


def rewrite_for_mirror(batch: memoryview, header: BatchHeader, leader_epoch: int) -> BatchHeader:
    """Rewrites a batch's leader epoch and producer id in place; returns its header. Raises CannotMirror."""
    attributes, producer_id = header.attributes, mirrored_producer_id(header.producer_id)
    if attributes & ~_KNOWN or header.codec > ZSTD:
        raise corrupt_batch_error(header.base_offset, f"the batch's attributes {attributes:#x} are unknown")
    if producer_id > INT64_MAX:
        raise CannotMirror(
            f"the producer id at offset {header.base_offset} is too large for another bridge to copy:"
            " each bridge maps producer ids into a higher range"
        )
    if len(batch) == HEADER_BYTES:  # An emptied batch neither begins nor ends a transaction.
        attributes &= LOG_APPEND_TIME
    elif attributes & TRANSACTIONAL and producer_id < 0:
        raise corrupt_batch_error(header.base_offset, "the batch is transactional, and has no producer id")
    elif attributes & CONTROL and (header.codec or len(batch) > MARKER_BYTES_MAX):
        raise corrupt_batch_error(
            header.base_offset,
            "the control batch is compressed or too large, so it is no marker of a transaction",
        )
    adopted = header._replace(leader_epoch=leader_epoch, attributes=attributes, producer_id=producer_id)
    HEADER.pack_into(batch, 0, *adopted)
    if producer_id != header.producer_id or attributes != header.attributes:
        patch_max_timestamp(batch, header.max_timestamp)  # Also recomputes the CRC.
        return parse_header(batch)
    return adopted


def passes_quick_check(batch: memoryview, header: BatchHeader, room: memoryview) -> bool:
    """Whether a quick check on the event loop proves the batch's records valid. Raises CannotMirror."""
    try:
        if header.is_control:
            read_marker(batch, 0, header)
            return True
        if header.record_count > header.last_offset_delta + 1:
            raise CorruptBatch("the batch has more records than offsets")
        if len(batch) == HEADER_BYTES and not header.record_count:
            return True
        return check_inline(batch, header, _ANY_RECORD, room) is not None
    except RivvenError as error:
        raise corrupt_batch_error(header.base_offset, error.message) from None


def passes_compiled_check(batch: memoryview, header: BatchHeader) -> bool:
    """Whether the compiled scanner proves the records valid. Runs on a thread; not for compacted batches."""
    try:
        return largest_timestamp(decompressed_view(batch, 0, header), 0, header, _ANY_RECORD) != LOOK_CLOSER
    except RivvenError:
        return False


def first_unreadable(batches: Sequence[BytesLike]) -> tuple[int, str] | None:
    """Returns the offset of the first batch whose records do not parse, and why. Runs in a worker."""
    for batch in batches:
        header = parse_header(batch)
        try:
            for _ in batch_spans(header, batch_body(batch, 0, header)):
                pass
        except RivvenError as error:
            return header.base_offset, error.message
    return None


def key_events(buffers: Sequence[BytesLike], first: int, by_content: bool) -> list[KeyEvent]:
    """Returns the `KeyEvent` of each keyed record and marker from offset `first` on. Runs in a worker.

    With `by_content` every record has one, whose digest also covers its timestamp and value.
    """
    return [event for event in _key_events(buffers, by_content) if event[0] >= first]


def keys_among(buffers: Sequence[BytesLike], keys: Sequence[bytes]) -> list[bytes]:
    """Returns the key digests among `keys` that occur in the batches. Runs in a worker."""
    wanted = set(keys)
    return list({key for _, _, key, _ in _key_events(buffers) if key is not None and key in wanted})


def _key_events(buffers: Sequence[BytesLike], by_content: bool = False) -> Iterator[KeyEvent]:
    for buffer in buffers:
        for at, header in iterate_batches(buffer):
            producer_id = header.producer_id if header.is_transactional else -1
            with suppress(RivvenError):  # The mirror refuses a corrupt batch when it reaches it.
                if header.is_control and header.record_count:
                    yield header.base_offset, producer_id, None, read_marker(buffer, at, header).commit
                elif header.record_count:
                    for record in read_records(buffer, at, header):
                        if by_content or record.key is not None:
                            digest = blake2b(record.key or b"", digest_size=16)
                            if by_content:
                                digest.update(b"%d " % record.timestamp + (record.value or b""))
                            yield record.offset, producer_id, digest.digest(), record.value is not None


def has_all_records(header: BatchHeader) -> bool:
    """Whether the batch still has all its records, so that compaction and erasure have removed none."""
    return header.record_count == header.last_offset_delta + 1


def is_same_batch(own: BatchHeader, adopted: BatchHeader) -> bool:
    """Whether a mirror's batch and the source's are the same batch, judged by their headers. The fields that
    compaction can change are ignored.
    """
    if any(not each.record_count and each.producer_id < 0 for each in (own, adopted)):
        return own.last_offset == adopted.last_offset  # A replica fills a gap with an empty batch.
    if (own.base_offset, own.last_offset, own[9:12]) != (
        adopted.base_offset,
        adopted.last_offset,
        adopted[9:12],
    ):
        return False
    rewritten = (own.attributes | adopted.attributes) & DELETE_HORIZON
    return (
        bool(rewritten) or not (has_all_records(own) and has_all_records(adopted)) or own.crc == adopted.crc
    )


def empty_batch(start: int, end: int, leader_epoch: int) -> bytearray:
    """Builds a batch without records that spans the offsets from `start` to below `end`."""
    times = NO_TIMESTAMP, NO_TIMESTAMP
    return assemble_batch(
        BatchHeader(start, 0, leader_epoch, MAGIC, 0, 0, end - start - 1, *times, -1, -1, -1, 0), b""
    )
