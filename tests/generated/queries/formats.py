"""A version of a shape in each format. Confluent's serializer writes, and the format's library reads.

A version is made from the shape as it is then. `read` takes a value that any earlier version has written.
"""

import base64
import io
import json
from copy import deepcopy
from datetime import UTC, date, datetime
from random import Random

import fastavro
from confluent_kafka.schema_registry import Schema
from confluent_kafka.schema_registry.avro import AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufSerializer
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory, timestamp_pb2

from tests.generated.queries import shapes
from tests.generated.queries.shapes import DATE, DOUBLE, ENUM, FLAG, FLOAT, INT, LONG, RECORD, TEXT, TIME

WRITTEN = "_written"
"""A row of JSON also has the text of each time, under its name with this suffix."""
_ID_BYTES = 5
_REGISTERED = {"auto.register.schemas": False}


def _each(field, value, convert):
    """Converts a field's value, or each item of its list."""
    if value is None:
        return None
    return [convert(field, item) for item in value] if field.repeated else convert(field, value)


class AvroVersion:
    TYPES = {
        TEXT: "string",
        FLAG: "boolean",
        TIME: {"type": "long", "logicalType": "timestamp-micros"},
        DATE: {"type": "int", "logicalType": "date"},
    }

    def __init__(self, shape, registry):
        self.root, self._namespaces = deepcopy(shape.root), list(shape.namespaces)
        self.schema = Schema(json.dumps(self._type(self.root)), "AVRO")
        self.parsed = fastavro.parse_schema(json.loads(self.schema.schema_str))
        self.write = AvroSerializer(registry, self.schema, conf=_REGISTERED)

    def _type(self, field):
        if field.kind not in (RECORD, ENUM):
            return self.TYPES.get(field.kind, field.kind)
        *former, name = field.type_names
        named = {"type": field.kind, "name": name, "namespace": self._namespaces[-1]}
        if former:
            named["aliases"] = [f"{namespace}.{each}" for namespace in self._namespaces for each in former]
        if field.kind == ENUM:
            return named | {"symbols": field.symbols, "default": field.symbols[0]}
        return named | {"fields": [self._field(each) for each in field.fields]}

    def _field(self, field):
        kind, default = self._type(field), self._default(field)
        if field.repeated:
            kind = {"type": "array", "items": kind}
        if field.nullable:
            kind = ["null", kind] if default is None else [kind, "null"]
        spelled = {"name": field.name, "type": kind}
        if field.former_names:
            spelled["aliases"] = field.former_names
        if field.default is not None:
            spelled["default"] = default
        return spelled

    def _default(self, field):
        """As JSON. A field without a default gets one too, as a part of its record's."""
        return _each(field, shapes.value_of(field, Random(field.default or 0)), self._default_item)

    def _default_item(self, field, item):
        if field.kind == RECORD:
            return {each.name: self._default(each) for each in field.fields}
        if field.kind == TIME:
            return int(item.timestamp()) * 1_000_000
        if field.kind == DATE:
            return (item - date(1970, 1, 1)).days
        return item

    def read(self, value, writer):
        return fastavro.schemaless_reader(io.BytesIO(value[_ID_BYTES:]), writer.parsed, self.parsed)


