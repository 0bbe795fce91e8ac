"""What the broker checks of a produced batch before it is appended. Pure; changes no bytes in place.

`validate_produce` checks the 61-byte header and the CRC. `check_inline` checks the records if that is quick
enough for the loop. `open_and_validate` checks all other batches on a thread or in a worker process, and
rewrites them if the topic requires it. Codes follow Kafka's broker: framing and CRC 2, shape and records 87,
size 10, codec 76, timestamps 32.
"""

from __future__ import annotations

from functools import partial
from typing import Any, NoReturn

from crc32c import crc32c

from rivven.config.topic_settings import TopicConfig
from rivven.errors import CorruptMessage, ErrorCode, InvalidRecord, RivvenError
from rivven.records.batch import (
    CODEC_MASK,
    CONTROL,
    HEADER,
    HEADER_BYTES,
    LOCAL_PRODUCER_IDS,
    LOG_APPEND_TIME,
    MAGIC,
    TRANSACTIONAL,
    BatchHeader,
    BytesLike,
    CountsImpossible,
    assemble_batch,
    batch_body,
    batch_spans,
    decompressed_view,
    parse_header,
    patch_max_timestamp,
)
from rivven.records.compression import (
    CODECS,
    INFLATE_BYTES_MAX,
    LZ4,
    ZSTD,
    compress,
    inflate_into,
    is_portable,
)
from rivven.records.decode_errors import RecordsUnreadable
from rivven.records.limits import RecordLimits
from rivven.records.record_checks import (
    FAST_RECORDS_MAX,
    INT64_MAX,
    INT64_MIN,
    LOOK_CLOSER,
    RecordRules,
    TimestampOutOfRange,
    TooMuchWork,
    check_records,
    has_native_checks,
    largest_timestamp,
    renumbered,
)

FIRST_ZSTD_VERSION = 7
"""Produce versions below this one predate zstd (KIP-110)."""

INLINE_RECORDS_MAX = 32
"""The most records of a produced batch that are checked in Python on the event loop. At about 2 µs each they
take some 60 µs, which is what a round trip to a worker process costs.
"""
INLINE_HEADERS_MAX = 1024
"""Most headers of a batch that is checked inline. They take half a millisecond."""
INLINE_BYTES_MAX = 64 * 1024
"""The largest compressed batch that is inflated on the event loop."""
INLINE_INFLATED_MAX = 256 * 1024
"""The most bytes that a batch may inflate to on the event loop: some 100 µs, 500 µs with gzip."""
INLINE_RATIO_MAX = 256
"""The highest compression ratio inflated on the event loop. One small request may have a hundred batches."""
_SMALL_BYTES = INLINE_INFLATED_MAX // INLINE_RATIO_MAX

_CRC_AT = 21
_new_rules = partial(tuple.__new__, RecordRules)  # `_make` is Python code.


class UnsupportedCodec(RivvenError):
    """A codec that does not exist or that this request version does not know."""

    code = ErrorCode.UNSUPPORTED_COMPRESSION_TYPE


class BatchTooLarge(RivvenError):
    """A batch above max.message.bytes."""

    code = ErrorCode.MESSAGE_TOO_LARGE


