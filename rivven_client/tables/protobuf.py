"""The types and decoders of the Protobuf schemas of one topic, without generated classes.

A record is parsed with the type that it was written with, and each of its messages again with the newest
version of that message's type. The library so decides names, defaults, presence and oneofs. The first parse
supplies only what the newest type would lose: fields that it has dropped, and values that it would misread.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from copy import deepcopy
from datetime import UTC
from decimal import Decimal
from operator import attrgetter
from typing import Any

import pyarrow as pa
from google.protobuf import json_format
from google.protobuf.descriptor import FieldDescriptor as Field
from google.protobuf.message import DecodeError
from google.protobuf.message_factory import GetMessageClass

from rivven_client.formats.protobuf_files import file_in, message_in
from rivven_client.tables.columns import DEPTH_MAX, JSON, MISFITS, TEXT, TIME, Type, Unfit, struct
from rivven_client.tables.registered_schema import RegisteredSchema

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


def _or_unfit(convert: Callable[[Any], Any]) -> Callable[[Any], Any]:
    """The library refuses to convert some messages, such as a time beyond the year 9999."""

    def attempt(message: Any) -> Any:
        try:
            return convert(message)
        except (*MISFITS, DecodeError, json_format.Error):
            return Unfit()

    return attempt


def _to_json(message: Any) -> Any:
    return json_format.MessageToDict(
        message,
        always_print_fields_with_no_presence=True,
        preserving_proto_field_name=True,
        descriptor_pool=message.DESCRIPTOR.file.pool,
    )


_AS_JSON: Reading = JSON, _or_unfit(_to_json)
_WELL_KNOWN: dict[str, Reading] = {
    "google.protobuf.Timestamp": (TIME, _or_unfit(lambda time: time.ToDatetime(UTC))),
    "google.protobuf.Duration": (pa.month_day_nano_interval(), _or_unfit(lambda span: span.ToTimedelta())),
    "google.protobuf.Struct": _AS_JSON,
    "google.protobuf.Value": _AS_JSON,
    "google.protobuf.ListValue": _AS_JSON,
    # Each value has its own scale, so no decimal type holds them all.
    "confluent.type.Decimal": (TEXT, lambda n: Decimal(f"{int.from_bytes(n.value, signed=True)}e{-n.scale}")),
}
_WRAPPERS = "google/protobuf/wrappers.proto"

_VARINTS = {Field.TYPE_INT32, Field.TYPE_INT64, Field.TYPE_UINT32, Field.TYPE_UINT64}
_SMALL = {Field.TYPE_BOOL, Field.TYPE_ENUM}
_ALSO_READS = {
    Field.TYPE_BOOL: _VARINTS | _SMALL,
    Field.TYPE_ENUM: _VARINTS | _SMALL,
    Field.TYPE_INT32: _SMALL,
    Field.TYPE_UINT32: _SMALL,
    Field.TYPE_INT64: {Field.TYPE_INT32, Field.TYPE_UINT32, *_SMALL},
    Field.TYPE_UINT64: {Field.TYPE_UINT32, *_SMALL},
    Field.TYPE_SINT64: {Field.TYPE_SINT32},
    Field.TYPE_MESSAGE: {Field.TYPE_BYTES},
    Field.TYPE_BYTES: {Field.TYPE_MESSAGE},
}
"""For a field's newest type, the older types that it parses without cutting a number or refusing a text."""


