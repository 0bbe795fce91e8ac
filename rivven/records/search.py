"""Finds messages in fetched batches, for people to look at. Pure; it runs in a worker process."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Any, NamedTuple, Protocol

from rivven.records.batch import BatchHeader, batch_body, batch_spans, iterate_batches
from rivven.records.decode_errors import RecordsUnreadable
from rivven.records.field_conditions import FieldCondition
from rivven.records.record import RecordSpan, read_varint, record_at
from rivven.text import unescape_json

STEP_BYTES = 4 << 20
"""One step of a search opens no further batch once it has decompressed this many bytes."""

PREVIEW_BYTES = 256
WHOLE_BYTES_MAX = 1 << 20
HEADERS_MAX = 100
HEADER_BYTES_MAX = 1 << 10

Batch = tuple[int, BatchHeader]


class Wanted(NamedTuple):
    """A query for up to `limit` messages from offset `low` to before `high`. `text` ignores ASCII case."""

    low: int
    high: int
    backwards: bool
    limit: int
    key: bytes | None
    text: bytes
    whole: bool
    field: str = ""
    """A condition on a field of the message's JSON value (`FieldCondition`)."""


class SearchResult(NamedTuple):
    """The messages that a search has found, and the offsets that are left to search."""

    messages: list[dict[str, Any]]
    low: int
    high: int
    short_by: int = 0
    """If not 0, a backward search could not begin: the batches end this many offsets before `high`."""
    searched: int = 0
    unreadable: int = 0
    stored_bytes: int = 0
    inflated_bytes: int = 0


class SearchDecoder(Protocol):
    """Shows keys and values by their schemas. `fields` are a record's key, value, and headers in pairs."""

    def has_schema(self, fields: list[bytes | None]) -> bool: ...

    def searched(self, fields: list[bytes | None]) -> list[bytes]:
        """Returns the key and the value as JSON to search in. A part that cannot be decoded is empty."""
        ...

    def shown(self, fields: list[bytes | None], part: int, limit: int) -> dict[str, Any]:
        """Returns the decoded fields to add to a result's key (`part` 0) or value (`part` 1)."""
        ...

    def is_out_of_time(self) -> bool:
        """Whether the decoder has used up its time, so that the search opens no further batch."""
        ...


def search_batches(
    data: bytes,
    start: int,
    aborted: list[tuple[int, int]],
    wanted: tuple[Any, ...],
    decoder: SearchDecoder | None = None,
) -> tuple[Any, ...]:
    """Search the answer to a fetch from `start`. `aborted` has first offsets and producer ids."""
    return tuple(_search(data, start, aborted, Wanted(*wanted), decoder))


def _search(
    data: bytes, start: int, aborted: list[tuple[int, int]], wanted: Wanted, decoder: SearchDecoder | None
) -> SearchResult:
    fetched = list(iterate_batches(data))
    end = fetched[-1][1].last_offset + 1 if fetched else wanted.high
    if wanted.backwards and end < wanted.high:
        return SearchResult([], wanted.low, wanted.high, short_by=wanted.high - end)
    fetched = [batch for batch in fetched if batch[1].base_offset < wanted.high]
    batches = list(committed_batches(fetched, aborted))
    edge = end
    if wanted.backwards:
        batches.reverse()
        edge = min(start, fetched[0][1].base_offset) if fetched else start
    messages: list[dict[str, Any]] = []
    searched = unreadable = inflated = shown = 0
    for position, header in batches:
        try:
            body = batch_body(data, position, header)
            inflated += len(body)
            spans, room = _matching_records(header, body, wanted, decoder), wanted.limit - len(messages)
            if wanted.field:
                spans = _filter_by_condition(FieldCondition(wanted.field), body, spans, decoder)
            chosen = reversed(deque(spans, room)) if wanted.backwards else islice(spans, room)
            for span in chosen:
                messages.append(_display_record(header, body, span, wanted.whole, decoder))
                if wanted.whole and (shown := shown + _message_size(messages[-1])) >= STEP_BYTES:
                    break
        except RecordsUnreadable:
            unreadable += header.record_count
            inflated += STEP_BYTES  # The failure may have come only at the decompression limit.
        first, last = max(header.base_offset, wanted.low), min(header.last_offset, wanted.high - 1)
        if full := len(messages) == wanted.limit or shown >= STEP_BYTES:
            offset = messages[-1]["offset"]
            first, last = (offset, last) if wanted.backwards else (first, offset)
        searched += min(header.record_count, last - first + 1)
        if full or inflated >= STEP_BYTES or (decoder and decoder.is_out_of_time()):
            edge = first if wanted.backwards else last + 1
            break
    low, high = (wanted.low, edge) if wanted.backwards else (edge, wanted.high)
    stored = sum(header.size_bytes for _, header in fetched)
    return SearchResult(messages, low, high, 0, searched, unreadable, stored, inflated)


