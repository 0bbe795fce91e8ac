"""Batches of a few kilobytes that inflate to millions of records or headers."""

from __future__ import annotations

import time

from rivven.records.batch import Record, assemble_batch, build_batch, parse_header
from rivven.records.compression import ZSTD, compress
from rivven.records.record import write_record_tail, write_varint

_KEY_AND_VALUE = b"\x02k\x02v"


def _sealed(body, count, codec):
    header = parse_header(build_batch([Record(0, time.time_ns() // 1_000_000, b"k", b"v")], codec=codec))
    header = header._replace(last_offset_delta=count - 1, record_count=count)
    return bytes(assemble_batch(header, compress(codec, body)))


def many_records(count, codec=ZSTD):
    """Records without key and value that all have offset 0."""
    record = bytearray()
    write_record_tail(record, 0, 0, b"\x01\x01\x00")
    return _sealed(record * count, count, codec)


def many_headers(count, codec=ZSTD, offset=0):
    """One record with so many empty headers."""
    tail, record = bytearray(_KEY_AND_VALUE), bytearray()
    write_varint(tail, count)
    write_record_tail(record, 0, offset, tail + bytes(2 * count))
    return _sealed(record, 1, codec)