class ProtobufVersion:
    """A date is a `Timestamp` at its midnight."""

    TYPES = {
        INT: "TYPE_INT32",
        LONG: "TYPE_INT64",
        FLOAT: "TYPE_FLOAT",
        DOUBLE: "TYPE_DOUBLE",
        TEXT: "TYPE_STRING",
        FLAG: "TYPE_BOOL",
        ENUM: "TYPE_ENUM",
    }

    def __init__(self, shape, registry):
        self.root = deepcopy(shape.root)
        file = descriptor_pb2.FileDescriptorProto(name="order.proto", package="shop", syntax="proto3")
        file.dependency.append(timestamp_pb2.DESCRIPTOR.name)
        self._declare(file, self.root)
        # The registry refuses to lose a message, so those of dropped fields stay.
        for each in shape.dropped:
            self._declare_type(file, each)
        pool = descriptor_pool.DescriptorPool()
        pool.AddSerializedFile(timestamp_pb2.DESCRIPTOR.serialized_pb)
        pool.AddSerializedFile(file.SerializeToString())
        self._class = message_factory.GetMessageClass(pool.FindMessageTypeByName("shop.Order"))
        self.schema = Schema(base64.b64encode(file.SerializeToString()).decode(), "PROTOBUF")
        self._serialize = ProtobufSerializer(self._class, registry, _REGISTERED)

    def _declare(self, file, record):
        message = file.message_type.add(name=record.type_names[-1])
        for field in record.fields:
            added = message.field.add(name=field.name, number=field.number)
            added.label = added.LABEL_REPEATED if field.repeated else added.LABEL_OPTIONAL
            added.type = getattr(added, self.TYPES.get(field.kind, "TYPE_MESSAGE"))
            if field.kind in (RECORD, ENUM):
                added.type_name = f".shop.{field.type_names[-1]}"
            elif field.kind in (TIME, DATE):
                added.type_name = ".google.protobuf.Timestamp"
            if field.nullable and field.kind in self.TYPES:
                added.proto3_optional, added.oneof_index = True, len(message.oneof_decl)
                message.oneof_decl.add(name=f"_{field.name}")
            self._declare_type(file, field)

    def _declare_type(self, file, field):
        if field.kind == RECORD:
            self._declare(file, field)
        elif field.kind == ENUM:
            enum = file.enum_type.add(name=field.type_names[-1])
            for number, symbol in enumerate(field.symbols):
                enum.value.add(name=symbol, number=number)

    def write(self, value, context):
        return self._serialize(self._class(**self._argument(self.root, value)), context)

    def _argument(self, field, item):
        if field.kind == RECORD:
            return {each.name: _each(each, item[each.name], self._argument) for each in field.fields}
        if field.kind == DATE:
            item = datetime(item.year, item.month, item.day, tzinfo=UTC)
        return {"seconds": int(item.timestamp())} if field.kind in (TIME, DATE) else item

    def read(self, value, writer):
        # One byte after the id says that the message is the file's first.
        return self._item(self.root, self._class.FromString(value[_ID_BYTES + 1 :]))

    def _item(self, field, item):
        if field.kind == RECORD:
            return {each.name: _each(each, self._member(item, each), self._item) for each in field.fields}
        if field.kind == ENUM:
            return field.symbols[item]
        return item.ToDatetime(UTC) if field.kind in (TIME, DATE) else item

    def _member(self, message, field):
        unset = message.DESCRIPTOR.fields_by_name[field.name].has_presence and not message.HasField(
            field.name
        )
        return None if unset else getattr(message, field.name)


class PlainVersion:
    """JSON without a schema."""

    schema = None

    def __init__(self, shape, registry):
        self.root = deepcopy(shape.root)

    def write(self, value, context):
        return json.dumps(self._spelled(self.root, value)).encode()

    def _spelled(self, field, item):
        if field.kind == RECORD:
            return {each.name: _each(each, item[each.name], self._spelled) for each in field.fields}
        if field.kind == TIME and field.spelling in (shapes.ZULU, shapes.LOCAL):
            suffix = "Z" if field.spelling == shapes.ZULU else ""
            return item.astimezone(UTC).replace(tzinfo=None).isoformat() + suffix
        return item.isoformat() if field.kind in (TIME, DATE) else item

    def read(self, value, writer):
        document = json.loads(value)
        times = [each for each in self.root.fields if each.kind == TIME and not each.repeated]
        texts = [each.name for each in times if self.schema is None or each.spelling != shapes.DECLARED]
        return self._item(self.root, document) | {name + WRITTEN: document.get(name) for name in texts}

    def _item(self, field, item):
        if field.kind == RECORD:
            return {each.name: _each(each, item.get(each.name), self._item) for each in field.fields}
        if field.kind == TIME:
            time = datetime.fromisoformat(item)
            return time if time.tzinfo else time.replace(tzinfo=UTC)
        return date.fromisoformat(item) if field.kind == DATE else item


class JsonSchemaVersion(PlainVersion):
    TYPES = {INT: "integer", LONG: "integer", FLOAT: "number", DOUBLE: "number", FLAG: "boolean"}

    def __init__(self, shape, registry):
        super().__init__(shape, registry)
        self.schema = Schema(json.dumps({"title": "Order", **self._type(self.root)}), "JSON")
        self._serialize = JSONSerializer(self.schema, registry, conf=_REGISTERED)

    def _type(self, field):
        spelled = {"type": self.TYPES.get(field.kind, "string")}
        if field.kind == RECORD:
            properties = {each.name: self._type(each) for each in field.fields}
            spelled = {"type": "object", "properties": properties, "additionalProperties": False}
        if field.spelling == shapes.DECLARED:
            spelled["format"] = "date" if field.kind == DATE else "date-time"
        if field.nullable:
            spelled["type"] = [spelled["type"], "null"]
        return {"type": "array", "items": spelled} if field.repeated else spelled

    def write(self, value, context):
        return self._serialize(self._spelled(self.root, value), context)

    def read(self, value, writer):
        return super().read(value[_ID_BYTES:], writer)


VERSIONS = {
    shapes.AVRO: AvroVersion,
    shapes.PROTOBUF: ProtobufVersion,
    shapes.JSON_SCHEMA: JsonSchemaVersion,
    shapes.PLAIN: PlainVersion,
}