def validate_produce(
    records: memoryview, *, api_version: int, config: TopicConfig, transactional: bool = False
) -> BatchHeader:
    """Check one produced partition entry, which must be exactly one v2 batch; returns its header.

    Raises CorruptMessage (framing, CRC), InvalidRecord (shape), BatchTooLarge, UnsupportedCodec and
    TimestampOutOfRange (a time type that is not for clients). The header's timestamps are not trusted; only
    those of the records count. `transactional` says that the request has a transactional id.
    """
    if (size := len(records)) < HEADER_BYTES:
        _refuse_framing(records)
    fields = HEADER.unpack_from(records)
    base_offset, length, _, magic, crc, attributes, last_delta, _, _, producer, epoch, sequence, count = (
        fields
    )
    if magic != MAGIC or length + 12 != size or base_offset < 0 or last_delta < 0 or count < 0:
        _refuse_framing(records)
    if size > config.max_message_bytes:
        raise BatchTooLarge(f"the batch has {size} bytes, the limit is {config.max_message_bytes}")
    if crc32c(records[_CRC_AT:]) != crc:
        raise CorruptMessage("the batch's CRC does not match its bytes")
    if not 0 <= attributes <= LZ4:  # Every version knows these codecs, and no other bit is set.
        _check_attributes(attributes, api_version)
        if attributes & TRANSACTIONAL and (not transactional or producer < 0):
            raise InvalidRecord("a transactional batch needs a transactional id and a producer id")
    if count != last_delta + 1 or count == 0:
        raise InvalidRecord(f"a batch cannot have {count} records with a last offset delta of {last_delta}")
    if base_offset:
        raise InvalidRecord(f"the base offset of a produced batch is {base_offset} instead of 0")
    # Without idempotence sarama and kafkajs send a sequence and no producer id: it means nothing.
    if producer != -1 and (not 0 <= producer < LOCAL_PRODUCER_IDS or epoch < 0 or sequence < 0):
        if producer >= LOCAL_PRODUCER_IDS:
            raise InvalidRecord(f"producer id {producer} is outside the range that this cluster assigns")
        raise InvalidRecord("the batch has a producer id without a valid epoch and sequence")
    return tuple.__new__(BatchHeader, fields)  # Skips the slow Python constructor.


def _refuse_framing(records: memoryview) -> NoReturn:
    """Raise the error that says why these bytes are not exactly one whole batch."""
    size = len(records)
    if size > 16 and records[16] != MAGIC:
        raise InvalidRecord(f"record format version {records[16]} is not accepted, only version {MAGIC}")
    if size < HEADER_BYTES:
        raise InvalidRecord("a produce request needs exactly one record batch for each partition")
    try:
        parse_header(records)
    except CountsImpossible as error:
        if crc32c(records[_CRC_AT:]) != int.from_bytes(records[_CRC_AT - 4 : _CRC_AT]):
            raise
        raise InvalidRecord(error.message) from None  # The CRC matches, so a retry would not help.
    raise InvalidRecord(
        "a produce request needs exactly one record batch for each partition, and no part of it cut off"
    )


def _check_attributes(attributes: int, api_version: int) -> None:
    codec = attributes & CODEC_MASK
    if codec > ZSTD:
        raise UnsupportedCodec(f"compression codec {codec} is not defined")
    if codec == ZSTD and api_version < FIRST_ZSTD_VERSION:
        raise UnsupportedCodec(f"zstd needs Produce version {FIRST_ZSTD_VERSION} or later")
    if attributes & LOG_APPEND_TIME:
        raise TimestampOutOfRange("a producer must not set the timestamp type to LogAppendTime")
    if attributes & CONTROL:
        raise InvalidRecord("a client must not write control batches")
    if attributes & ~TRANSACTIONAL != codec:
        raise InvalidRecord(f"the batch attributes {attributes:#x} have a bit that clients must not set")


def rules_for(config: TopicConfig, limits: RecordLimits | None, now_ms: int) -> RecordRules:
    """What the topic asks of each record that is written now."""
    plain_limits = None if limits is None else tuple(limits)
    if config.log_append_time:
        return _new_rules((config.compacted, INT64_MIN, INT64_MAX, plain_limits))
    oldest_ms = now_ms - config.message_timestamp_before_max_ms
    newest_ms = min(now_ms + config.message_timestamp_after_max_ms, INT64_MAX)
    return _new_rules((config.compacted, oldest_ms, newest_ms, plain_limits))


def target_codec(header: BatchHeader, config: TopicConfig) -> int | None:
    """The codec that the batch must be rewritten to, None when it stays as the client sent it."""
    if config.compression_type == "producer":
        return None
    codec = CODECS[config.compression_type]
    return None if codec == header.codec else codec


