"""The header with which a producer delays a job of a queue. Pure; long searches run in a worker process."""

from __future__ import annotations

from contextlib import suppress
from typing import NamedTuple

from rivven.records.batch import BatchHeader, batch_body, batch_spans, iterate_batches
from rivven.records.decode_errors import RecordsUnreadable
from rivven.records.record import RecordSpan, record_at
from rivven.records.search import STEP_BYTES
from rivven_shared.job_delays import NOT_BEFORE_HEADER, allowance_ms, outlasts_retention

_NAME = NOT_BEFORE_HEADER.encode()

DELAYS_MAX = 512
"""The most delayed jobs that one search of a queue's batches returns. This bounds the coordinator's work on
them.
"""


LISTED_JOBS_MAX = 5_000
"""The most jobs that one call of `list_jobs` returns, so that the event loop soon has read its answer."""


class StoredJob(NamedTuple):
    offset: int
    timestamp_ms: int
    due_ms: int
    """It is 0 without a delay, and -1 if the header is invalid."""
    is_too_late: bool


def not_before_ms(value: bytes | None) -> int | None:
    """Parses the value of a job's delay header as milliseconds since 1970, or returns None if it is invalid.

    Only 0 and numbers of 13 digits count, so that seconds or microseconds are not mistaken for milliseconds.
    """
    if value is not None and (value == b"0" or (len(value) == 13 and value.isdigit())):
        return int(value)
    return None


def may_have_delays(data: bytes) -> bool:
    return _NAME in data or any(header.codec for _, header in iterate_batches(data))


def delays_in(
    data: bytes, first: int, wanted: int, now_ms: int, retention_ms: int
) -> tuple[list[tuple[int, int, bool]], int | None]:
    """Finds the delayed jobs in these batches, from offset `first` on. Also returns the offset at which the
    search stopped, if it stopped early.

    Each delay has the record's offset, its due time (-1 if invalid), and whether retention may delete the
    record before then. The search stops once it has seen `wanted` records that are due.
    """
    delays, inflated = list[tuple[int, int, bool]](), 0
    for position, header in iterate_batches(data):
        if inflated >= STEP_BYTES or (wanted <= 0 and header.base_offset > first):
            return delays, header.base_offset
        with suppress(RecordsUnreadable):  # No client can read such records either.
            body = batch_body(data, position, header)
            inflated += len(body)
            if _NAME not in body:
                wanted -= header.last_offset + 1 - max(first, header.base_offset)
                continue
            for span in batch_spans(header, body):
                if (offset := header.base_offset + span.offset_delta) < first:
                    continue
                if len(delays) >= DELAYS_MAX or (wanted <= 0 and offset > first):
                    return delays, offset
                if (due_ms := _due_ms(body, span)) != 0:
                    too_late = due_ms > 0 and _is_too_late(header, span, due_ms, now_ms, retention_ms)
                    delays.append((offset, due_ms, too_late))
                wanted -= 0 <= due_ms <= now_ms
    return delays, None


def list_jobs(
    data: bytes, first: int, end: int, now_ms: int, retention_ms: int
) -> tuple[list[tuple[int, int, int, bool]], int, int]:
    """Returns the fields of `StoredJob` for the records of these batches from `first` to before `end`.

    Also returns the offset that it has reached, and the bytes that it has read. It stops at a batch that
    cannot be read.
    """
    jobs, reached, inflated = list[tuple[int, int, int, bool]](), first, 0
    with suppress(RecordsUnreadable):
        for position, header in iterate_batches(data):
            if header.base_offset >= end:
                return jobs, end, inflated
            if inflated >= STEP_BYTES:
                break
            if header.record_count and not header.is_control:
                body = batch_body(data, position, header)
                inflated += len(body)
                for span in batch_spans(header, body):
                    if (offset := header.base_offset + span.offset_delta) < reached:
                        continue
                    if offset >= end or len(jobs) >= LISTED_JOBS_MAX:
                        return jobs, offset, inflated
                    due_ms = _due_ms(body, span)
                    too_late = due_ms > 0 and _is_too_late(header, span, due_ms, now_ms, retention_ms)
                    jobs.append((offset, _timestamp_ms(header, span, now_ms), due_ms, too_late))
                    reached = offset + 1
            reached = max(reached, header.last_offset + 1)
    return jobs, reached, inflated


def _due_ms(body: bytes, span: RecordSpan) -> int:
    if body.find(_NAME, span.value_end, span.end) < 0:
        return 0
    try:
        due_ms = not_before_ms(dict(record_at(body, span, 0, 0).headers).get(NOT_BEFORE_HEADER, b"0"))
    except RecordsUnreadable:
        return -1
    return -1 if due_ms is None else due_ms


def _is_too_late(header: BatchHeader, span: RecordSpan, due_ms: int, now_ms: int, retention_ms: int) -> bool:
    allowed_ms = allowance_ms(retention_ms, log_append_time=header.log_append_time)
    return outlasts_retention(due_ms - allowed_ms, _timestamp_ms(header, span, now_ms), retention_ms)


def _timestamp_ms(header: BatchHeader, span: RecordSpan, now_ms: int) -> int:
    """The record's timestamp, by which retention judges it even if its sender's clock is ahead."""
    stated = header.max_timestamp if header.log_append_time else header.base_timestamp + span.timestamp_delta
    return stated if stated >= 0 else now_ms
