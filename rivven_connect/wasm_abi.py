"""Redpanda's transform ABI: the record formats of a Wasm guest, and the adapter that passes the records.

A call from Wasm into Python costs as much as twenty records. So Python puts a whole batch into a memory that
the guest cannot reach, and an adapter in Wasm copies single records between that memory and the guest's.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from functools import lru_cache
from typing import NamedTuple

from rivven.records.decode_errors import RecordsUnreadable
from rivven.records.record import read_varint, write_varint

Headers = Sequence[tuple[str, bytes | None]]

NAME = "redpanda_transform"

# Guest and adapter import from each other, so the guest calls through a table that the adapter fills later.
FORWARDER = """(module
  (table (export "table") 2 2 funcref)
  (type $read (func (param i32 i32 i32 i32 i32) (result i32)))
  (type $write (func (param i32 i32 i32 i32) (result i32)))
  (func (export "check_abi_version_1"))
  (func (export "check_abi_version_2"))
  (func (export "read_next_record") (type $read)
    (call_indirect (type $read)
      (local.get 0) (local.get 1) (local.get 2) (local.get 3) (local.get 4) (i32.const 0)))
  (func (export "write_record") (param i32 i32) (result i32)
    (call_indirect (type $write) (local.get 0) (local.get 1) (i32.const 0) (i32.const 0) (i32.const 1)))
  (func (export "write_record_with_options") (type $write)
    (call_indirect (type $write) (local.get 0) (local.get 1) (local.get 2) (local.get 3) (i32.const 1))))"""

STATE = struct.Struct("<7I")
"""The header of the adapter's memory: the next input's position, the inputs' end, the number of inputs read,
the next output's position, the output buffer's end, an overflow flag, and the inputs per `refuel` call.
"""
_INPUT = struct.Struct("<Iqq")
"""The header before each input record: its size, timestamp and offset."""
_OUTPUT = struct.Struct("<3I")
"""The header before each output record: the inputs read so far, the size of its options, and its size."""

# The engine checks every pointer of the guest, and traps for one outside its memory.
ADAPTER = """(module
  (import "" "table" (table 2 funcref))
  (import "" "own" (memory $own 0))
  (import "" "guest" (memory $guest 0))
  (import "" "refuel" (func $refuel))
  (elem (i32.const 0) $read $write)
  (func $read (param $attributes i32) (param $time i32) (param $offset i32) (param $to i32) (param $room i32)
    (result i32) (local $at i32) (local $size i32)
    (local.set $at (i32.load $own (i32.const 0)))
    (if (i32.ge_u (local.get $at) (i32.load $own (i32.const 4))) (then (return (i32.const -1))))
    (local.set $size (i32.load $own (local.get $at)))
    (if (i32.gt_u (local.get $size) (local.get $room)) (then (return (i32.const -2))))
    (if (i32.eqz (i32.rem_u (i32.load $own (i32.const 8)) (i32.load $own (i32.const 24))))
      (then (call $refuel)))
    (i32.store $own (i32.const 8) (i32.add (i32.load $own (i32.const 8)) (i32.const 1)))
    (i32.store8 $guest (local.get $attributes) (i32.const 0))
    (i64.store $guest (local.get $time) (i64.load $own offset=4 (local.get $at)))
    (i64.store $guest (local.get $offset) (i64.load $own offset=12 (local.get $at)))
    (local.set $at (i32.add (local.get $at) (i32.const 20)))
    (memory.copy $guest $own (local.get $to) (local.get $at) (local.get $size))
    (i32.store $own (i32.const 0) (i32.add (local.get $at) (local.get $size)))
    (local.get $size))
  (func $write (param $from i32) (param $size i32) (param $options i32) (param $extra i32)
    (result i32) (local $at i32)
    (local.set $at (i32.load $own (i32.const 12)))
    (if (i64.gt_u
          (i64.add (i64.add (i64.extend_i32_u (local.get $at)) (i64.const 12))
                   (i64.add (i64.extend_i32_u (local.get $size)) (i64.extend_i32_u (local.get $extra))))
          (i64.load32_u $own (i32.const 16)))
      (then (i32.store $own (i32.const 20) (i32.const 1)) (unreachable)))
    (i32.store $own (local.get $at) (i32.load $own (i32.const 8)))
    (i32.store $own offset=4 (local.get $at) (local.get $extra))
    (i32.store $own offset=8 (local.get $at) (local.get $size))
    (local.set $at (i32.add (local.get $at) (i32.const 12)))
    (memory.copy $own $guest (local.get $at) (local.get $options) (local.get $extra))
    (local.set $at (i32.add (local.get $at) (local.get $extra)))
    (memory.copy $own $guest (local.get $at) (local.get $from) (local.get $size))
    (i32.store $own (i32.const 12) (i32.add (local.get $at) (local.get $size)))
    (local.get $size)))"""

HEADER_FORMATS = ("<q", "<i", "<i", "<h", "<i", "<q", "<q", "<q", "<h", "<i")
"""The `struct` formats of the values that the ten pointers of `read_batch_header` point to."""


class GuestInput(NamedTuple):
    key: bytes | None
    value: bytes | None
    headers: Headers = ()
    timestamp_ms: int = 0
    offset: int = 0


class Output(NamedTuple):
    """A record that a Wasm module has written.

    `source` is the index of the input record that it read last, whose timestamp the output inherits.
    """

    topic: str
    key: bytes | None
    value: bytes | None
    headers: Headers
    timestamp_ms: int
    source: int


class InputBatch(NamedTuple):
    """A batch of input records, encoded for a Wasm module.

    `data` is copied into the adapter's memory, and the other fields are returned by the host function
    `read_batch_header`.
    """

    data: bytes
    header: tuple[int, ...]
    sizes: list[int]


class BadOutput(Exception):
    """A guest wrote an invalid record. `topic` is set if it named a topic that is not one of its outputs."""

    def __init__(self, source: int, topic: bytes | None = None, *, too_many: bool = False) -> None:
        self.source, self.topic, self.too_many = source, topic, too_many


@lru_cache(maxsize=4096)
def _encode_varint(value: int) -> bytes:
    written = bytearray()
    write_varint(written, value)
    return bytes(written)


def _length_prefixed(data: bytes | None) -> bytes:
    return b"\x01" if data is None else _encode_varint(len(data)) + data


def input_batch(records: Sequence[GuestInput]) -> InputBatch:
    parts: list[bytes] = []
    sizes = []
    for key, value, headers, timestamp, offset in records:
        tail = b"\0"
        if headers:
            tail = _encode_varint(len(headers)) + b"".join(
                _length_prefixed(name.encode()) + _length_prefixed(v) for name, v in headers
            )
        payload = _length_prefixed(key) + _length_prefixed(value) + tail
        sizes.append(size := len(payload))
        parts += (_INPUT.pack(size, timestamp, offset), payload)
    first, latest = records[0], max([record[3] for record in records])
    span = min(max(records[-1].offset - first.offset, 0), 2**31 - 1)  # A batch may mix partitions.
    header = (first.offset, len(records), -1, 0, span, first.timestamp_ms, latest, -1, -1, -1)
    return InputBatch(b"".join(parts), header, sizes)


def _field(data: bytes, at: int, end: int) -> tuple[bytes | None, int]:
    size, at = read_varint(data, at)
    if not -1 <= size <= end - at:
        raise RecordsUnreadable("a field's length does not fit its record")
    return (None, at) if size < 0 else (data[at : at + size], at + size)


def outputs(data: bytes, records: Sequence[GuestInput], topics: Sequence[str], most: int) -> list[Output]:
    """Decodes the adapter's output buffer, allowing `most` records and headers in all. Raises BadOutput."""
    by_name = {topic.encode(): topic for topic in topics}
    found, at, source, new = [], 0, 0, tuple.__new__
    try:
        while at < len(data):
            read, options, size = _OUTPUT.unpack_from(data, at)
            source, topic, at = read and read - 1, topics[0], at + _OUTPUT.size
            start = at + options
            if options:  # The only option is 1, a topic.
                name, after = _field(data, at + 1, start)
                if data[at] != 1 or after != start or name is None:
                    raise BadOutput(source)
                if name not in by_name:
                    raise BadOutput(source, name)
                topic = by_name[name]
            end = start + size
            key, at = _field(data, start, end)
            value, at = _field(data, at, end)
            count, at = read_varint(data, at)
            if not 0 <= count <= end - at:
                raise BadOutput(source)
            if (most := most - 1 - count) < 0:
                raise BadOutput(source, too_many=True)
            headers: list[tuple[str, bytes | None]] = []
            while len(headers) < count:
                name, at = _field(data, at, end)
                text, at = _field(data, at, end)
                headers.append(((name or b"").decode(), text))
            if at != end:
                raise BadOutput(source)
            found.append(new(Output, (topic, key, value, headers or (), records[source][3], source)))
    except RecordsUnreadable, UnicodeDecodeError:
        raise BadOutput(source) from None
    return found
