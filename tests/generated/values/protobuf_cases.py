"""Random Protobuf files in two versions, with messages. Google's compiler and library are the truth."""

import json
from datetime import UTC
from functools import partial
from importlib.resources import files
from itertools import count

from confluent_kafka.schema_registry.protobuf import ProtobufSerializer
from google.protobuf import json_format
from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.descriptor_pb2 import FileDescriptorSet
from google.protobuf.descriptor_pool import DescriptorPool
from google.protobuf.message_factory import GetMessageClass
from grpc_tools import protoc

from rivven_client import Protobuf
from tests.generated.values.cases import VALUES, Matches, Value, Version, has_fields, in_any_column

_HEADS = {
    "proto2": 'syntax = "proto2";',
    "proto3": 'syntax = "proto3";',
    "2023": 'edition = "2023";',
    "2024": 'edition = "2024";',
}
_FEATURES = [
    'import "google/protobuf/go_features.proto"; option features.(pb.go).api_level = API_OPAQUE;',
    'import "google/protobuf/java_features.proto"; option features.(pb.java).legacy_closed_enum = false;',
]
_IMPORTS = "".join(
    f'import "google/protobuf/{name}.proto";' for name in ("timestamp", "duration", "wrappers")
)
_SCALARS = [
    "int32",
    "int64",
    "uint32",
    "uint64",
    "sint32",
    "fixed64",
    "bool",
    "float",
    "double",
    "string",
    "bytes",
]
_KNOWN = [f"google.protobuf.{name}" for name in ("Timestamp", "Duration", "Int64Value")]
_WIDER = {"int32": "int64", "uint32": "uint64", "sint32": "sint64"}
_VALUES = {
    FieldDescriptor.CPPTYPE_BOOL: [False, True],
    FieldDescriptor.CPPTYPE_INT32: [0, -(2**31)],
    FieldDescriptor.CPPTYPE_INT64: [0, 2**53 + 1, -(2**63)],
    FieldDescriptor.CPPTYPE_UINT32: [0, 2**32 - 1],
    FieldDescriptor.CPPTYPE_UINT64: [0, 2**64 - 1],
    FieldDescriptor.CPPTYPE_FLOAT: [0, 0.1],
    FieldDescriptor.CPPTYPE_DOUBLE: [0, 1234567.89],
    FieldDescriptor.CPPTYPE_STRING: ["", 'é\0"😀'],
    FieldDescriptor.CPPTYPE_ENUM: [0, 1],
}


def _fields(random, syntax, types, *, may_drop):
    """Returns the body of a message in each version."""
    old, new, numbers = [], [], count(1)
    single = "optional " if syntax == "proto2" else ""
    for _ in range(random.randint(2, 8)):
        number, kind = next(numbers), random.choice(types)
        labels = [single + "{}"] * 2 + ["repeated {}", "map<string, {}>", "map<int64, {}>"]
        label = random.choice(labels + ["optional {}"] * (syntax == "proto3"))
        change = random.choice(["none", "none", "rename", "widen", "add", *["drop"] * may_drop])
        if change != "add":
            old.append(f"{label.format(kind)} f{number} = {number};")
        if change != "drop":
            wider = _WIDER.get(kind, kind) if change == "widen" else kind
            new.append(f"{label.format(wider)} {'r' if change == 'rename' else 'f'}{number} = {number};")
    members = "".join(
        f"{random.choice(types)} o{number} = {number};" for number in (next(numbers), next(numbers))
    )
    return [f"{''.join(each)} oneof choice {{ {members} }}" for each in (old, new)]


def _texts(random, package):
    """Returns the files of each version. Two imported files have a message of the same short name."""
    syntax = random.choice(list(_HEADS))
    head, single = _HEADS[syntax], "optional " if syntax == "proto2" else ""
    export, imported = "export " if syntax == "2024" else "", {}
    for space in (f"{package}a", f"{package}b"):
        body = _fields(random, syntax, _SCALARS, may_drop=False)[0]
        kind = f"{export}enum Kind {{ KIND_NONE = 0; KIND_SOME = 1; }}"
        imported[f"{space}.proto"] = f"{head} package {space}; message Item {{ {body} {kind} }}"
    head += f"package {package}; {_IMPORTS}" + "".join(f'import "{name}";' for name in imported)
    head += random.choice(_FEATURES) if syntax.isdigit() else ""
    types = [*_SCALARS, *_KNOWN, f"{package}a.Item", f"{package}b.Item", f"{package}a.Item.Kind"]
    parts = _fields(random, syntax, types, may_drop=True)
    trees = _fields(random, syntax, types, may_drop=False)
    roots = _fields(random, syntax, [*types, "Part", "Part", "Tree", "Tree"], may_drop=True)
    texts = []
    order = random.sample(range(3), 3)
    for part, tree, root in zip(parts, trees, roots, strict=True):
        messages = [
            f"message Part {{ {part} }}",
            f"message Tree {{ {tree} {single}Tree next = 99; }}",
            f"message Root {{ {root} }}",
        ]
        texts.append(imported | {f"{package}.proto": head + "".join(messages[at] for at in order)})
    return texts