def check_inline(batch: memoryview, header: BatchHeader, rules: RecordRules, room: memoryview) -> int | None:
    """Return the largest timestamp of a batch that `validate_produce` accepted, if it has few enough records
    to check on the loop (more with compiled checks). None means that it needs `open_and_validate`.

    Compressed records are inflated to `room`, which is the caller's.

    Raises InvalidRecord and TimestampOutOfRange.
    """
    # This runs for every batch, so the header is read by position: 12 is the count, 5 the attributes. The
    # fast check comes first. If it says LOOK_CLOSER, only a batch of few records gets the full check here,
    # because that is a Python loop on the event loop.
    count = header[12]
    if count > FAST_RECORDS_MAX:
        return None
    few = count <= INLINE_RECORDS_MAX
    if not header[5] & CODEC_MASK:
        found = largest_timestamp(batch, HEADER_BYTES, header, rules)
        if found != LOOK_CLOSER:
            return found
        if not few:
            return None
        body: BytesLike = batch[HEADER_BYTES:]
    elif len(batch) > INLINE_BYTES_MAX or not (few or (has_native_checks() and rules.limits is None)):
        return None
    else:
        # Bound the inflating that a client can cause with few bytes.
        if len(batch) < _SMALL_BYTES:
            room = room[: len(batch) * INLINE_RATIO_MAX]
        codec, compressed = header[5] & CODEC_MASK, batch[HEADER_BYTES:]
        try:
            inflated = inflate_into(codec, compressed, room)
        except RecordsUnreadable as error:
            raise _decode_error(error) from None
        if inflated is None or not is_portable(codec, compressed, inflated):
            return None
        body = inflated
        found = largest_timestamp(body, 0, header, rules)
        if found != LOOK_CLOSER:
            return found
        if not few:
            return None
    try:
        checked = check_records(header, bytes(body), rules, INLINE_HEADERS_MAX)
    except TooMuchWork:
        return None
    except RecordsUnreadable as error:
        raise _decode_error(error) from None
    return checked.largest_timestamp if checked.in_sequence else None


class NeedsPython(Exception):
    """Raised on a thread when a batch's records need the slow checks in Python, which must run in a worker
    process instead.
    """


def open_and_validate(
    batch: bytes | bytearray | memoryview,
    rules: tuple[Any, ...],
    codec: int | None,
    max_message_bytes: int,
    inflate_limit: int = INFLATE_BYTES_MAX,
    *,
    on_thread: bool = False,
) -> bytearray | None:
    """Check the records of a batch that `validate_produce` accepted. Plain arguments let a worker run it.

    Every record must parse and keep to `rules`, the members of `RecordRules`. Returns the batch to store, or
    None when that is the given one: with its true largest timestamp, with offsets in sequence (old clients
    number them wrongly, which Kafka corrects), readable by all clients, and in `codec` where one is given;
    producer fields, sequence and timestamps stay.

    Raises InvalidRecord and TimestampOutOfRange (with `record_errors`), BatchTooLarge when the result is
    above max.message.bytes, InflateLimitExceeded, TooMuchWork, and NeedsPython if `on_thread`.
    """
    header = parse_header(batch)
    record_rules = RecordRules(*rules)
    in_sequence = True
    try:
        body = decompressed_view(batch, 0, header, inflate_limit)
        largest = largest_timestamp(body, 0, header, record_rules)
        if largest == LOOK_CLOSER:
            if on_thread:
                raise NeedsPython
            largest, in_sequence = check_records(header, bytes(body), record_rules)
    except RecordsUnreadable as error:
        raise _decode_error(error) from None
    compressed = memoryview(batch)[HEADER_BYTES:]
    if codec is None and in_sequence and is_portable(header.codec, compressed, body):
        if largest == header.max_timestamp:
            return None
        patched = bytearray(batch)
        patch_max_timestamp(patched, largest)
        return patched
    target = header.codec if codec is None else codec
    rewritten = assemble_batch(
        header._replace(attributes=header.attributes & ~CODEC_MASK | target, max_timestamp=largest),
        compress(target, body if in_sequence else renumbered(header, bytes(body))),
    )
    if len(rewritten) > max_message_bytes:
        raise BatchTooLarge(
            f"the batch has {len(rewritten)} bytes in the topic's codec, the limit is {max_message_bytes}"
        )
    return rewritten


def _decode_error(error: RecordsUnreadable) -> RivvenError:
    """The error for a client whose records do not decode."""
    if error.code is not ErrorCode.INVALID_RECORD:
        return error
    return InvalidRecord(f"the records cannot be read: {error.message}")


def has_only_tombstones(batch: bytes | bytearray | memoryview) -> bool:
    """Whether every record of a validated batch has a null value. A job for a worker."""
    header = parse_header(batch)
    return all(span.value_start < 0 for span in batch_spans(header, batch_body(batch, 0, header)))
