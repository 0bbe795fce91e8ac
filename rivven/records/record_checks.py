"""Kafka's checks for every record of a produced batch, and the batch's real largest timestamp. Pure.

If `native.c` was compiled, `check_batches_natively` accepts whole batches and `largest_timestamp` accepts
records, quickly and without naming an error. `validation.validate_produce` and `check_records` do the same in
Python, at 2 µs a record, and name the error. Always change both together.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Any, NamedTuple

from crc32c import crc32c

from rivven.errors import ErrorCode, InvalidRecord, RivvenError
from rivven.records.batch import NO_TIMESTAMP, BatchHeader, BytesLike, batch_spans
from rivven.records.limits import RECORD_ERRORS_MAX, RecordLimits, over_limit
from rivven.records.record import check_headers, read_varint, write_record_tail

try:
    from rivven.records.native import largest_timestamp as _native
    from rivven.records.native import ordinary_headers as _native_headers
except ImportError:  # The package was installed without a C compiler, or an older native.c was compiled.
    _native = None  # type: ignore[assignment]

FAST_RECORDS_MAX = 20_000
"""Most records of a batch that the compiled checks handle on the event loop: up to half a millisecond."""

LOOK_CLOSER = -2
"""The fast check returns this instead of a timestamp if the slow check in Python must decide: a record may be
invalid, or the C code is not compiled.
"""

INT64_MIN, INT64_MAX = -(2**63), 2**63 - 1

RENUMBERED_RECORDS_MAX = 100_000
"""Most records in a batch whose offsets must be renumbered: half a second of work. Wrong offsets compress to
nothing, so a few kilobytes could cost minutes. Clients put 10,000 into a batch.

Limit (Topics and records): records of a batch whose offsets need correcting.
Refusal: `MESSAGE_TOO_LARGE` (10).
"""

HEADERS_MAX = 2_000_000
"""Most headers checked in Python per batch: a second of work. Headers also compress to almost nothing.

Limit (Topics and records): record headers of a batch that needs the slower validation in Python.
Refusal: `MESSAGE_TOO_LARGE` (10).
"""


class TooMuchWork(RivvenError):
    """A produced batch has more records or headers than the broker will check in Python. Java's producer then
    splits the batch.
    """

    code = ErrorCode.MESSAGE_TOO_LARGE


class TimestampOutOfRange(InvalidRecord):
    """A timestamp outside message.timestamp.before/after.max.ms, or set by a client in the broker's place."""

    code = ErrorCode.INVALID_TIMESTAMP


class RecordRules(NamedTuple):
    """What a topic asks of each record. Times in ms since the epoch; a record without one has -1.

    `limits` are the members of `RecordLimits`: plain values, so that the rules can be sent to a worker.
    """

    keyed: bool = False
    oldest_ms: int = INT64_MIN
    newest_ms: int = INT64_MAX
    limits: tuple[Any, ...] | None = None


class Checked(NamedTuple):
    """The result of `check_records`. Offsets that are not `in_sequence` (0, 1, 2, ...) get renumbered."""

    largest_timestamp: int
    in_sequence: bool


_new_header = partial(tuple.__new__, BatchHeader)  # The constructors are Python code.
_new_checked = partial(tuple.__new__, Checked)


def has_native_checks() -> bool:
    """Whether the fast checks in C are available."""
    return _native is not None


def check_batches_natively(
    batches: Sequence[memoryview | None], rules: RecordRules, bytes_max: int, transactional: bool
) -> list[BatchHeader | None]:
    """Check the headers, CRCs and records of produced batches, with one call into C for all of them.

    Returns the header of each uncompressed batch that can be stored as it is. For any other batch it returns
    None, and `validation` must decide. `transactional` says that the request has a transactional id.
    """
    keyed, oldest_ms, newest_ms, limits = rules
    if _native is None or limits is not None:
        return [None] * len(batches)
    return _native_headers(
        batches, crc32c, _new_header, bytes_max, FAST_RECORDS_MAX, transactional, oldest_ms, newest_ms, keyed
    )


def largest_timestamp(body: BytesLike, start: int, header: BatchHeader, rules: RecordRules) -> int:
    """Check the records from `start` on in C. Returns their largest timestamp (-1 if none has one), or
    `LOOK_CLOSER` if `check_records` must decide."""
    if _native is None or rules[3] is not None:
        return LOOK_CLOSER
    return _native(body, start, header[12], header[7], rules[1], rules[2], rules[0])


def check_records(
    header: BatchHeader, body: bytes, rules: RecordRules, headers_max: int = HEADERS_MAX
) -> Checked:
    """Look at every record. Raises RecordsUnreadable where they do not parse, InvalidRecord and
    TimestampOutOfRange with the index and reason of each record that breaks a rule, and TooMuchWork."""
    limits = None if rules.limits is None else RecordLimits(*rules.limits)
    base = header.base_timestamp
    largest = NO_TIMESTAMP
    in_sequence = True
    errors: list[tuple[int, str]] = []
    untimely = False
    headers = 0
    for index, span in enumerate(batch_spans(header, body, ordered=False, headers=False)):
        if span.value_end + 1 != span.end or body[span.value_end]:
            count = read_varint(body, span.value_end)[0]
            headers += count
            # A count too large for its record is left to `check_headers`, which reports it as unreadable.
            if headers > headers_max and 2 * count < span.end - span.value_end:
                raise TooMuchWork(f"the batch has more than {headers_max} headers")
            check_headers(body, span.value_end, span.end)
        timestamp = base + span.timestamp_delta
        if timestamp > largest:
            largest = timestamp
        if span.offset_delta != index:
            in_sequence = False
            if header.record_count > RENUMBERED_RECORDS_MAX:
                raise TooMuchWork(
                    f"the batch has more than {RENUMBERED_RECORDS_MAX} records, so their offset deltas"
                    " must be 0, 1, 2, ..."
                )
        reason = None
        if rules.keyed and span.key_start < 0:
            reason = "a record without a key in a compacted topic"
        elif timestamp != NO_TIMESTAMP and not rules.oldest_ms <= timestamp <= rules.newest_ms:
            untimely = True
            reason = f"timestamp {timestamp} is not in {rules.oldest_ms}..{rules.newest_ms}"
        elif limits is not None:
            reason = over_limit(body, span, limits)
        if reason is not None and len(errors) < RECORD_ERRORS_MAX:
            errors.append((index, reason))
    if errors:
        refusal = TimestampOutOfRange if untimely else InvalidRecord
        raise refusal(f"record {errors[0][0]}: {errors[0][1]}", tuple(errors))
    return _new_checked((largest, in_sequence))


def renumbered(header: BatchHeader, body: bytes) -> bytearray:
    """Returns the batch body with its records renumbered to the offset deltas 0, 1, 2, ..."""
    out = bytearray()
    for index, span in enumerate(batch_spans(header, body, ordered=False, headers=False)):
        write_record_tail(out, span.timestamp_delta, index, body[span.tail : span.end])
    return out
