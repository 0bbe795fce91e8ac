"""Turns a compiled Protobuf schema into the table with which data rules walk its messages, and collects the
fields' tags.
"""

from __future__ import annotations

from typing import Any, Final

from google.protobuf.descriptor import Descriptor, EnumDescriptor, FieldDescriptor
from google.protobuf.descriptor_pb2 import FieldDescriptorProto
from google.protobuf.message import Message

from rivven.schemas.protobuf.field_table import FieldRow
from rivven.schemas.protobuf.files import ProtoFiles
from rivven.schemas.protobuf.printing import with_extensions
from rivven.schemas.protobuf.values import indexed_messages
from rivven.schemas.schema import PROTOBUF
from rivven.schemas.shape import Shape, TaggedField

# The files of transparent messages. A client can reuse any message name, but cannot replace these files.
_TRANSPARENT: Final = ("google/protobuf/wrappers.proto", "google/protobuf/struct.proto")


def shape_of(files: ProtoFiles) -> Shape:
    messages: list[Descriptor] = []
    rows: dict[str, int] = {}

    def row_of(message: Descriptor) -> int:
        if message.full_name not in rows:
            rows[message.full_name] = len(messages)
            messages.append(message)
        return rows[message.full_name]

    roots = tuple(
        (at, row_of(files.pool.FindMessageTypeByName(name))) for at, name in indexed_messages(files)
    )
    table = []
    enums: dict[EnumDescriptor | None, int] = {None: 0}
    tagged: list[TaggedField] = []
    renamed: list[tuple[str, ...]] = []
    for message in messages:  # The list grows as fields lead to imported messages.
        fields = []
        for field in (*message.fields, *files.pool.FindAllExtensions(message)):
            enum = field.enum_type if field.enum_type is not None and field.enum_type.is_closed else None
            inner = -1 if field.message_type is None else row_of(field.message_type)
            row = _field_row(message, field, inner, enums.setdefault(enum, len(enums)))
            fields.append(tuple(row))
            owner = row.identities[0].rpartition("#")[0]
            renamed.append((row.identities[0], *(f"{owner}.{name}" for name in row.names)))
            entry = field.message_type.fields if field.message_type and row.type == "map" else ()
            if tags := tuple(tag for each in (field, *entry) for tag in _tags(each.GetOptions(), files)):
                tagged += [TaggedField(identity, field.name, tags) for identity in row.identities]
        table.append((message.file.name in _TRANSPARENT, tuple(fields)))
    values = tuple(tuple(each.number for each in enum.values) if enum else () for enum in enums)
    packages = tuple((_unqualified_name(message), message.file.package) for message in messages)
    return Shape(PROTOBUF, (tuple(table), roots, values), tuple(tagged), tuple(renamed), packages)


def _unqualified_name(message: Descriptor) -> str:
    """Returns the message's name without its package, so that a package change keeps the fields' tags."""
    return message.full_name.removeprefix(message.file.package + ".")


def _field_row(message: Descriptor, field: FieldDescriptor, inner: int, closed: int) -> FieldRow:
    kind = FieldDescriptorProto.Type.Name(field.type).removeprefix("TYPE_").lower()  # type: ignore[arg-type]
    if field.message_type is not None and field.is_repeated and field.message_type.GetOptions().map_entry:
        kind = "map"
    elif field.full_name == "google.protobuf.Any.value" and kind == "bytes":
        kind = "any"
    elif field.name == "value" and kind == "bytes" and _is_decimal(message):
        kind = "decimal"
    label = "optional" if field.has_presence and not message.GetOptions().map_entry else "implicit"
    if field.is_repeated or field.is_required:
        label = "repeated" if field.is_repeated else "required"
    owner, enum = _unqualified_name(message), field.enum_type
    return FieldRow(
        field.number,
        tuple(dict.fromkeys((field.name, field.name if field.is_extension else field.json_name))),
        (f"{owner}#{field.number}", f"{owner}.{field.name}"),
        kind,
        label,
        inner,
        0 if enum is None else enum.values[0].number,
        closed,
    )


def _is_decimal(message: Descriptor) -> bool:
    # Confluent's converter declares Debezium's type inside each schema that uses it.
    return message.full_name == "confluent.type.Decimal" or message.name == "VariableScaleDecimal"


def _tags(options: Message, files: ProtoFiles) -> tuple[str, ...]:
    if not options.ByteSize():
        return ()
    found: list[tuple[Any, Any]] = list(with_extensions(options, files.pool).ListFields())
    metas = [meta for field, meta in found if field.full_name == "confluent.field_meta"]
    return tuple(str(tag) for meta in metas for tag in getattr(meta, "tags", ()))
