"""The table of a Protobuf schema's messages and fields, with which data rules walk a payload. It needs no
Protobuf library, and is sent between processes as plain tuples.
"""

from __future__ import annotations

from typing import NamedTuple


class FieldRow(NamedTuple):
    number: int
    names: tuple[str, ...]
    """The field's name, and its JSON name if that differs."""
    identities: tuple[str, ...]
    """The keys that identify the field in all versions of a subject: by number and by name."""
    type: str
    """A scalar type, or `message`, `group`, `map`, `enum`, `any` for the contents of an Any, or `decimal`
    for the bytes of a decimal.
    """
    label: str
    """`repeated`, `required`, `optional`, or `implicit` where a missing field means zero."""
    message: int
    """The row index of the field's message type or map entry, or -1."""
    first: int
    """The first value of the field's enum, which is its default."""
    closed: int
    """The index in `ProtobufTable.enums` if the field's enum is closed, or else 0."""


class MessageRow(NamedTuple):
    transparent: bool
    """Whether data rules skip this message's field names, as for wrappers and the parts of a Struct."""
    fields: tuple[FieldRow, ...]


class ProtobufTable(NamedTuple):
    messages: tuple[MessageRow, ...]
    roots: tuple[tuple[tuple[int, ...], int], ...]
    """The message indexes that a record may have, each with the row of its message."""
    enums: tuple[tuple[int, ...], ...]
    """The values of the closed enums. The first row is empty."""
