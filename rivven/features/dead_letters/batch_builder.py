"""Builds a batch of dead letters, with Kafka's headers. Pure; copying runs in a worker process."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import pairwise

from rivven.records.batch import build_batch, iterate_batches, read_records
from rivven.records.dead_letter_signature import SEAL_HEADER, sign_headers
from rivven.records.decode_errors import RecordsUnreadable
from rivven.records.record import Record, write_record
from rivven.records.sealed_values import KEY_HEADER, find_sealed
from rivven.records.search import STEP_BYTES

OMITTED = "rivven.dlq.omitted"
"""The header that says why a dead letter lacks the copy of the failed record that its group asks for."""

ERROR, CAUSE = "rivven.dlq.error", "rivven.dlq.cause"
"""The dead-letter headers with the class and the text of a job's failure. The text may quote the record, so
only a dead letter with a copy of the record has it.
"""

GONE_ERROR, LAST_OFFSET = "RecordGone", "rivven.dlq.last.offset"
"""One dead letter stands for neighbouring jobs whose records are gone. It has the error GONE_ERROR, and the
header LAST_OFFSET names the last of those jobs.
"""

WITHHELD = "rivven.dlq.withheld"
"""The header of a letter with GONE_ERROR whose record is still in its topic, because a mask has only hidden
it from the member. Such a letter stands for one job.
"""

MASKED = "rivven.dlq.masked"
"""The header of a letter whose copy passes a rule that masks on write. It outlasts that rule."""

_HEADERS = [
    f"__dlq.errors.{name}" for name in ["topic", "partition", "offset", "group", "delivery.count", "message"]
]
_MESSAGES = {
    True: "Offset rejected by client.",
    False: "Offset delivery count exceeded the threshold.",
    None: "Offset cannot be delivered.",
}
_BATCH_HEADER_BYTES = 61
_SCHEMA_ID_MARKS = (0, 1)
"""The first byte of a schema's id, and of its GUID."""

Failed = tuple[int, int, bool | None, str, str, int]
"""What one dead letter reports: the record's offset, its delivery count, whether it was rejected (True) or
delivered too often (False; None for neither), the class and the text of its failure, and the offset after the
last record that the dead letter stands for.
"""


def dead_letters(
    origin: tuple[str, int, str],
    failed: list[Failed],
    data: bytes,
    omitted: str,
    bytes_max: int,
    now_ms: int,
    seal_key: bytes,
    listed: Sequence[int] = (),
    withheld: Sequence[int] = (),
    stores_masked: bool = False,
) -> tuple[bytes, int]:
    """Returns a batch of letters for as many of `failed` as fit, at least one, and their number.

    `origin` is the topic, partition and group. `data` has the fetched batches from the first failed offset
    on, or is empty if the letters get no copies; `omitted` then says why. With a `seal_key`, the letters are
    sealed, so that masks keep their headers. The records at the offsets `listed` wait for their erasure, and
    are not copied. Those at the offsets `withheld` seemed gone to a member, but exist. `stores_masked` says
    that the dead-letter topic may mask what is written to it.
    """
    topic, partition, group = origin
    letters: list[Record] = []
    body = bytearray()
    not_copied, intact = set(listed), set(withheld)
    offsets = [each[0] for each in failed]
    originals = _records_at_offsets(data, offsets) if data else (None for _ in failed)
    # `originals` may end before `failed`. The remaining records get their letters in a later batch.
    for (offset, deliveries, rejected, error, cause, end), original in zip(failed, originals, strict=False):
        record, why = (None, "erasure") if offset in not_copied else (original, omitted or "gone")
        texts = topic, partition, offset, group, deliveries, _MESSAGES[rejected]
        headers = [(name, str(text).encode()) for name, text in zip(_HEADERS, texts, strict=True)]
        if error:
            headers.append((ERROR, error.encode()))
        if _is_record_gone(rejected, error):
            headers.append((LAST_OFFSET, b"%d" % (end - 1)))
        if offset in intact:
            headers.append((WITHHELD, b"true"))
        if stores_masked and record is not None:
            headers.append((MASKED, b"true"))
        # The cause may quote the record, so it goes only where the record's copy goes.
        if cause and record is not None:
            headers.append((CAUSE, cause.encode()))
        if record is not None:
            headers += _schema_headers_of(record) + _key_header_of(record)
        if record is None and (data or omitted):
            headers.append((OMITTED, why.encode()))
        # The seal comes last, because it covers the other headers.
        if seal_key:
            headers.append(
                (SEAL_HEADER, sign_headers(seal_key, ((name.encode(), text) for name, text in headers)))
            )
        key, value = (None, None) if record is None else (record.key, record.value)
        # `body` only measures the size.
        write_record(body, letter := Record(len(letters), now_ms, key, value, headers), 0, now_ms)
        if letters and _BATCH_HEADER_BYTES + len(body) > bytes_max:
            break
        letters.append(letter)
    return bytes(build_batch(letters)), len(letters)