class ProtobufVersions:
    """Gives each Protobuf schema of a topic its Arrow type and decoder. Add schemas from newest to oldest."""

    def __init__(self) -> None:
        self._schemas: set[RegisteredSchema] = set()
        self._messages: dict[str, list[tuple[Any, RegisteredSchema]]] = {}
        """The message types so far, by their names without the package."""

    def note(self, schema: RegisteredSchema) -> None:
        """Makes the message types of a schema the readers of older ones, even if no record has them."""
        if schema in self._schemas:
            return
        self._schemas.add(schema)
        messages = list(file_in(schema.text, schema.references).message_types_by_name.values())
        for message in messages:  # It grows.
            messages += message.nested_types
            self._messages.setdefault(_local_name(message), []).append((message, schema))

    def add(self, schema: RegisteredSchema, indexes: tuple[int, ...]) -> Reading:
        """Returns the Arrow type and the decoder of the message type with these message indexes."""
        self.note(schema)
        written = message_in(schema.text, schema.references, indexes)
        newer = []
        for message, other in self._messages[_local_name(written)]:
            if schema.is_copy_of(other):
                break
            # One topic may hold both `orders.Created` and `users.Created`.
            if message.full_name == written.full_name or schema.may_share_a_subject(other):
                newer.append(message)
        kind, convert = _Converters().message(written, newer, 0)
        parse = GetMessageClass(written).FromString
        return kind, lambda payload: convert(parse(payload))


_Step = tuple[str, bool, str, Callable[[Any], Any], bool]
"""How one field becomes a value: its column, whether it comes from the second parse, its name there, its
converter, and whether it may be absent. Python unpacks a plain tuple much faster than a named one."""


class _Converters:
    """Builds the readings of one message type and its parts.

    In its methods, `newer` has the newer versions of a type or field, the newest first.
    """

    def __init__(self) -> None:
        self._known: dict[tuple[Any, ...], Reading] = {}

    def message(self, written: Any, newer: list[Any], depth: int) -> Reading:
        if written.full_name in _WELL_KNOWN:
            return _WELL_KNOWN[written.full_name]
        if written.file.name == _WRAPPERS:
            return self._single_value(written.fields[0], [], depth)[0], attrgetter("value")
        newer = list(filter(_is_ordinary, newer))
        key = written, *newer[:1]
        if key not in self._known:
            self._known[key] = _as_json(written, newer)  # for a message that contains itself
            if depth > DEPTH_MAX:
                return self._known.pop(key)
            self._known[key] = self._struct(written, newer, depth + 1)
        return self._known[key]

    def _struct(self, written: Any, newer: list[Any], depth: int) -> Reading:
        newest = newer[0] if newer else written
        kinds: dict[str, Type] = {}
        steps: list[_Step] = []
        for number in dict.fromkeys(field.number for field in (*newest.fields, *written.fields)):
            own = written.fields_by_number.get(number)
            wanted = newest.fields_by_number.get(number) if newer else None
            versions = [each.fields_by_number[number] for each in newer if number in each.fields_by_number]
            column = [*versions, own][0].name
            if column in kinds:  # Another number has taken over the name of a dropped field.
                column = f"{column}_{number}"
            from_newest = wanted is not None and (own is None or _is_taken_from_newest(own, wanted))
            field: Any = wanted if from_newest else own
            if from_newest:  # Older versions of an enum still name the values that it has dropped.
                versions = [*versions, own or field] if _holds_enums(field) else []
            kinds[column], make = self._field(field, versions, depth)
            optional = field.has_presence and not field.has_default_value
            steps.append((column, from_newest, field.name, make, optional))
        reparse = _reparser(written, newest) if any(from_newest for _, from_newest, *_ in steps) else None

        def convert(message: Any) -> dict[str, Any]:
            reparsed = message if reparse is None else reparse(message)
            row: dict[str, Any] = {}
            for column, from_newest, name, make, optional in steps:
                parsed = reparsed if from_newest else message
                if optional and not parsed.HasField(name):
                    row[column] = None
                elif make is _unchanged:  # Most fields are, and the call would cost as much as reading them.
                    row[column] = getattr(parsed, name)
                else:
                    row[column] = make(getattr(parsed, name))
            return row

        return struct(kinds.items()), convert

    def _field(self, field: Any, newer: list[Any], depth: int) -> Reading:
        if _is_map(field):
            keys, items = field.message_type.fields
            newer_items = [each.message_type.fields[1] for each in newer if _is_map(each)]
            key, _ = self._single_value(keys, [], depth)
            item, make = self._single_value(items, newer_items, depth)
            return pa.map_(key, item), lambda entries: {name: make(entries[name]) for name in sorted(entries)}
        kind, make = self._single_value(field, newer, depth)
        if not field.is_repeated:
            return kind, make
        # A slice is a list. Iterating over the library's container is slower, since it ends in an exception.
        if make is _unchanged:
            return pa.list_(kind), lambda items: items[:]
        return pa.list_(kind), lambda items: [make(each) for each in items[:]]

    def _single_value(self, field: Any, newer: list[Any], depth: int) -> Reading:
        if field.message_type is not None:
            types = [each.message_type for each in newer if each.message_type is not None]
            return self.message(field.message_type, types, depth)
        if field.enum_type is not None:
            enums = [each.enum_type for each in (*newer, field) if each.enum_type is not None]
            values = [value for enum in enums for value in enum.values]
            names = {value.number: value.name for value in reversed(values)}
            return TEXT, lambda number: names.get(number, number)
        return pa.binary() if field.type == Field.TYPE_BYTES else _SCALARS[field.cpp_type], _unchanged


