"""Payloads as JSON values and back, in Protobuf's own mapping to JSON, with the field names of the schema."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any, Final

from google.protobuf import json_format
from google.protobuf.descriptor import Descriptor
from google.protobuf.descriptor_pb2 import DescriptorProto
from google.protobuf.message import DecodeError, Message
from google.protobuf.message_factory import GetMessageClass

from rivven.schemas.protobuf.files import ProtoFiles
from rivven.schemas.schema import NESTING_MAX, InvalidValue
from rivven_shared.varints import uvarint

TYPE_MEMBER: Final = "@type"
"""The JSON key that names a value's message type, if that is not the first in its schema."""


def decoded(files: ProtoFiles, payload: bytes) -> Any:
    indexes, start = _read_message_indexes(payload)
    kind = next((kind for path, kind in _message_descriptors(files) if path == indexes), None)
    if kind is None:
        raise InvalidValue("the message indexes name no message of the schema")
    try:
        message = GetMessageClass(kind).FromString(payload[start:])
        value = json_format.MessageToDict(
            message,
            always_print_fields_with_no_presence=True,
            preserving_proto_field_name=True,
            descriptor_pool=files.pool,
        )
    except DecodeError, json_format.Error, TypeError, ValueError, RecursionError:
        raise InvalidValue(
            f"the payload is not a valid {kind.full_name} message, or cannot be converted to JSON"
        ) from None
    return value if indexes == (0,) or not isinstance(value, dict) else {TYPE_MEMBER: kind.full_name, **value}


def encoded(files: ProtoFiles, value: Any) -> bytes:
    if not isinstance(value, dict):
        raise InvalidValue("a Protobuf message must be given as a JSON object")
    members = dict(value)
    name = members.pop(TYPE_MEMBER, None)
    found = next((each for each in _message_descriptors(files) if name in (None, each[1].full_name)), None)
    if found is None:
        raise InvalidValue(f"the schema has no message{'' if name is None else ' that @type names'}")
    indexes, kind = found
    message: Any = GetMessageClass(kind)()
    if not _try_fill_message(message, members, files):
        raise InvalidValue(_find_invalid_field(kind, members, files, kind.name))
    if missing := message.FindInitializationErrors():
        raise InvalidValue(f"the required field {kind.name}.{missing[0]} is missing")
    numbers = (0,) if indexes == (0,) else (len(indexes), *indexes)
    return b"".join(uvarint(2 * each) for each in numbers) + bytes(message.SerializeToString())


def _try_fill_message(message: Message, members: Any, files: ProtoFiles) -> bool:
    try:
        json_format.ParseDict(members, message, descriptor_pool=files.pool, max_recursion_depth=NESTING_MAX)
    except json_format.Error, TypeError, ValueError, AttributeError, OverflowError, RecursionError:
        return False
    return True


def _find_invalid_field(kind: Descriptor, members: dict[str, Any], files: ProtoFiles, path: str) -> str:
    """Returns which field does not fit, found by trying each, since the library's errors quote values."""
    fields = {name: field for field in kind.fields for name in (field.json_name, field.name)}
    for name, value in members.items():
        if _try_fill_message(GetMessageClass(kind)(), {name: value}, files):
            continue
        if name not in fields:
            shown = name if re.fullmatch(r"[A-Za-z_]{1,64}", str(name)) else "of that name"
            return f"{path} has no field {shown}"
        inner = fields[name].message_type
        plain = inner is not None and not fields[name].is_repeated and inner.file.package != "google.protobuf"
        if inner is not None and plain and isinstance(value, dict) and path.count(".") < NESTING_MAX:
            return _find_invalid_field(inner, value, files, f"{path}.{name}")
        return f"the field {path}.{name} does not fit its type"
    return f"{path} has two fields of one oneof, or one field twice"


def _message_descriptors(files: ProtoFiles) -> Iterator[tuple[tuple[int, ...], Descriptor]]:
    for indexes, name in indexed_messages(files):
        yield indexes, files.pool.FindMessageTypeByName(name)


def indexed_messages(files: ProtoFiles) -> Iterator[tuple[tuple[int, ...], str]]:
    """The indexes and the full name of each message that a record can hold, beginning with the first."""

    def nested_messages(
        messages: Any, indexes: tuple[int, ...], outer: str
    ) -> Iterator[tuple[tuple[int, ...], str]]:
        message: DescriptorProto
        for index, message in enumerate(messages):
            # The entry of a map has an index too. As a record it would show a value without its field's tags.
            if not message.options.map_entry:
                yield (*indexes, index), outer + message.name
                yield from nested_messages(message.nested_type, (*indexes, index), f"{outer}{message.name}.")

    return nested_messages(files.own.message_type, (), files.own.package and files.own.package + ".")


def _read_message_indexes(payload: bytes) -> tuple[tuple[int, ...], int]:
    """Parse the message indexes that begin a Protobuf payload and select its message type. Returns them and
    the position after them. Their count comes first, and a count of 0 means [0].
    """
    numbers: list[int] = []
    number = shift = 0
    for at, byte in enumerate(payload[: 5 * NESTING_MAX]):
        number |= (byte & 0x7F) << shift
        shift += 7
        if byte < 0x80:
            numbers.append(number >> 1 ^ -(number & 1))
            number = shift = 0
            if len(numbers) == numbers[0] + 1:
                return tuple(numbers[1:]) or (0,), at + 1
    raise InvalidValue("the payload does not begin with message indexes")