def _schema_headers_of(record: Record) -> list[tuple[str, bytes]]:
    """Returns the headers with schema ids, without which a record's copy could not be decoded."""
    headers = dict(record.headers)
    return [
        (name, header)
        for name, content in (("__key_schema_id", record.key), ("__value_schema_id", record.value))
        if content is not None and (header := headers.get(name)) and header[0] in _SCHEMA_ID_MARKS
    ]


def _key_header_of(record: Record) -> list[tuple[str, bytes]]:
    """Returns the header without which a sealed record's copy could not be opened, if there is one."""
    header = dict(record.headers).get(KEY_HEADER)
    if header is None or record.value is None or find_sealed(header, record.value) is None:
        return []
    return [(KEY_HEADER, header)]


def _is_record_gone(rejected: bool | None, error: str) -> bool:
    return error == GONE_ERROR and rejected is None  # A worker's exception may have the same name.


def missing_record_ranges(failed: list[Failed]) -> list[tuple[int, int]]:
    """Returns the first and the end offset of each range of jobs whose records a member has not found."""
    return [(first, end) for first, _, rejected, error, _, end in failed if _is_record_gone(rejected, error)]


def existing_offsets(data: bytes, ranges: list[tuple[int, int]], most: int) -> tuple[list[int], int]:
    """Returns up to `most` offsets in the ascending `ranges` at which the batches `data` have a record, and
    the offset before which the search has ended.
    """
    found: list[int] = []
    firsts = [first for first, _ in ranges]
    end = inflated = 0
    for position, header in iterate_batches(data):
        with suppress(RecordsUnreadable):  # No redrive could read such a record.
            for record in () if header.is_control else read_records(data, position, header):
                inflated += 100 + len(record.key or b"") + len(record.value or b"")
                index = bisect_right(firsts, record.offset) - 1
                if index < 0 or record.offset >= ranges[index][1]:
                    continue
                if len(found) == most:
                    return found, record.offset
                found.append(record.offset)
        end = header.last_offset + 1
        if inflated >= STEP_BYTES or end >= ranges[-1][1]:
            break
    return found, end


def split_missing_ranges(failed: list[Failed], existing: list[int], searched_to: int) -> list[Failed]:
    """Gives each of the ascending offsets `existing` an entry of its own, apart from the gone jobs around it.

    The result ends where a range of gone jobs reaches `searched_to`, because nothing is known of the rest.
    """
    entries: list[Failed] = []
    for entry in failed:
        first, deliveries, rejected, error, cause, end = entry
        if not _is_record_gone(rejected, error):
            entries.append(entry)
            continue
        if first >= searched_to:
            break
        inside = existing[bisect_left(existing, first) : bisect_left(existing, end)]
        bounds = sorted({first, *inside, *(offset + 1 for offset in inside), min(end, searched_to)})
        entries += [(start, deliveries, rejected, error, cause, stop) for start, stop in pairwise(bounds)]
        if end > searched_to:
            break
    return entries


def _records_at_offsets(data: bytes, offsets: list[int]) -> Iterator[Record | None]:
    """Yields the record at each of `offsets`, or None for one that is gone or unreadable. It stops at the end
    of `data`, or once STEP_BYTES are decoded.
    """
    done = inflated = 0
    for position, header in iterate_batches(data):
        if wanted := offsets[done : bisect_left(offsets, header.last_offset + 1)]:
            found: dict[int, Record | None] = dict.fromkeys(wanted)
            with suppress(RecordsUnreadable):  # Such a record is a likely reason for a dead letter.
                if not header.is_control:
                    for record in read_records(data, position, header):
                        inflated += 100 + len(record.key or b"") + len(record.value or b"")
                        if record.offset in found:
                            found[record.offset] = record
            yield from found.values()
            done += len(wanted)
        if inflated >= STEP_BYTES:
            return