def _unchanged(scalar: Any) -> Any:
    return scalar


def _local_name(message: Any) -> str:
    return str(message.full_name.removeprefix(f"{message.file.package}."))


def _is_map(field: Any) -> bool:
    return field.message_type is not None and field.message_type.GetOptions().map_entry


def _holds_enums(field: Any) -> bool:
    return (field.message_type.fields[1] if _is_map(field) else field).enum_type is not None


def _is_ordinary(message: Any) -> bool:
    """Whether a message type becomes a struct of its fields."""
    return message.full_name not in _WELL_KNOWN and message.file.name != _WRAPPERS


def _can_parse(own: Any, wanted: Any) -> bool:
    """Whether the newest version of a field parses what was written. A message's own fields are left open."""
    if own.is_packed and not wanted.is_repeated:
        return False
    if _is_map(own) and _is_map(wanted):
        return all(map(_can_parse, own.message_type.fields, wanted.message_type.fields))
    return own.type == wanted.type or own.type in _ALSO_READS.get(wanted.type, ())


def _is_taken_from_newest(own: Any, wanted: Any) -> bool:
    """Whether a field's value comes from the second parse. An inner message gets two parses of its own."""
    if not _can_parse(own, wanted):
        return False
    if _is_map(own) and _is_map(wanted):
        return _is_taken_from_newest(own.message_type.fields[1], wanted.message_type.fields[1])
    are_messages = own.message_type is not None and wanted.message_type is not None
    return not are_messages or (own.is_repeated, _is_map(own)) != (wanted.is_repeated, _is_map(wanted))


def _reparser(written: Any, newest: Any) -> Callable[[Any], Any]:
    """Returns a function that parses a message again with its newest type.

    It leaves out the fields that are taken as written, since the newest type may refuse them.
    """
    parse, wanted = GetMessageClass(newest).FromString, newest.fields_by_number
    omitted = [
        own.name
        for own in written.fields
        if own.number in wanted and not _is_taken_from_newest(own, wanted[own.number])
    ]

    def reparse(message: Any) -> Any:
        if omitted:
            message = deepcopy(message)
            for name in omitted:
                message.ClearField(name)
        return parse(message.SerializePartialToString())

    return reparse


def _as_json(written: Any, newer: list[Any]) -> Reading:
    """Reads a message as JSON under the newest names, or as written if its newest type would lose a field."""
    if not newer:
        return _AS_JSON
    parse, to_json = GetMessageClass(newer[0]).FromString, _AS_JSON[1]

    def convert(message: Any) -> Any:
        with suppress(DecodeError):
            newest = parse(message.SerializePartialToString())
            size = len(newest.SerializePartialToString())
            newest.DiscardUnknownFields()
            if len(newest.SerializePartialToString()) == size:
                return to_json(newest)
        return to_json(message)

    return JSON, convert
