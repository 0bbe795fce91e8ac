"""A sample value of a Protobuf schema's first message, in Protobuf's mapping to JSON."""

from __future__ import annotations

from contextlib import suppress
from typing import Any, Final

from google.protobuf.descriptor import Descriptor, FieldDescriptor

from rivven.schemas.protobuf.files import ProtoFiles
from rivven.schemas.protobuf.values import indexed_messages
from rivven.schemas.sampling import SAMPLE_TIME, NoSample, SampleBudget

_WELL_KNOWN: Final[dict[str, Any]] = {
    "google.protobuf.Any": {},
    "google.protobuf.Duration": "1s",
    "google.protobuf.FieldMask": "field",
    "google.protobuf.ListValue": ["text"],
    "google.protobuf.Struct": {"key": "text"},
    "google.protobuf.Timestamp": SAMPLE_TIME,
    "google.protobuf.Value": "text",
}
_SCALARS: Final = {
    FieldDescriptor.TYPE_BOOL: True,
    FieldDescriptor.TYPE_BYTES: "",
    FieldDescriptor.TYPE_DOUBLE: 1.5,
    FieldDescriptor.TYPE_FLOAT: 1.5,
}


def sample_of(files: ProtoFiles) -> Any:
    for _, name in indexed_messages(files):
        return _sample_message(files.pool.FindMessageTypeByName(name), (), SampleBudget())
    raise NoSample("the schema has no message")


def _sample_message(kind: Descriptor, within: tuple[str, ...], budget: SampleBudget) -> Any:
    if kind.full_name in _WELL_KNOWN:
        return _WELL_KNOWN[kind.full_name]
    if kind.full_name in within:
        raise NoSample(f"the message {kind.name} always contains itself")
    if kind.file.name == "google/protobuf/wrappers.proto":
        return _sample_field(kind.fields[0], within, budget)
    members: dict[str, Any] = {}
    within = (*within, kind.full_name)
    for field in kind.fields:
        rivals = field.containing_oneof.fields if field.containing_oneof else ()
        if field.is_required:
            members[field.name] = _sample_field(field, within, budget)
        elif budget.allows_optional(len(within)) and not any(each.name in members for each in rivals):
            with suppress(NoSample):
                members[field.name] = _sample_field(field, within, budget)
    return members


def _sample_field(field: FieldDescriptor, within: tuple[str, ...], budget: SampleBudget) -> Any:
    budget.spend()
    if (inner := field.message_type) is not None and inner.GetOptions().map_entry:
        key, value = (_sample_field(each, within, budget) for each in inner.fields)
        return {str(key).lower(): value}
    if inner is not None:
        value = _sample_message(inner, within, budget)
    elif field.enum_type is not None:
        value = field.enum_type.values[0].name
    else:
        value = field.name if field.type == FieldDescriptor.TYPE_STRING else _SCALARS.get(field.type, 1)
    return [value] if field.is_repeated else value