def whole_records(
    data: bytes, aborted: list[tuple[int, int]], low: int, high: int, only: list[int] | None, limit: int
) -> tuple[list[tuple[Any, ...]], int]:
    """Returns the first committed records from `low` to before `high`, and the offset at which to go on.

    A record is the fields of a `Record`, with None for unreadable headers, or only its offset and time if it
    is too large to pass through the event loop.
    """
    fetched, found, inflated = list(iterate_batches(data)), list[tuple[Any, ...]](), 0
    for position, header in committed_batches(fetched, aborted):
        first, end = max(low, header.base_offset), min(high, header.last_offset + 1)
        if first >= end or (only is not None and not any(first <= offset < end for offset in only)):
            continue
        body = batch_body(data, position, header)
        for span in batch_spans(header, body):
            offset = header.base_offset + span.offset_delta
            if first <= offset < end and (only is None or offset in only):
                found.append(_full_record(header, body, span))
                if len(found) == limit:
                    return found, offset + 1
        if (inflated := inflated + len(body)) >= STEP_BYTES:
            return found, end
    return found, fetched[-1][1].last_offset + 1 if fetched else high


def _full_record(header: BatchHeader, body: bytes, span: RecordSpan) -> tuple[Any, ...]:
    time = header.max_timestamp if header.log_append_time else header.base_timestamp + span.timestamp_delta
    offset = header.base_offset + span.offset_delta
    if span.end - span.start > WHOLE_BYTES_MAX or read_varint(body, span.value_end)[0] > HEADERS_MAX:
        return offset, time
    try:
        return tuple(record_at(body, span, header.base_offset, time))
    except RecordsUnreadable:
        return offset, time, *_field_contents(body, span)[:2], None


def committed_batches(batches: list[Batch], aborted: list[tuple[int, int]]) -> Iterator[Batch]:
    """Yields the batches that a read-committed consumer would get, leaving out transaction markers and
    aborted transactions.
    """
    coming, aborting = deque(sorted(aborted)), set[int]()
    for position, header in batches:
        while coming and coming[0][0] <= header.last_offset:
            aborting.add(coming.popleft()[1])
        if header.is_control:
            aborting.discard(header.producer_id)
        elif header.record_count and not (header.is_transactional and header.producer_id in aborting):
            yield position, header


def _matching_records(
    header: BatchHeader, body: bytes, wanted: Wanted, decoder: SearchDecoder | None
) -> Iterator[RecordSpan]:
    key, text = wanted.key, wanted.text.lower()
    if decoder and (text or key is not None):
        # A batch has one producer, so its first value tells whether decoding it is worth the time.
        first = next((span for span in batch_spans(header, body) if span.value_start >= 0), None)
        if first is None or decoder.has_schema(_field_contents(body, first)):
            yield from _matching_decoded(header, body, wanted, decoder)
            return
    lower = body.lower() if text else body
    may_be_escaped = b"\\" in body
    if (text not in lower and not may_be_escaped) or (key or b"") not in body:
        return
    for span in batch_spans(header, body):
        if not wanted.low <= header.base_offset + span.offset_delta < wanted.high:
            continue
        if key is not None and (span.key_start < 0 or body[span.key_start : span.key_end] != key):
            continue
        found = not text or any(
            at >= 0 and lower.find(text, at, end) >= 0 for at, end in field_spans(body, span)
        )
        if found or (may_be_escaped and _has_escaped_text(_field_contents(body, span), text)):
            yield span


