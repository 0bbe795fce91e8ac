"""Reads the schema id in a record's key or value, as Confluent's serializers write it.

The id is a zero byte and a four-byte number, or a one byte and a GUID. It stands before the payload, or in a
header. In Protobuf the message indexes follow it, and this module counts them as part of the payload.
"""

from __future__ import annotations

from collections.abc import Iterable
from uuid import UUID

SchemaId = int | UUID

_MARK_BYTES = {b"\0": 5, b"\1": 17}


def id_header(part: str) -> str:
    """Returns the name of the record header that holds the schema id of the `key` or the `value`."""
    return f"__{part}_schema_id"


def encode_schema_id(schema_id: SchemaId) -> bytes:
    return b"\1" + schema_id.bytes if isinstance(schema_id, UUID) else b"\0" + schema_id.to_bytes(4, "big")


def split_id(
    content: bytes, headers: Iterable[tuple[str, bytes | None]] = (), part: str = "value"
) -> tuple[SchemaId, bytes] | None:
    """Returns the schema id and the payload, or None if there is no id. The last id header counts."""
    header = dict(headers).get(id_header(part)) if headers else None
    marked = content if header is None else header
    size = _MARK_BYTES.get(marked[:1])
    if size is None or len(marked) < size:
        return None
    schema_id = int.from_bytes(marked[1:size], "big") if size == 5 else UUID(bytes=marked[1:size])
    return schema_id, content[size:] if header is None else header[size:] + content


def split_indexes(content: bytes) -> tuple[tuple[int, ...], bytes] | None:
    """Splits a Protobuf payload into its message indexes and the rest, or returns None if it has none.

    The indexes are written as a count and that many numbers, all of them zigzag varints.
    """
    numbers: list[int] = []
    number = shift = 0
    for size, byte in enumerate(content[:64], 1):
        number, shift = number | (byte & 0x7F) << shift, shift + 7
        if byte < 0x80:
            numbers.append(number >> 1)
            number = shift = 0
            if len(numbers) > numbers[0]:
                return tuple(numbers[1:]) or (0,), content[size:]
    return None