def _compiled(texts, directory, package):
    for name, text in texts.items():
        (directory / name).write_text(text)
    out, paths = directory / "descriptors", (directory, files("grpc_tools") / "_proto")
    options = [*(f"-I{path}" for path in paths), "--include_imports", f"--descriptor_set_out={out}"]
    assert protoc.main(["protoc", *options, f"{package}.proto"]) == 0, texts
    pool = DescriptorPool()
    for file in FileDescriptorSet.FromString(out.read_bytes()).file:
        pool.AddSerializedFile(file.SerializeToString())
    return GetMessageClass(pool.FindMessageTypeByName(f"{package}.Root"))


def _is_map(field):
    return field.message_type is not None and field.message_type.GetOptions().map_entry


def _draw(random, field, depth):
    if field.message_type is None:
        return random.choice([b"", b"\xff"] if field.type == field.TYPE_BYTES else _VALUES[field.cpp_type])
    if field.message_type.name in ("Timestamp", "Duration"):
        return {"seconds": random.choice([0, 253402300799]), "nanos": 1000}
    return _members(random, field.message_type, depth + 1)


def _members(random, message, depth=0):
    members = {}
    for field in message.fields:
        if depth > 3 or random.random() < 0.25:
            continue
        if _is_map(field):
            keys, items = field.message_type.fields
            members[field.name] = {_draw(random, keys, depth): _draw(random, items, depth) for _ in range(2)}
        elif field.is_repeated:
            members[field.name] = [_draw(random, field, depth) for _ in range(2)]
        elif field.containing_oneof is None or not any(
            each.name in members for each in field.containing_oneof.fields
        ):
            members[field.name] = _draw(random, field, depth)
    return members


def _as_json(message):
    return json_format.MessageToDict(
        message, always_print_fields_with_no_presence=True, preserving_proto_field_name=True
    )


def _cell(field, newest, written):
    if field.enum_type is not None:
        return field.enum_type.values_by_number[newest].name
    if field.message_type is None:
        return in_any_column(newest)
    known = {
        "Timestamp": lambda: newest.ToDatetime(UTC),
        "Duration": lambda: newest.ToTimedelta(),
        "Int64Value": lambda: newest.value,
    }
    return known.get(field.message_type.name, lambda: _queried(newest, written))()


def _column(field, newest, written):
    if _is_map(field):
        return {key: _cell(field.message_type.fields[1], newest[key], written[key]) for key in newest}
    if field.is_repeated:
        return [_cell(field, *pair) for pair in zip(newest, written, strict=True)]
    return _cell(field, newest, written)


def _queried(newest, written):
    """The fields of the newest version, and those that it has dropped. A message within itself is JSON."""
    cells = {}
    own = written.DESCRIPTOR.fields_by_number
    for number, field in (dict(own) | dict(newest.DESCRIPTOR.fields_by_number)).items():
        holder = newest if field.containing_type is newest.DESCRIPTOR else written
        value = getattr(holder, field.name)
        if field.has_presence and not holder.HasField(field.name):
            cells[field.name] = None
        elif field.name == "next":
            cells["next"] = Matches(lambda cell, value=value: _floats(cell) == _as_json(value), value)
        else:
            cells[field.name] = _column(
                field, value, getattr(written, own[number].name) if number in own else value
            )
    return has_fields(cells)


def _without_unknown(message):
    """A dropped map is compared as bytes, whose order depends on the writer."""

    def test(other):
        for each in (message, other):
            each.DiscardUnknownFields()
        return message == other

    return Matches(test, message)


def _floats(cell):
    return json.loads(json.dumps(cell, default=float))


def versions(random, directory):
    package = f"p{random.getrandbits(48)}"
    kinds = [_compiled(texts, directory, package) for texts in _texts(random, package)]
    made = []
    for kind in kinds:
        values = []
        for _ in range(VALUES):
            message = kind(**_members(random, kind.DESCRIPTOR))
            newest, shown = kinds[-1].FromString(message.SerializeToString()), _as_json(message)
            if next(iter(kind.DESCRIPTOR.file.message_types_by_name)) != "Root":
                shown["@type"] = kind.DESCRIPTOR.full_name
            values.append(Value(message, message, _without_unknown(newest), shown, _queried(newest, message)))
        made.append(Version(partial(ProtobufSerializer, kind), Protobuf(kind), Protobuf(kind), values))
    return made