def _has_escaped_text(fields: Iterable[bytes | None], text: bytes) -> bool:
    """Whether a field has the text, which is in lower case, once JSON's escapes are read."""
    return any(
        text in unescape_json(each[:WHOLE_BYTES_MAX]).lower() for each in fields if each and b"\\" in each
    )


def _matching_decoded(
    header: BatchHeader, body: bytes, wanted: Wanted, decoder: SearchDecoder
) -> Iterator[RecordSpan]:
    key, text = wanted.key, wanted.text.lower()
    for span in batch_spans(header, body):
        if wanted.low <= header.base_offset + span.offset_delta < wanted.high:
            fields = _field_contents(body, span)
            decoded = decoder.searched(fields)
            is_key = key in (None, fields[0]) or (decoded[0] and key in (decoded[0], decoded[0].strip(b'"')))
            if not is_key:
                continue
            parts = (*decoded, *fields)
            if any(text in (each or b"").lower() for each in parts) or _has_escaped_text(parts, text):
                yield span


def _filter_by_condition(
    condition: FieldCondition, body: bytes, spans: Iterator[RecordSpan], decoder: SearchDecoder | None
) -> Iterator[RecordSpan]:
    for span in spans:
        if 0 < span.value_end - span.value_start <= WHOLE_BYTES_MAX and span.value_start >= 0:
            value = body[span.value_start : span.value_end]
            if decoder and decoder.has_schema(fields := _field_contents(body, span)):
                value = decoder.searched(fields)[1] or value
            if condition.holds(value):
                yield span


def _message_size(message: dict[str, Any]) -> int:
    parts = [message["key"], message["value"], *(part for header in message["headers"] for part in header)]
    return sum(len(each["data"]) for part in parts if part for each in (part, part.get("decoded")) if each)


def _field_contents(body: bytes, span: RecordSpan) -> list[bytes | None]:
    return [None if start < 0 else body[start:end] for start, end in field_spans(body, span)]


def field_spans(body: bytes, span: RecordSpan) -> Iterator[tuple[int, int]]:
    """Where the key, the value, and each header's name and value lie. A null field starts at -1."""
    yield span.key_start, span.key_end
    yield span.value_start, span.value_end
    count, position = read_varint(body, span.value_end)
    for _ in range(2 * count):
        length, start = read_varint(body, position)
        position = start + max(length, 0)
        yield (start if length >= 0 else -1), position


def _display_record(
    header: BatchHeader, body: bytes, span: RecordSpan, whole: bool, decoder: SearchDecoder | None
) -> dict[str, Any]:
    fields = field_spans(body, span)

    def take(limit: int) -> dict[str, Any] | None:
        start, end = next(fields)
        return None if start < 0 else {"size": end - start, "data": body[start : min(end, start + limit)]}

    limit, (count, _) = WHOLE_BYTES_MAX if whole else PREVIEW_BYTES, read_varint(body, span.value_end)
    created = header.base_timestamp + span.timestamp_delta
    headers = min(count, HEADERS_MAX) if whole else 0
    key, value = take(limit), take(limit)
    if decoder:
        contents = _field_contents(body, span)
        key, value = (
            each and each | decoder.shown(contents, part, limit) for part, each in enumerate((key, value))
        )
    return {
        "offset": header.base_offset + span.offset_delta,
        "timestamp": header.max_timestamp if header.log_append_time else created,
        "key": key,
        "value": value,
        "header_count": count,
        "headers": [(take(HEADER_BYTES_MAX), take(HEADER_BYTES_MAX)) for _ in range(headers)],
    }
