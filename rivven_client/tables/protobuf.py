"""The types and decoders of the Protobuf schemas of one topic, without generated classes."""

from __future__ import annotations

from collections.abc import Callable
from datetime import UTC
from decimal import Decimal
from functools import partial
from operator import attrgetter
from typing import Any

import pyarrow as pa
from google.protobuf.descriptor import FieldDescriptor as Field
from google.protobuf.json_format import MessageToDict
from google.protobuf.message_factory import GetMessageClass

from rivven_client.formats.protobuf_files import message_in
from rivven_client.tables.columns import DEPTH_MAX, JSON, TEXT, TIME, Type, struct

Reading = tuple[Type, Callable[[Any], Any]]
"""An Arrow type, and the function that converts Protobuf data to a value of that type."""

_SCALARS = {
    Field.CPPTYPE_BOOL: pa.bool_(),
    Field.CPPTYPE_INT32: pa.int32(),
    Field.CPPTYPE_INT64: pa.int64(),
    Field.CPPTYPE_UINT32: pa.uint32(),
    Field.CPPTYPE_UINT64: pa.uint64(),
    Field.CPPTYPE_FLOAT: pa.float32(),
    Field.CPPTYPE_DOUBLE: pa.float64(),
    Field.CPPTYPE_STRING: TEXT,
}
_AS_JSON: Reading = JSON, partial(MessageToDict, preserving_proto_field_name=True)
_WELL_KNOWN: dict[str, Reading] = {
    "google.protobuf.Timestamp": (TIME, lambda time: time.ToDatetime(UTC)),
    "google.protobuf.Duration": (pa.duration("us"), lambda span: span.ToTimedelta()),
    "google.protobuf.Struct": _AS_JSON,
    "google.protobuf.Value": _AS_JSON,
    "google.protobuf.ListValue": _AS_JSON,
    # Each value has its own scale, so no decimal type holds them all.
    "confluent.type.Decimal": (TEXT, lambda n: Decimal(f"{int.from_bytes(n.value, signed=True)}e{-n.scale}")),
}


class ProtobufVersions:
    """Gives each Protobuf schema of a topic its Arrow type and decoder.

    Add schemas from newest to oldest, so that each field number gets its newest name.
    """

    def __init__(self) -> None:
        self._names: dict[tuple[str, int], str] = {}
        self._read: dict[str, Reading] = {}

    def add(self, text: str, references: list[tuple[str, str]], indexes: tuple[int, ...]) -> Reading:
        """Returns the Arrow type and the decoder of one Protobuf message type.

        The schema texts are serialized descriptors in base64, and `indexes` are the message indexes.
        """
        described, self._read = message_in(text, references, indexes), dict(_WELL_KNOWN)
        (kind, convert), parse = self._message(described, 0), GetMessageClass(described).FromString
        return kind, lambda payload: convert(parse(payload))

    def _message(self, described: Any, depth: int) -> Reading:
        own = described.full_name
        if own in self._read or depth > DEPTH_MAX:
            return self._read.get(own, _AS_JSON)
        if described.file.name == "google/protobuf/wrappers.proto":
            return self._single_value_reader(described.fields[0], depth)[0], attrgetter("value")
        self._read[own] = _AS_JSON  # for a message that contains itself
        kinds, steps = {}, []
        for field in described.fields:
            name = self._names.setdefault((own, field.number), field.name)
            name = field.name if name in described.fields_by_name or name in kinds else name
            kinds[name], make = self._field(field, depth + 1)
            steps.append((name, field.name, make, field.has_presence and not field.has_default_value))

        def convert(message: Any) -> dict[str, Any]:
            return {
                name: None if optional and not message.HasField(written) else make(getattr(message, written))
                for name, written, make, optional in steps
            }

        self._read[own] = struct(kinds.items()), convert
        return self._read[own]

    def _field(self, field: Any, depth: int) -> Reading:
        if field.message_type is not None and field.message_type.GetOptions().map_entry:
            (key, _), (item, make) = (
                self._single_value_reader(each, depth) for each in field.message_type.fields
            )
            return pa.map_(key, item), lambda entries: {name: make(entries[name]) for name in sorted(entries)}
        kind, make = self._single_value_reader(field, depth)
        return (pa.list_(kind), lambda items: list(map(make, items))) if field.is_repeated else (kind, make)

    def _single_value_reader(self, field: Any, depth: int) -> Reading:
        if field.message_type is not None:
            return self._message(field.message_type, depth)
        if field.enum_type is not None:
            names = {value.number: value.name for value in field.enum_type.values}
            return TEXT, lambda number: names.get(number, number)
        return pa.binary() if field.type == Field.TYPE_BYTES else _SCALARS[field.cpp_type], lambda same: same
