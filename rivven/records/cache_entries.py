"""Encodes and reads a cache's entries as records. Pure; loops over records run in a worker process."""

from __future__ import annotations

from collections.abc import Iterator
from hashlib import blake2b

from rivven.records.batch import build_batch, iterate_batches, read_records
from rivven.records.record import INT64_MAX, Record
from rivven.records.search import STEP_BYTES, committed_batches

EXPIRY_HEADER = "rivven-expires-ms"
"""The record header with an entry's expiry, as a decimal number of milliseconds since 1970."""

SMALL_BYTES, SMALL_RECORDS = 64 << 10, 32
"""Up to these sizes, reading records inline is faster than a round trip to a worker process."""

SKEW_MS = 60_000
"""The tolerated clock difference. If an entry is dated further in the future, its TTL counts from when it is
read.
"""


def entry_batch(key: bytes, value: bytes | None, now_ms: int, ttl_ms: int | None) -> bytearray:
    """Returns the batch that stores a cache entry, or deletes it if `value` is None."""
    headers = [] if ttl_ms is None else [(EXPIRY_HEADER, b"%d" % min(now_ms + ttl_ms, INT64_MAX))]
    return build_batch([Record(0, now_ms, key, value, headers)])


def digest_of(key: bytes) -> bytes:
    """Returns the 20-byte hash that represents a cache key in memory."""
    return blake2b(key, digest_size=20).digest()


def is_small(data: bytes) -> bool:
    """Whether these batches may be read on the event loop."""
    if len(data) > SMALL_BYTES:
        return False
    records = 0
    for _, header in iterate_batches(data):
        records += header.record_count + 1
        if header.codec or records > SMALL_RECORDS or header.size_bytes > SMALL_BYTES // SMALL_RECORDS:
            return False
    return True


def cache_keys(
    data: bytes, start: int, aborted: list[tuple[int, int]], ttl_ms: int | None, now_ms: int = INT64_MAX
) -> tuple[list[tuple[bytes, int, int]], int]:
    """Lists the keys in the record batches `data` of a cache's topic, from the offset `start` on.

    Returns a list, and the offset at which to continue reading. For each key's newest record the list has
    (hash of the key, offset, expiry time), in offset order. A tombstone has the expiry time 0. Records of
    aborted transactions are skipped: `aborted` has (first offset, producer id) of each.
    """
    batches = list(iterate_batches(data))
    following, inflated = batches[-1][1].last_offset + 1, 0
    found: dict[bytes, tuple[bytes, int, int]] = {}
    for position, header in committed_batches(batches, aborted):
        for record in read_records(data, position, header):
            inflated += 100 + len(record.key or b"") + len(record.value or b"")
            if record.key is not None and record.offset >= start:
                found.pop(digest := digest_of(record.key), None)
                found[digest] = digest, record.offset, _expiry(record, ttl_ms, now_ms)
        if inflated >= STEP_BYTES:
            following = header.last_offset + 1
            break
    return list(found.values()), following


def _expiry(record: Record, ttl_ms: int | None, now_ms: int) -> int:
    if record.value is None:
        return 0
    latest = INT64_MAX if ttl_ms is None else record.timestamp + ttl_ms
    expiry_ms = max(0, min(latest, INT64_MAX, *_expiry_headers(record)))
    if now_ms + SKEW_MS < record.timestamp < expiry_ms:  # A wrong clock has dated it.
        return expiry_ms - (record.timestamp - now_ms)
    return expiry_ms


def _expiry_headers(record: Record) -> Iterator[int]:
    for name, text in record.headers:
        if name == EXPIRY_HEADER and text and text.isdigit() and len(text) < 20:
            yield int(text)


def cache_value(data: bytes, offset: int, key: bytes) -> bytes | None:
    """The value of the record at `offset`, if that is still there and has this key."""
    for position, header in iterate_batches(data):
        if header.base_offset <= offset <= header.last_offset:
            for record in read_records(data, position, header):
                if record.offset == offset:
                    return record.value if record.key == key else None
    return None
